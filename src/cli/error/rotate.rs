//! Why `aspen client rotate` fails. No error message contains a token.

use std::io;
use std::path::PathBuf;

use aspen_model::code;
use aspen_model::json::ErrorBody;

use super::{CliError, Exit};

const REPEAT_ACTION: &str = "repeat the same command, which finishes the rotation with that token";

#[derive(Debug, thiserror::Error)]
pub(crate) enum RotateError {
    #[error(
        "this command does not use a token file of the client {name}, so it needs --out; nothing was changed"
    )]
    NoFile { name: String },
    #[error("{} does not hold the current token of the client {name}; nothing was changed", path.display())]
    OtherToken { name: String, path: PathBuf },
    #[error(
        "{} is the token file of the context {context}, which has other addresses; nothing was changed",
        path.display()
    )]
    OfOtherContext { context: String, path: PathBuf },
    #[error("cannot save a new token for {}: {source}; nothing was changed", path.display())]
    Unwritable { path: PathBuf, source: io::Error },
    #[error("{source}; the token was not replaced")]
    Unsupported { commands: Vec<String>, is_own: bool, source: Box<CliError> },
    #[error("{source}. The new token may be valid already, and is in {}", pending.display())]
    Unfinished { pending: PathBuf, source: Box<CliError> },
    #[error("the old token has ended, but the new one cannot be moved out of {}: {source}", pending.display())]
    NotMoved { pending: PathBuf, source: io::Error },
    /// Another command was refused, and its token file has a new token beside it.
    #[error("{source}. A rotation of this token is unfinished, and has left the new one in {}", pending.display())]
    Superseded { name: String, pending: PathBuf, source: Box<CliError> },
}

impl RotateError {
    pub(crate) fn body(&self) -> ErrorBody {
        let caused_by = |source: &CliError, action: String| {
            source.body().with_message(self.to_string()).with_action(action)
        };
        let (code, action) = match self {
            Self::NoFile { .. } => {
                ("bad_input", "check the name, and pass the directory for the new token with --out")
            }
            Self::OtherToken { .. } => (
                "file_exists",
                "check the name. Delete that file if nothing uses it, or pass another directory with --out",
            ),
            Self::OfOtherContext { .. } => {
                ("file_exists", "choose that context with --context, or pass another directory with --out")
            }
            Self::Unwritable { .. } => ("bad_output", "pass a writable directory with --out"),
            Self::NotMoved { .. } => ("bad_output", REPEAT_ACTION),
            Self::Unfinished { source, .. } => return caused_by(source, REPEAT_ACTION.to_owned()),
            Self::Superseded { name, source, .. } => {
                return caused_by(source, format!("finish it with `aspen client rotate {name}`"));
            }
            Self::Unsupported { commands, is_own, source } => {
                let place =
                    if *is_own { " on a member, because the first one ends your own token" } else { "" };
                let action = format!(
                    "finish the upgrade to cluster version 6, or replace the client with these commands{place}: `{}`",
                    commands.join("`, `")
                );
                let mut body = ErrorBody::new(code::CLUSTER_VERSION, self.to_string(), &action);
                body.details = source.body().details;
                body.details.insert("commands".to_owned(), commands.clone().into());
                return body;
            }
        };
        ErrorBody::new(code, self.to_string(), action)
    }

    pub(crate) fn exit(&self) -> Exit {
        match self {
            Self::NoFile { .. }
            | Self::OtherToken { .. }
            | Self::OfOtherContext { .. }
            | Self::Unwritable { .. } => Exit::Usage,
            Self::Unsupported { .. } | Self::Superseded { .. } => Exit::Refused,
            Self::Unfinished { .. } | Self::NotMoved { .. } => Exit::OutcomeUnknown,
        }
    }
}
