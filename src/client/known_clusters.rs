//! Remembers across processes which cluster answers at an address, as ssh remembers hosts.
//!
//! A directory holds one file for each address. It is named for the address and contains the cluster's id:
//!
//! ```text
//! ~/.local/state/aspen/clusters/127.0.0.1:4600    7ab6271e-ca92-46c2-865a-39464a5ce2dd
//! ```
//!
//! Processes that run at the same time thus never overwrite each other's addresses. A file that is missing,
//! unreadable or malformed means that no cluster is known at its address.

use std::env;
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use aspen_model::ClusterId;
use uuid::Uuid;

use super::{Address, home, system};

/// The saved record of which cluster last answered at each address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KnownClusters {
    dir: PathBuf,
}

impl KnownClusters {
    /// Stores the cluster IDs in this directory, which is created when the first ID is saved.
    pub fn in_dir(dir: impl Into<PathBuf>) -> Self {
        Self { dir: dir.into() }
    }

    /// Stores the cluster IDs where the command line does: in `aspen/clusters` under `$XDG_STATE_HOME` or
    /// `~/.local/state`. Returns `None` if the environment names neither directory.
    pub fn of_user() -> Option<Self> {
        Some(Self::in_dir(state_home()?.join("clusters")))
    }

    /// Returns the saved ID of the cluster that last answered at `address`, if there is one.
    pub fn at(&self, address: &Address) -> Option<ClusterId> {
        fs::read_to_string(self.file_of(address)).ok()?.trim().parse().ok()
    }

    /// Saves the cluster ID for this address, and replaces any earlier one.
    ///
    /// # Errors
    /// The errors of writing the file.
    pub fn note(&self, address: &Address, cluster_id: ClusterId) -> io::Result<()> {
        if self.at(address) == Some(cluster_id) {
            return Ok(());
        }
        home::create_private_dir(&self.dir)?;
        let unfinished = self.dir.join(format!(".{}", Uuid::new_v4()));
        let replaced = write_synced(&unfinished, cluster_id)
            .and_then(|()| fs::rename(&unfinished, self.file_of(address)));
        if replaced.is_err() {
            fs::remove_file(&unfinished).ok();
        }
        replaced
    }

    fn file_of(&self, address: &Address) -> PathBuf {
        let name = match address.authority().strip_prefix("localhost:") {
            Some(port) => format!("127.0.0.1:{port}"),
            None => address.authority().to_owned(),
        };
        self.dir.join(name.replace(':', system::COLON_IN_FILE_NAME))
    }
}

/// Writes the cluster ID to a file, and syncs it. Without the sync, a power cut could leave the address's
/// file empty.
fn write_synced(path: &Path, cluster_id: ClusterId) -> io::Result<()> {
    let mut file = File::create_new(path)?;
    writeln!(file, "{cluster_id}")?;
    file.sync_all()
}

/// Returns the directory in which `aspen` keeps per-user state: `$XDG_STATE_HOME/aspen`, or else
/// `$HOME/.local/state/aspen`. Returns `None` if neither variable holds an absolute path. On Windows,
/// `USERPROFILE` takes the place of `HOME`.
pub fn state_home() -> Option<PathBuf> {
    let (named, home) = (env::var_os("XDG_STATE_HOME"), env::var_os(system::HOME_VARIABLE));
    Some(home::xdg_dir(named, home, ".local/state")?.join("aspen"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn address() -> Address {
        "[::1]:4600".parse().unwrap()
    }

    #[test]
    fn a_cluster_is_known_by_its_address_until_another_is_noted() {
        let dir = tempfile::tempdir().unwrap();
        let known = KnownClusters::in_dir(dir.path().join("aspen/clusters"));
        assert_eq!(known.at(&address()), None);
        for cluster_id in [ClusterId::random(), ClusterId::random()] {
            known.note(&address(), cluster_id).unwrap();
            assert_eq!(known.at(&address()), Some(cluster_id));
        }
        assert_eq!(known.at(&"127.0.0.1:4600".parse().unwrap()), None);
        let files = fs::read_dir(&known.dir).unwrap().map(|file| file.unwrap().file_name());
        assert_eq!(files.collect::<Vec<_>>(), ["[::1]:4600"], "nothing unfinished is left behind");
    }

    #[test]
    fn localhost_is_the_loopback_address() {
        let dir = tempfile::tempdir().unwrap();
        let (known, cluster_id) = (KnownClusters::in_dir(dir.path()), ClusterId::random());
        known.note(&"127.0.0.1:4600".parse().unwrap(), cluster_id).unwrap();
        assert_eq!(known.at(&"localhost:4600".parse().unwrap()), Some(cluster_id));
    }

    #[test]
    fn a_malformed_file_and_a_directory_that_cannot_be_made_are_no_obstacle() {
        let dir = tempfile::tempdir().unwrap();
        let known = KnownClusters::in_dir(dir.path());
        fs::write(known.file_of(&address()), "").unwrap();
        assert_eq!(known.at(&address()), None);
        known.note(&address(), ClusterId::random()).unwrap();
        assert!(known.at(&address()).is_some());

        let below_a_file = KnownClusters::in_dir(known.file_of(&address()).join("clusters"));
        assert!(below_a_file.note(&address(), ClusterId::random()).is_err());
        assert_eq!(below_a_file.at(&address()), None);
    }
}
