//! Why `aspen edit` stores nothing.

use std::io;
use std::process::ExitStatus;

#[derive(Debug, thiserror::Error)]
pub(crate) enum EditError {
    #[error("the value of {key} is not text, and an editor could corrupt it")]
    Binary { key: String },
    #[error("cannot write the value to a temporary file: {0}")]
    Draft(io::Error),
    #[error("the editor '{editor}' failed ({status}), so nothing was changed")]
    Editor { editor: String, status: ExitStatus },
    #[error("the edited file is empty, so nothing was changed")]
    Emptied,
    #[error("the key {key} was changed or deleted while you edited it, so nothing was overwritten")]
    Conflict { key: String },
}

impl EditError {
    pub(crate) fn code_and_action(&self) -> (&'static str, &'static str) {
        match self {
            Self::Binary { .. } => {
                ("bad_input", "save it with `aspen get`, and store it with `aspen put KEY --file FILE`")
            }
            Self::Draft(_) => ("bad_output", "set TMPDIR to a writable directory"),
            Self::Editor { .. } => ("editor_failed", "try again, or name another editor in VISUAL or EDITOR"),
            Self::Emptied => {
                ("bad_input", "store an empty value with `aspen put`, or delete the key with `aspen del`")
            }
            Self::Conflict { .. } => {
                ("edit_conflict", "edit the key again, and copy your changes from that file")
            }
        }
    }
}
