//! Watches the cluster secret for `aspen doctor`. It reports two secrets on one line, and remembers which of
//! two lines is the old one, since their order changes during a change of the secret.
//!
//! # Invariants
//! Only a fingerprint of sixteen bits is stored, and nothing but a message depends on it.

use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use aspen_access::cluster_secret::ClusterSecrets;
use aspen_model::Severity;
use aspen_model::status::Finding;
use aspen_store::files::disk::METADATA_FILE;

/// The file in the data directory with the fingerprint of the last secret that had one line.
const FILE_NAME: &str = "secret-fingerprint";

/// Stores the fingerprint of `secrets` in `dir`, unless they are being changed. This function blocks.
pub(crate) fn remember(dir: &Path, secrets: &ClusterSecrets) {
    let create =
        || File::options().write(true).create(true).truncate(true).mode(0o600).open(dir.join(FILE_NAME));
    // A directory that is wiped under a running node must stay empty.
    if let [only] = secrets.checks()[..]
        && stored(dir) != Some(only)
        && dir.join(METADATA_FILE).exists()
        && let Err(error) = create().and_then(|mut file| file.write_all(format!("{only}\n").as_bytes()))
    {
        tracing::debug!("cannot write the file {FILE_NAME}: {error}");
    }
}

/// If `secrets` has two lines, returns the fingerprint of the one that the node had before. This function
/// blocks.
pub(crate) fn old_secret(dir: &Path, secrets: &ClusterSecrets) -> Option<u16> {
    let [first, second] = secrets.checks()[..] else { return None };
    stored(dir).filter(|old| [first, second].contains(old))
}

fn stored(dir: &Path) -> Option<u16> {
    fs::read_to_string(dir.join(FILE_NAME)).ok()?.trim_end().parse().ok()
}

pub(crate) fn joined(node: &str, secrets: &ClusterSecrets) -> Option<Finding> {
    secrets.looks_joined().then(|| {
        let message = format!(
            "the cluster secret of node {node} looks like two secrets on one line. Together they are a third secret, with another CA and token"
        );
        let action = "put a line end after the first secret, which ends with `=`, and restart the node. If the cluster was set up with this line, change the secret instead";
        Finding::new(Severity::Warning, "secrets_joined", message, action)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nothing_is_written_into_a_wiped_directory() {
        let dir = tempfile::tempdir().unwrap();
        let secrets = ClusterSecrets::parse("0123456789abcdef0123456789abcdef").unwrap();
        remember(dir.path(), &secrets);
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);
        fs::write(dir.path().join(METADATA_FILE), "").unwrap();
        remember(dir.path(), &secrets);
        assert_eq!(stored(dir.path()), Some(secrets.check()));
    }
}
