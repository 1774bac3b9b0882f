//! Errors in reading the settings and the secrets of the node on this machine. No error message contains a
//! secret.

use std::path::PathBuf;

use aspen_access::cluster_secret::InvalidClusterSecret;
use aspen_client::token::HttpTokenError;
use aspen_transport::secret_file::SecretFileError;

#[derive(Debug, thiserror::Error)]
pub(crate) enum LocalNodeError {
    #[error("cannot use the node's settings in {}: {reason}", path.display())]
    Settings { path: PathBuf, reason: String },
    #[error("cannot read the node's certificate {}", path.display())]
    Certificate { path: PathBuf },
    #[error("the node's settings name {}, which is not the absolute path of a file that this user can read", path.display())]
    Path { path: PathBuf },
    #[error("found no cluster secret that this user can read")]
    NoSecret,
    #[error("found no token that this user can read, and the node's settings do not have auto_tls")]
    NoToken,
    #[error(transparent)]
    SecretFile(#[from] SecretFileError),
    #[error("the cluster secret in {} {source}", path.display())]
    InvalidSecret { path: PathBuf, source: InvalidClusterSecret },
    #[error(transparent)]
    Token(#[from] HttpTokenError),
}

impl LocalNodeError {
    /// Returns the advice on this error. `flags` are the flags with which the command needs no file of the
    /// node.
    pub(crate) fn action(&self, flags: &str) -> String {
        let remedy = match self {
            Self::Settings { .. } => "correct that file or its permissions",
            Self::InvalidSecret { .. } => "copy the secret from a member",
            Self::Certificate { .. } | Self::Path { .. } => "use sudo and absolute paths in the settings",
            Self::SecretFile(_) | Self::Token(_) => "check that file, use sudo if only root may read it",
            Self::NoSecret | Self::NoToken => "use sudo on a member",
        };
        format!("{remedy}, or pass {flags}")
    }
}
