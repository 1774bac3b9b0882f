//! Why a context cannot be used or saved.

use std::io;
use std::path::PathBuf;

use aspen_client::{Address, ContextError, printable};

use super::CliError;

#[derive(Debug, thiserror::Error)]
pub(crate) enum ContextCommandError {
    #[error(transparent)]
    Load(#[from] ContextError),
    #[error("a context needs the flag --addr; nothing was saved")]
    NoAddress,
    #[error("a context has either a token or a user; nothing was saved")]
    TwoLogins,
    #[error("the context has a certificate or a CA, but {address} is without TLS; nothing was saved")]
    WithoutTls { address: Address },
    #[error("found no regular file at {}; nothing was saved", printable::secret_path(path))]
    NotAFile { path: PathBuf },
    #[error("the new context would lack the {flag} that {name} has now; nothing was saved")]
    WouldDrop { name: String, flag: &'static str },
    #[error("no flag says what to change; nothing was saved")]
    NoChange,
    #[error("the context {name} already exists; nothing was saved")]
    Exists { name: String },
    #[error(
        "`{command}` reads the cluster secret on this machine, which need not be that of the context {name}"
    )]
    LocalOnly { command: &'static str, name: String },
    #[error("there is no home directory in which to store contexts")]
    NoHome,
    #[error("cannot write {}: {source}", path.display())]
    Unwritable { path: PathBuf, source: io::Error },
}

impl ContextCommandError {
    pub(crate) fn code_and_action(&self) -> (&'static str, &'static str) {
        match self {
            Self::Load(ContextError::Unknown { .. }) => {
                ("bad_context", "pass a name that `aspen context list` shows, or none to use no context")
            }
            Self::Load(ContextError::ForeignAddress { .. }) => (
                "bad_context",
                "pass an address that `aspen context list` shows for it, or choose the cluster with only one of --context and --addr. Either flag wins over ASPEN_CONTEXT and ASPEN_ADDR",
            ),
            Self::Load(ContextError::Unusable { .. }) => (
                "bad_context",
                "use the release of aspen that has saved this context, or save it again: `aspen context add NAME --replace` with the flags of its connection",
            ),
            Self::LocalOnly { .. } => (
                "bad_context",
                "leave out --context, and run the command on a member of that cluster, or pass its secret with --cluster-secret-file. `aspen whoami` shows the files of the context",
            ),
            Self::Load(_) => {
                ("bad_context", "correct or delete that file, or pass --context none to do without it")
            }
            Self::NoAddress => ("no_address", "pass the addresses of all members with --addr"),
            Self::TwoLogins => ("bad_input", "leave out --token-file or --user"),
            Self::WithoutTls { .. } => ("bad_input", "begin each address with https://"),
            Self::NotAFile { .. } => {
                ("bad_input", "pass the path of a file that stays, because each command reads it again")
            }
            Self::Exists { .. } => {
                ("bad_context", "choose another name, add --replace, or use `aspen context change`")
            }
            Self::WouldDrop { .. } => (
                "bad_context",
                "to change some settings and keep the others, use `aspen context change`. To drop that one, run `aspen context remove` first",
            ),
            Self::NoChange => {
                ("bad_input", "pass the new settings, such as the members' addresses with --addr")
            }
            Self::NoHome => ("bad_output", "set HOME or XDG_CONFIG_HOME to an absolute path"),
            Self::Unwritable { .. } => ("bad_output", "check the owner of its directory, and the free space"),
        }
    }
}

impl From<ContextError> for CliError {
    fn from(error: ContextError) -> Self {
        Self::Context(error.into())
    }
}
