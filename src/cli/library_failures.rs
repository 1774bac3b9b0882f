//! The failures that the errors of libraries become. The advice names the command's flags, which a library
//! and a node do not know.

use std::io;

use aspen_access::declared::PasswordError;
use aspen_backup::error::storage::{Cause, StorageError};
use aspen_client::environment::PasswordFileError;
use aspen_client::secret_file::SecretFileError;
use aspen_client::token::HttpTokenError;
use aspen_client::{Address, BuildError, ClientError, ContextError, EnvError, Unreached};
use aspen_model::code;
use aspen_model::json::FormError;

use crate::connection::local_node::LocalNode;
use crate::connection::password;
use crate::failure::{Exit, Failure};
use crate::host;
use crate::words::quoted;

/// The advice for a missing or wrong token. The node's own advice names an HTTP header.
const TOKEN_ADVICE: &str =
    "pass the file that contains the token with --token-file FILE, or set ASPEN_TOKEN_FILE";

/// The advice for a rejected login or token, if the cluster has user authentication enabled.
const USER_ADVICE: &str = "log in with --user NAME and that user's current password, or pass the token of the node or a client with --token-file FILE";

impl From<ClientError> for Failure {
    fn from(error: ClientError) -> Self {
        let exit = match &error {
            _ if error.is_outcome_unknown() => Exit::OutcomeUnknown,
            _ if error.is_unavailable() => Exit::Unavailable,
            ClientError::Form(_) | ClientError::Invalid(_) => Exit::Usage,
            _ => Exit::Refused,
        };
        let mut failure = Self::of_kind(exit, error.code(), &error, &advice_for(&error));
        match &error {
            ClientError::Refused { error: body, .. } => {
                if !error.is_outcome_unknown() || error.is_applied() {
                    (failure.body.leader, failure.body.details) = (body.leader.clone(), body.details.clone());
                }
                // The messages of other refusals may name a key.
                if error.is_unavailable() || body.code == "bad_ticket" {
                    failure = failure.quoting(body.message.clone());
                } else if let (code::BAD_REQUEST, Some((_, advice))) =
                    (error.code(), body.message.split_once(". "))
                {
                    // etcd's routes have only a message, so the node's advice follows its first sentence.
                    failure = failure.quoting(advice.to_owned());
                }
            }
            ClientError::PartlyDeleted { deleted, revision, .. } => {
                failure = failure.with_detail("deleted", *deleted).with_detail("revision", revision.0);
            }
            ClientError::OtherCluster { asked, found, .. } => {
                failure =
                    failure.with_detail("asked", asked.to_string()).with_detail("own", found.to_string());
            }
            _ => {}
        }
        failure.caused_by(error)
    }
}

fn advice_for(error: &ClientError) -> String {
    let advice = error.action();
    match (error, error.code()) {
        (ClientError::Refused { outcome_unknown: None, .. }, code::UNAUTHORIZED) => {
            format!("{TOKEN_ADVICE}. If authentication is enabled, --user NAME works too")
        }
        (ClientError::Refused { outcome_unknown: None, .. }, code::UNAUTHENTICATED) => USER_ADVICE.to_owned(),
        (ClientError::PartlyDeleted { revision, .. }, code::DISK_FULL) => {
            format!("run `aspen compact {revision}`, and repeat the command")
        }
        (ClientError::PartlyDeleted { .. }, _) => format!("{advice}. To delete the rest, repeat the command"),
        (ClientError::OtherCluster { address, found, is_remembered: true, .. }, _) => {
            format!("{advice}: `aspen --addr {} --cluster-id {found} status`", quoted(address.to_string()))
        }
        (ClientError::Unreachable { tried, cause, outcome_unknown: None, .. }, _) => {
            advice_on_local_node(tried, *cause).unwrap_or(advice).to_owned()
        }
        _ => advice.to_owned(),
    }
}

