//! Errors in getting a password from the user, or in checking that password. No error message contains a
//! password.

use std::io;

#[derive(Debug, thiserror::Error)]
pub(crate) enum PasswordError {
    #[error(
        "a password does not belong beside the user's name, where the process list and the shell's history show it"
    )]
    InArgument,
    #[error("--password-file is the password of --user, but no user was given")]
    NoUser,
    #[error("the password and the value cannot come from the same pipe; nothing was changed")]
    SharedPipe,
    #[error("the password of user '{user}' is needed, and there is no terminal to ask for it")]
    Missing { user: String },
    #[error("a new password is needed, and there is no terminal to ask for it")]
    NewMissing,
    #[error("cannot read the password: {0}")]
    Unreadable(#[from] io::Error),
    #[error("no password was entered; nothing was changed")]
    Empty,
    #[error("the two passwords differ; nothing was changed")]
    Mismatch,
    #[error("the password cannot be used: {0}")]
    Invalid(#[from] aspen_access::declared::PasswordError),
}

impl PasswordError {
    pub(crate) fn action(&self) -> &'static str {
        match self {
            Self::InArgument => {
                "pass only the name, and type the password when asked. Scripts log in with --password-file or ASPEN_PASSWORD, and set a password with --new-password-file. With these, a name may contain a colon"
            }
            Self::NoUser => "add --user NAME to log in, or use --new-password-file to set a password",
            Self::Missing { .. } | Self::SharedPipe => "pass --password-file FILE, or set ASPEN_PASSWORD",
            Self::NewMissing => "pass --new-password-file FILE, with - for standard input",
            Self::Unreadable(_) | Self::Empty | Self::Mismatch | Self::Invalid(_) => {
                "repeat the command with a password of one line"
            }
        }
    }
}
