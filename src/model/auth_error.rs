//! The errors of authentication and authorization, and of changes to users, roles and clients.

use serde::Deserialize;
use serde::Serialize;

use crate::code;

/// Why a request failed authentication or authorization, or why a change to users, roles or clients was
/// refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
#[non_exhaustive]
pub enum AuthError {
    /// A user tried to log in while authentication is disabled.
    #[error("authentication is not enabled")]
    NotEnabled,
    /// Authentication is enabled, and the request has no user token.
    #[error("authentication is enabled, and the request has no user token")]
    NoUser,
    /// The token belongs to no user, or has expired.
    #[error(
        "invalid token: it has expired, the user's password has changed, or it is not a token of this cluster"
    )]
    BadToken,
    /// The user does not exist, or the password is wrong.
    #[error("authentication failed: invalid user name or password")]
    BadPassword,
    /// None of the user's roles allows the request.
    #[error("permission denied: none of the user's roles allows this request")]
    Denied,
    /// Users or roles were changed while the request was in progress. The request changed nothing.
    #[error("users or roles changed while the request was in progress")]
    Outdated,
    /// The name of a user, a role or a client is empty.
    #[error("the {what} name is empty")]
    NoName {
        /// The kind of name that is missing.
        what: AuthNoun,
    },
    /// A user, a role or a client with this name already exists.
    #[error("{what} '{name}' already exists")]
    Exists {
        /// Whether it is a user, a role or a client.
        what: AuthNoun,
        /// The name that is already taken.
        name: String,
    },
    /// No user, role or client has this name.
    #[error("{what} '{name}' does not exist")]
    NotFound {
        /// Whether it is a user, a role or a client.
        what: AuthNoun,
        /// The name that was not found.
        name: String,
    },
    /// The user does not have the role.
    #[error("user '{user}' does not have role '{role}'")]
    RoleNotGranted {
        /// The user.
        user: String,
        /// The role.
        role: String,
    },
    /// The role does not have the permission.
    #[error("role '{role}' has no permission on exactly this key range")]
    PermissionNotGranted {
        /// The role.
        role: String,
    },
    /// A request to grant a permission contains no permission.
    #[error("the request specifies no permission")]
    NoPermission,
    /// Authentication cannot be enabled, because the user `root`, who administers it, does not exist.
    #[error("user 'root' does not exist; it is required to manage users once authentication is enabled")]
    NoRootUser,
    /// Authentication cannot be enabled, because the user `root` does not have the role `root`.
    #[error(
        "user 'root' does not have role 'root'; it is required to manage users once authentication is enabled"
    )]
    NoRootRole,
    /// The change would remove the user `root` or its role `root` while authentication is enabled.
    #[error("user 'root' and its role 'root' cannot be removed while authentication is enabled")]
    RootNeeded,
    /// The client's permissions do not allow the request.
    #[error("permission denied for client '{name}', which has {rights}")]
    ClientDenied {
        /// The client.
        name: String,
        /// A description of its permissions.
        rights: String,
    },
    /// The presented key or token belongs to no client or node: it was revoked, or this cluster never
    /// admitted it.
    #[error("the key or token was revoked, or this cluster never admitted it")]
    NotAdmitted,
    /// The client's one-time ticket for registering its public key has already been used to register a
    /// different key.
    #[error("the ticket of client '{name}' was already used by another key")]
    TicketUsed {
        /// The client.
        name: String,
    },
    /// The client's ticket expired before it was used.
    #[error("the ticket of client '{name}' expired before it was used")]
    TicketExpired {
        /// The client.
        name: String,
    },
    /// The public key already belongs to another client. One public key cannot have two sets of permissions.
    #[error("the key already belongs to client '{name}'")]
    KeyTaken {
        /// The name of the client that already has the public key.
        name: String,
    },
    /// The cluster has reached its limit of clients.
    #[error("the cluster has reached its limit of {CLIENTS_MAX_COUNT} clients")]
    TooManyClients,
    /// The client is defined in the node's settings, which a request cannot change.
    #[error("client '{name}' is defined in this node's configuration")]
    ClientConfigured {
        /// The client.
        name: String,
    },
    /// The request has no credential, and comes neither from root nor from the user who runs the node.
    #[error("only root and the user who runs this node may use its keys without a credential")]
    KeysClosed,
}