/// If the host's node or the node on this machine was not reached, says how to check it.
fn advice_on_local_node(tried: &[Address], cause: Unreached) -> Option<&'static str> {
    let is_local =
        |only: &Address| only.is_loopback() || *only == LocalNode::find().unwrap_or_default().address();
    match (host::node(), cause) {
        (Some(node), Unreached::Denied) if tried.contains(&node.socket) => {
            Some("run the command as the program's user, or as root")
        }
        (Some(node), _) if tried.contains(&node.socket) => Some(host::NO_ANSWER_ADVICE),
        (None, Unreached::Refused) if matches!(tried, [only] if is_local(only)) => Some(
            "check the address, and run `systemctl status aspen` to see whether the node on this machine is running or still waits for its cluster",
        ),
        _ => None,
    }
}

impl From<BuildError> for Failure {
    fn from(error: BuildError) -> Self {
        match &error {
            BuildError::NoAddress => {
                Self::usage("no_address", error, "pass the address of a member with --addr")
            }
            BuildError::SeveralClusters { .. } => Self::usage(
                "several_clusters",
                error,
                "pass addresses of only one cluster. If all of them now belong to one cluster, confirm its ID once: `aspen --cluster-id ID status`",
            ),
            BuildError::Tls(_) => {
                Self::usage("bad_tls_file", &error, "check --ca-cert, --cert and --cert-key").caused_by(error)
            }
            _ => Self::bad_input(error, "check the options with which `aspen` connects"),
        }
    }
}

impl From<ContextError> for Failure {
    fn from(error: ContextError) -> Self {
        let advice = match error {
            ContextError::Unknown { .. } => {
                "pass a name that `aspen context list` shows, or none to use no context"
            }
            ContextError::ForeignAddress { .. } => {
                "pass an address that `aspen context list` shows for it, or choose the cluster with only one of --context and --addr. Either flag wins over ASPEN_CONTEXT and ASPEN_ADDR"
            }
            ContextError::Unusable { .. } => {
                "use the release of aspen that has saved this context, or save it again: `aspen context add NAME --replace` with the flags of its connection"
            }
            _ => "correct or delete that file, or pass --context none to do without it",
        };
        Self::usage("bad_context", &error, advice).caused_by(error)
    }
}

impl From<EnvError> for Failure {
    fn from(error: EnvError) -> Self {
        Self::bad_input(error, "correct that variable, or unset it")
    }
}

impl From<HttpTokenError> for Failure {
    fn from(error: HttpTokenError) -> Self {
        Self::usage("bad_token", &error, TOKEN_ADVICE).caused_by(error)
    }
}

impl From<SecretFileError> for Failure {
    fn from(error: SecretFileError) -> Self {
        Self::bad_input(error, "pass a file that contains only the password, and that only you can read")
    }
}

impl From<PasswordError> for Failure {
    fn from(error: PasswordError) -> Self {
        Self::bad_input(format!("the password cannot be used: {error}"), password::REPEAT_ADVICE)
    }
}

impl From<PasswordFileError> for Failure {
    fn from(error: PasswordFileError) -> Self {
        match error {
            PasswordFileError::File(error) => error.into(),
            PasswordFileError::NotOneLine => PasswordError::NotOneLine.into(),
        }
    }
}

impl From<FormError> for Failure {
    fn from(error: FormError) -> Self {
        Self::usage(error.code(), &error, error.action())
    }
}

impl From<aspen_backup::Error> for Failure {
    fn from(error: aspen_backup::Error) -> Self {
        if let aspen_backup::Error::Client(error) = error {
            return error.into();
        }
        let exit = match error.cause() {
            Cause::Input => Exit::Usage,
            Cause::Outage => Exit::Unavailable,
            Cause::Refusal => Exit::Refused,
            Cause::UnknownOutcome => Exit::OutcomeUnknown,
        };
        Self::new(exit, error.body()).caused_by(error)
    }
}

impl From<StorageError> for Failure {
    fn from(error: StorageError) -> Self {
        aspen_backup::Error::from(error).into()
    }
}

/// Code that reads or writes anything but the output describes its own errors.
impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        let message = format!("cannot write the output: {error}");
        Self::usage("bad_output", message, "check the file or pipe that receives the output").caused_by(error)
    }
}
