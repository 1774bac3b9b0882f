//! Finds the likely cause of an error in the command's circumstances, such as its token file.

use std::path::PathBuf;

use aspen_client::ClientError;
use aspen_client::unreached::Unreached;
use aspen_model::code;
use aspen_transport::ticket::is_ticket;

use super::CliError;
use crate::args::Globals;
use crate::host;
use crate::local_node::error::LocalNodeError;

impl CliError {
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
    pub(crate) fn explain_local_node(self, globals: &Globals) -> Self {
        let Some(problem) = globals.local_problem() else { return self };
        let lacks_address = matches!(problem, LocalNodeError::Settings { .. });
        let is_cause = match &self {
            Self::Client(error) if error.is_outcome_unknown() => false,
            Self::Client(ClientError::Unreachable { reason, .. }) => {
                lacks_address || Unreached::of(reason) == Unreached::Certificate
            }
            Self::Client(error) if matches!(error.code(), code::UNAUTHORIZED | code::UNAUTHENTICATED) => {
                globals.token_file.is_none() && globals.login.is_none()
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
            Self::Client(ClientError::Unreachable { reason, outcome_unknown: None, .. })
                if matches!(Unreached::of(reason), Unreached::Refused | Unreached::NoSocket)
                    && !host::is_lending() =>
            {
                Self::NoNodeToInit(Box::new(self))
            }
            _ => self,
        }
    }
}
