//! Translates errors from etcd's JSON gateway into Aspen's own errors. The client uses that gateway to manage
//! users and roles.
//!
//! Errors are recognized by etcd's error texts. Those texts are stable, because etcd's clients compare them
//! too.

use aspen_model::AuthNoun::{Role, User};
use aspen_model::json::{ErrorBody, ErrorForm};
use aspen_model::{AuthError, KvError, code};
use hyper::StatusCode;
use serde::Deserialize;

use crate::login::Login;
use crate::retry::Attempt;

const CHECK_STATUS: &str = "check the cluster with `aspen status`, and try again";

/// The user and the role that a request is about. The translated error needs their names, which etcd's error
/// texts leave out.
#[derive(Clone, Debug, Default)]
pub(super) struct Subject {
    pub(super) user: String,
    pub(super) role: String,
}

#[derive(Deserialize)]
struct GatewayError {
    error: String,
    /// The same error in Aspen's format, which a node adds if it refused the request's token. Unlike etcd's
    /// error text, it says why the token was refused.
    aspen: Option<ErrorBody>,
}

impl Subject {
    /// If `attempt` holds an error response in the gateway's format, rewrites its body to Aspen's error
    /// format. Any other outcome is left unchanged.
    pub(super) fn translate(&self, attempt: &mut Attempt, login: Option<&Login>) {
        let Attempt::Answered { status, body } = attempt else { return };
        let Ok(GatewayError { error, aspen }) = serde_json::from_slice(body) else { return };
        let text = error.trim_start_matches("etcdserver: ");
        let of_auth = || self.auth_error(text).map(|error| ErrorBody::from(&KvError::Auth(error)));
        let mut error = aspen.or_else(of_auth).unwrap_or_else(|| other_error(*status, text));
        if let ("permission denied", Some(Login { name, .. })) = (text, login) {
            error.message = format!("permission denied: none of the user's roles allows '{name}' to do this");
        }
        *body = serde_json::to_vec(&ErrorForm { error }).expect("an error is JSON").into();
    }

    fn auth_error(&self, text: &str) -> Option<AuthError> {
        let Self { user, role } = self.clone();
        Some(match text {
            "authentication is not enabled" => AuthError::NotEnabled,
            "user name is empty" => AuthError::NoUser,
            "invalid auth token" => AuthError::BadToken,
            "authentication failed, invalid user ID or password" => AuthError::BadPassword,
            "permission denied" => AuthError::Denied,
            "revision of auth store is old" => AuthError::Outdated,
            "user name already exists" => AuthError::Exists { what: User, name: user },
            "role name already exists" => AuthError::Exists { what: Role, name: role },
            "user name not found" => AuthError::NotFound { what: User, name: user },
            "role name not found" => AuthError::NotFound { what: Role, name: role },
            "role is not granted to the user" => AuthError::RoleNotGranted { user, role },
            "permission is not granted to the role" => AuthError::PermissionNotGranted { role },
            "root user does not exist" => AuthError::NoRootUser,
            "root user does not have root role" => AuthError::NoRootRole,
            "invalid auth management" => AuthError::RootNeeded,
            _ => return None,
        })
    }
}

fn other_error(status: StatusCode, text: &str) -> ErrorBody {
    let (code, action) = match (status.as_u16(), text) {
        (_, "no leader") => {
            return ErrorBody::new(code::NO_QUORUM, "the node reaches no leader", CHECK_STATUS);
        }
        (_, "mvcc: database space exceeded") => (code::DISK_FULL, CHECK_STATUS),
        (_, "server stopped") => (code::STOPPING, CHECK_STATUS),
        (401, _) => (code::UNAUTHORIZED, "send a token that the node accepts"),
        (403, _) => (code::PERMISSION_DENIED, "repeat the request as an administrator"),
        (429, _) => (code::OVERLOADED, CHECK_STATUS),
        (501, _) => (code::UNSUPPORTED_BY_BACKEND, "use the node's token, because this backend has no users"),
        (503 | 504, _) => (code::TIMEOUT, CHECK_STATUS),
        (500.., _) => (code::INTERNAL, CHECK_STATUS),
        _ => (code::BAD_REQUEST, "correct that, and try again"),
    };
    ErrorBody::new(code, text, action)
}
