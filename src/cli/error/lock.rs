//! Why `aspen lock` has not run its command.

#[derive(Debug, thiserror::Error)]
pub(crate) enum LockError {
    #[error("the lock '{name}' is held by {holder}; the command was not run")]
    Held { name: String, holder: String, exit_code: u8 },
    /// The holder is an ordinary key under the lock's name, which may never go.
    #[error("the lock '{name}' is held by {holder}; the command was not run")]
    Blocked { name: String, holder: String },
    #[error("the command of the lock '{name}' last started at {started}, so it was skipped")]
    Skipped { name: String, started: String, exit_code: u8 },
    #[error("the key {key} should hold the last start, but {problem}; the command was not run")]
    BadLastStart { key: String, problem: &'static str },
}

impl LockError {
    pub(super) fn code_and_action(&self) -> (&'static str, &'static str) {
        match self {
            Self::Held { .. } => ("lock_held", "try again later, or with a longer --wait"),
            Self::Blocked { .. } => {
                ("lock_held", "choose a name with no other keys under it: any older key blocks a lock")
            }
            Self::Skipped { .. } => ("skipped", "to run it anyway, leave out --skip-within"),
            Self::BadLastStart { .. } => (
                "bad_input",
                "check the members' clocks with `aspen doctor`, and delete that key, or choose another name",
            ),
        }
    }
}
