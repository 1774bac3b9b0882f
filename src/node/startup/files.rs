//! Checks the files outside of the data directory that a node needs to start, without changing them.
//! `--check-config` and reloads use this check.

use aspen_access::Configured;
use aspen_access::unix_socket::SocketFile;

use super::resources::{configured_access, load_tls};
use crate::config::{Config, ControlBackend};
use crate::error::NodeError;
use crate::identity::Identity;

/// Checks the files that the settings name, such as the TLS files and the secret key. Returns the tokens,
/// clients and users that the settings allow to access the node. This function blocks.
pub(crate) fn check_files(config: &Config) -> Result<Configured, NodeError> {
    let access = configured_access(config)?;
    load_tls(config)?;
    if config.control_backend == ControlBackend::Raft {
        Identity::configured(config.secret_key_path().as_deref(), config.credentials_dir.as_deref())
            .map_err(NodeError::SecretKeyFile)?;
    }
    if let Some(path) = &config.unix_socket {
        SocketFile::check(path, config.unix_socket_group.as_deref())
            .map_err(|source| NodeError::UnixSocket { path: path.clone(), source })?;
    }
    Ok(access)
}
