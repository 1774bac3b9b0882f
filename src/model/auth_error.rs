//! Why a user, a role or a client is refused.

use serde::Deserialize;
use serde::Serialize;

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

/// Clients of one cluster. Every member keeps all of them in memory.
pub const CLIENTS_MAX_COUNT: usize = 1_024;
