//! Users and roles: who may read and write which keys.

use serde::{Deserialize, Serialize};

use super::auth_change::Change;
use super::messages::authpb::Permission;
use super::messages::authpb::permission::Type;
use super::requests::bad;
use super::{AuthChange, CLIENTS_MAX_COUNT, KeyRange, KvError};

/// The user, and the role, who may do everything. Without them nobody could administer the others.
pub const ROOT: &str = "root";

/// Longest name of a user or a role.
const NAME_MAX_BYTES: usize = 256;

/// Longest hash of a password, and longest key for tokens.
const SECRET_MAX_BYTES: usize = 512;

/// Why a request about users and roles, or one that a user made, was refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
pub enum AuthError {
    /// A login while nobody has to log in.
    #[error("authentication is off")]
    NotEnabled,
    /// The request needs a user.
    #[error("the request bears no token of a user, and authentication is on")]
    NoUser,
    /// The token is of no user, or has expired.
    #[error("the token is not valid: it expired, its user's password was changed, or it is none")]
    BadToken,
    /// The user does not exist, or has another password.
    #[error("there is no user with this name and password")]
    BadPassword,
    /// The user may not do this.
    #[error("no role of the user allows this")]
    Denied,
    /// Users or roles were changed while the request was under way. Nothing was changed.
    #[error("users or roles were changed while the request was under way")]
    Outdated,
    /// A name is missing.
    #[error("the request names no {what}")]
    NoName {
        /// What it must name.
        what: AuthNoun,
    },
    /// The name is taken.
    #[error("there is a {what} '{name}' already")]
    Exists {
        /// What there is.
        what: AuthNoun,
        /// Its name.
        name: String,
    },
    /// There is nothing of this name.
    #[error("there is no {what} '{name}'")]
    NotFound {
        /// What is missing.
        what: AuthNoun,
        /// Its name.
        name: String,
    },
    /// A role that the user does not have.
    #[error("user '{user}' does not have role '{role}'")]
    RoleNotGranted {
        /// The user.
        user: String,
        /// The role.
        role: String,
    },
    /// A permission that the role does not have.
    #[error("role '{role}' has no permission for exactly these keys")]
    PermissionNotGranted {
        /// The role.
        role: String,
    },
    /// A grant that says nothing.
    #[error("the request names no permission")]
    NoPermission,
    /// Authentication cannot be enabled without somebody who can administer it.
    #[error(
        "user 'root' does not exist, and without it nobody could administer users once authentication is on"
    )]
    NoRootUser,
    /// The same.
    #[error(
        "user 'root' does not have role 'root', and could not administer users once authentication is on"
    )]
    NoRootRole,
    /// The last administrator would be locked out.
    #[error("user 'root' and its role 'root' must stay while authentication is on")]
    RootNeeded,
    /// The client's rights do not reach so far.
    #[error("client '{name}' may not do this; it has {rights}")]
    ClientDenied {
        /// The client.
        name: String,
        /// Its rights, in words.
        rights: String,
    },
    /// No client or node has the key or the token.
    #[error("the key or token was revoked, or this cluster never admitted it")]
    NotAdmitted,
    /// Another key came first.
    #[error("the ticket of client '{name}' was used already, by another key")]
    TicketUsed {
        /// The client.
        name: String,
    },
    /// The key came too late.
    #[error("the ticket of client '{name}' expired before it was used")]
    TicketExpired {
        /// The client.
        name: String,
    },
    /// One key would have two sets of rights.
    #[error("the key belongs to client '{name}' already")]
    KeyTaken {
        /// The client that has it.
        name: String,
    },
    /// There is no room for another client.
    #[error("the cluster has {CLIENTS_MAX_COUNT} clients, which is the limit")]
    TooManyClients,
    /// A member cannot change its own settings.
    #[error("client '{name}' is declared in the settings of this node")]
    ClientConfigured {
        /// The client.
        name: String,
    },
}

/// What names stand for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AuthNoun {
    /// Who logs in.
    User,
    /// A set of permissions.
    Role,
    /// A program or machine with a key or a token.
    Client,
}

impl std::fmt::Display for AuthNoun {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::User => "user",
            Self::Role => "role",
            Self::Client => "client",
        })
    }
}

