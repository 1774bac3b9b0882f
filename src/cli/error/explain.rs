//! Finds the likely cause of an error in the command's circumstances, such as its token file.

use std::path::{Path, PathBuf};

use aspen_client::token::HttpToken;
use aspen_client::{BuildError, ClientError, ContextError, Unreached};
use aspen_model::code;
use aspen_transport::ticket::is_ticket;

use super::CliError;
use super::context::ContextCommandError;
use crate::host;
use crate::local_node::error::LocalNodeError;
use crate::target::Target;
use crate::target::sources::{Setting, Source};

/// The advice for a client's token that the cluster does not know. The node's own advice is a command that
/// would be sent with that token.
const STALE_TOKEN_ACTION: &str = "the token was replaced or revoked, or is another cluster's. To get a new one, run `sudo aspen client rotate NAME --out DIRECTORY` on a member, or ask an administrator";

/// The advice if nothing listens at the default address, and the command runs under `sudo`.
const SUDO_ACTION: &str = "sudo passes on neither your variables nor your contexts. To reach another machine, run the command without sudo, or pass --addr. If this machine has a node, check it with `systemctl status aspen`";

/// The advice if a job's own settings do not lead to the cluster of its parent.
const JOB_ACTION: &str = "pass --context or --addr in the job, to name the cluster that you mean. A job uses its parent's addresses only if it names no credential of its own";

impl CliError {
    /// If an address or a credential can have caused this error, returns an error that says where it came
    /// from.
    pub(crate) fn explain_sources(self, target: &Target) -> Self {
        let listed =
            |settings: Vec<Setting>| Vec::from_iter(settings.iter().map(Setting::to_string)).join(", ");
        // A command may read other token files too. A pipe cannot be read a second time.
        let is_unusable = |path: &Path| !path.is_file() || HttpToken::read(path).is_err();
        let of_parent = || {
            let origin =
                target.parent.as_ref().map(|it| format!("this command's parent is {}", it.description));
            (origin.unwrap_or_default(), Some(JOB_ACTION))
        };
        let (origin, action) = match &self {
            Self::Client(ClientError::OtherCluster { outcome_unknown: None, .. })
                if target.parents_cluster().is_some() =>
            {
                of_parent()
            }
            Self::Context(ContextCommandError::Load(ContextError::Unknown { name, .. }))
                if target.parent.as_ref().is_some_and(|parent| parent.context.as_ref() == Some(name))
                    && target.parents_cluster().is_some() =>
            {
                of_parent()
            }
            Self::Client(ClientError::Unreachable { cause, .. }) if cause.is_handshake_failure() => {
                (listed(target.tls_settings()), None)
            }
            Self::Client(ClientError::Unreachable { outcome_unknown, .. }) => match target.address_source() {
                Source::Default if outcome_unknown.is_none() && std::env::var_os("SUDO_USER").is_some() => {
                    ("the default address".to_owned(), Some(SUDO_ACTION))
                }
                source @ (Source::Variable(_) | Source::Context(_)) => {
                    (format!("address from {source}"), None)
                }
                _ => return self,
            },
            Self::Client(error) => match error.code() {
                code::NOT_ADMITTED if target.token_file.is_some() && !error.is_outcome_unknown() => {
                    (listed(target.login_settings()), Some(STALE_TOKEN_ACTION))
                }
                code::NOT_ADMITTED
                | code::UNAUTHORIZED
                | code::UNAUTHENTICATED
                | code::PERMISSION_DENIED
                | code::NOT_OPERATOR => (listed(target.login_settings()), None),
                _ => return self,
            },
            Self::Token(_) if target.token_file.as_deref().is_some_and(is_unusable) => {
                (listed(target.login_settings()), None)
            }
            Self::Build(BuildError::Tls(_)) => (listed(target.tls_settings()), None),
            _ => return self,
        };
        if origin.is_empty() { self } else { Self::WithOrigin { origin, action, source: Box::new(self) } }
    }

    /// If this error says that the token was refused, checks whether `token_file` holds a ticket instead of a
    /// token. If so, returns an error that names this mistake.
    pub(crate) fn explain_ticket(self, token_file: Option<PathBuf>) -> Self {
        let is_refused = match &self {
            Self::Client(error) => matches!(error.code(), code::UNAUTHORIZED | code::UNAUTHENTICATED),
            _ => false,
        };
        // Only a regular file is checked, because a pipe cannot be read a second time.
        let Some(path) = token_file.filter(|path| is_refused && path.is_file()) else { return self };
        if std::fs::read_to_string(&path).is_ok_and(|text| is_ticket(&text)) {
            return Self::TicketAsToken { path, source: Box::new(self) };
        }
        self
    }

    /// If an unusable file of the local node can have caused this error, returns an error that names that
    /// file.
    pub(crate) fn explain_local_node(self, target: &Target) -> Self {
        let Some(problem) = target.local_problem() else { return self };
        let lacks_address = matches!(problem, LocalNodeError::Settings { .. });
        let is_cause = match &self {
            Self::Client(error) if error.is_outcome_unknown() => false,
            Self::Client(ClientError::Unreachable { cause, .. }) => lacks_address || cause.is_certificate(),
            Self::Client(error) if matches!(error.code(), code::UNAUTHORIZED | code::UNAUTHENTICATED) => {
                target.token_file.is_none() && target.login.is_none()
            }
            Self::Client(error) => error.code() == code::TLS_REQUIRED,
            Self::NotReady { .. } | Self::NoNodeToInit(_) => lacks_address,
            _ => false,
        };
        if is_cause { Self::WithoutLocalFile { problem, source: Box::new(self) } } else { self }
    }

    /// If `aspen init` has reached no node, returns an error whose advice covers nodes that wait for each
    /// other.
    pub(crate) fn explain_init(self) -> Self {
        match &self {
            Self::Client(ClientError::Unreachable { cause, outcome_unknown: None, .. })
                if matches!(cause, Unreached::Refused | Unreached::NoSocket) && !host::is_lending() =>
            {
                Self::NoNodeToInit(Box::new(self))
            }
            _ => self,
        }
    }
}