/// The kind of thing that a name in an error refers to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AuthNoun {
    /// An account that logs in.
    User,
    /// A set of permissions.
    Role,
    /// A program or machine that authenticates with its own public key or bearer token.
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
            Self::NotEnabled => code::AUTH_NOT_ENABLED,
            Self::NoUser | Self::BadToken | Self::BadPassword => code::UNAUTHENTICATED,
            Self::Denied | Self::ClientDenied { .. } => code::PERMISSION_DENIED,
            Self::NotAdmitted | Self::TicketUsed { .. } | Self::TicketExpired { .. } => code::NOT_ADMITTED,
            Self::TooManyClients => "too_many_clients",
            Self::ClientConfigured { .. } => "client_configured",
            Self::KeysClosed => code::NOT_OPERATOR,
            Self::Outdated => "auth_changed",
            Self::NoName { .. } | Self::NoPermission => code::BAD_REQUEST,
            Self::Exists { .. } | Self::KeyTaken { .. } => "already_exists",
            Self::NotFound { .. } => code::NOT_FOUND,
            Self::RoleNotGranted { .. } | Self::PermissionNotGranted { .. } => "not_granted",
            Self::NoRootUser | Self::NoRootRole | Self::RootNeeded => "root_needed",
        }
    }

    pub(super) fn action(&self) -> &'static str {
        match self {
            Self::NotEnabled => {
                "send requests without a token, or enable authentication: `aspen auth enable`"
            }
            Self::NoUser | Self::BadToken => {
                "log in with a user name and password; over HTTP, POST /v3/auth/authenticate returns the bearer token to send"
            }
            Self::BadPassword => "log in with a user name and password",
            Self::Denied => "ask an administrator to grant the user a role that allows it",
            Self::KeysClosed => {
                "use sudo, a client token or the node's Unix socket. To admit all users of the machine, or if its system cannot tell a caller's user, set open_to_local_users on the node"
            }
            Self::Outdated => "retry the request",
            Self::ClientDenied { .. } => {
                "ask an administrator to give the client more permissions: `aspen client change --help`"
            }
            Self::NotAdmitted => "ask an administrator to add you as a client: `aspen client add NAME`",
            Self::TicketUsed { .. } | Self::TicketExpired { .. } => {
                "ask an administrator to revoke the client and add it again"
            }
            Self::KeyTaken { .. } => "use another key, or revoke that client first",
            Self::TooManyClients => "revoke unused clients; `aspen client list` lists all clients",
            Self::ClientConfigured { .. } => {
                "remove it from client_keys on each node, then send each node SIGHUP"
            }
            Self::NotFound { what: AuthNoun::Client, .. } => "check the name: `aspen client list`",
            Self::NoName { .. } | Self::NoPermission => "add the missing field to the request",
            Self::Exists { .. } => "choose another name, or remove the existing one first",
            Self::NotFound { .. } | Self::RoleNotGranted { .. } | Self::PermissionNotGranted { .. } => {
                "check the name: `aspen user list`, `aspen role list`"
            }
            Self::NoRootUser => "add it: `aspen user add root`",
            Self::NoRootRole => "grant it: `aspen user grant-role root root`",
            Self::RootNeeded => "disable authentication first: `aspen auth disable`",
        }
    }
}

/// The maximum number of registered clients (programs with their own public key or token) in one cluster.
/// Every member keeps all of them in memory.
pub const CLIENTS_MAX_COUNT: usize = 1_024;