impl AuthError {
    pub(super) fn code(&self) -> &'static str {
        match self {
            Self::NotEnabled => "auth_not_enabled",
            Self::NoUser | Self::BadToken | Self::BadPassword => "unauthenticated",
            Self::Denied | Self::ClientDenied { .. } => "permission_denied",
            Self::NotAdmitted | Self::TicketUsed { .. } | Self::TicketExpired { .. } => "not_admitted",
            Self::TooManyClients => "too_many_clients",
            Self::ClientConfigured { .. } => "client_configured",
            Self::Outdated => "auth_changed",
            Self::NoName { .. } | Self::NoPermission => "bad_request",
            Self::Exists { .. } | Self::KeyTaken { .. } => "already_exists",
            Self::NotFound { .. } => "not_found",
            Self::RoleNotGranted { .. } | Self::PermissionNotGranted { .. } => "not_granted",
            Self::NoRootUser | Self::NoRootRole | Self::RootNeeded => "root_needed",
        }
    }

    pub(super) fn action(&self) -> &'static str {
        match self {
            Self::NotEnabled => {
                "send requests without a token, or enable authentication: `etcdctl auth enable`"
            }
            Self::NoUser | Self::BadToken | Self::BadPassword => "log in with a user and its password",
            Self::Denied => "have an administrator grant the user a role that allows it",
            Self::Outdated => "send it again",
            Self::ClientDenied { .. } => {
                "have an administrator add a client with more rights: `aspen client add --help`"
            }
            Self::NotAdmitted => "have an administrator admit you: `aspen client add NAME`",
            Self::TicketUsed { .. } | Self::TicketExpired { .. } => {
                "have an administrator revoke the client and add it again"
            }
            Self::KeyTaken { .. } => "use another key, or revoke that client first",
            Self::TooManyClients => "revoke clients that are not used: `aspen client list`",
            Self::ClientConfigured { .. } => {
                "remove it from client_keys on each node, and send the nodes SIGHUP"
            }
            Self::NotFound { what: AuthNoun::Client, .. } => "check the name: `aspen client list`",
            Self::NoName { .. } | Self::NoPermission => "complete the request",
            Self::Exists { .. } => "choose another name, or remove the existing one first",
            Self::NotFound { .. } | Self::RoleNotGranted { .. } | Self::PermissionNotGranted { .. } => {
                "check the name: `etcdctl user list`, `etcdctl role list`"
            }
            Self::NoRootUser => "add it: `etcdctl user add root`",
            Self::NoRootRole => "grant it: `etcdctl user grant-role root root`",
            Self::RootNeeded => "disable authentication first: `etcdctl auth disable`",
        }
    }
}

impl From<AuthError> for KvError {
    fn from(error: AuthError) -> Self {
        Self::Auth(error)
    }
}

impl AuthChange {
    /// A change of users or roles.
    pub fn new(change: Change) -> Self {
        Self { change: Some(change) }
    }

    pub(super) fn validate(&self) -> Result<(), KvError> {
        let (user, role) = (AuthNoun::User, AuthNoun::Role);
        let change =
            self.change.as_ref().ok_or_else(|| bad("it changes nothing of users or roles".to_owned()))?;
        match change {
            Change::Enable(enabling) => {
                let is_key = enabling.token_key.len() == 32;
                is_key.then_some(()).ok_or_else(|| bad("it brings no key for tokens".to_owned()))
            }
            Change::Disable(_) => Ok(()),
            Change::AddClient(client) => client.validate(),
            Change::RevokeClient(revoke) => name(AuthNoun::Client, &revoke.name),
            Change::RedeemClientTicket(redeem) => {
                let is_whole = redeem.ticket_hash.len() == 32 && redeem.public_key.len() == 32;
                is_whole.then_some(()).ok_or_else(|| bad("it lacks the ticket or the key".to_owned()))
            }
            Change::AddUser(add) => {
                let has_none = add.options.is_some_and(|options| options.no_password);
                name(user, &add.name)?;
                secret(&add.password, &add.hashed_password, has_none)
            }
            Change::ChangePassword(change) => {
                name(user, &change.name)?;
                secret(&change.password, &change.hashed_password, false)
            }
            Change::DeleteUser(delete) => name(user, &delete.name),
            Change::GrantRole(grant) => name(user, &grant.user).and_then(|()| name(role, &grant.role)),
            Change::RevokeRole(revoke) => name(user, &revoke.name).and_then(|()| name(role, &revoke.role)),
            Change::AddRole(add) => name(role, &add.name),
            Change::DeleteRole(delete) => name(role, &delete.role),
            Change::GrantPermission(grant) => {
                name(role, &grant.name)?;
                let permission = grant.perm.as_ref().ok_or(AuthError::NoPermission)?;
                Type::try_from(permission.perm_type)
                    .map_err(|_| bad("it grants what this version does not know".to_owned()))?;
                if permission.range().is_empty() {
                    return Err(bad(
                        "the range of the permission does not end after its first key".to_owned()
                    ));
                }
                permission.range().validate()
            }
            Change::RevokePermission(revoke) => name(role, &revoke.role),
        }
    }
}

fn name(what: AuthNoun, name: &str) -> Result<(), KvError> {
    if name.is_empty() {
        return Err(AuthError::NoName { what }.into());
    }
    let is_short = name.len() <= NAME_MAX_BYTES;
    is_short
        .then_some(())
        .ok_or_else(|| bad(format!("the name of its {what} has more than {NAME_MAX_BYTES} bytes")))
}

/// A password must not be logged, and its hash must be there.
fn secret(password: &str, hash: &str, has_none: bool) -> Result<(), KvError> {
    if !password.is_empty() || hash.len() > SECRET_MAX_BYTES || hash.is_empty() != has_none {
        return Err(bad("its password is not hashed".to_owned()));
    }
    Ok(())
}

impl Permission {
    /// The keys that it is for. An empty key stands for the least one, as etcd's tools send it for all keys.
    pub fn range(&self) -> KeyRange {
        let key = if self.key.is_empty() { bytes::Bytes::from_static(b"\0") } else { self.key.clone() };
        KeyRange { key, range_end: self.range_end.clone() }
    }
}
