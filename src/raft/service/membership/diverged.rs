//! The file that says that a data directory holds committed writes which its cluster lacks.
//!
//! The fact is stored because a leader can detect the divergence only until it purges the conflicting entries
//! from its log.

use std::io;
use std::path::Path;

use aspen_model::ClusterId;
use aspen_store::disk::{self, Disk};

/// The marker file holds the cluster's ID, so it no longer applies after a recovery has created a new
/// cluster. The name must stay stable.
const FILE: &str = "diverged";

/// Stores the marker durably. It blocks.
///
/// # Errors
/// If a disk operation fails. The error names the path.
pub fn write(disk: &dyn Disk, dir: &Path, cluster_id: ClusterId) -> io::Result<()> {
    let path = dir.join(FILE);
    // An existing marker is synced again, because an older release or a killed process may have left it
    // unsynced.
    let written = match read(disk, dir) == Some(cluster_id) {
        true => disk.open(&path).and_then(|file| file.sync()).and_then(|()| disk.sync_dir(dir)),
        false => disk::replace_file(disk, &path, cluster_id.to_string().as_bytes()),
    };
    written.map_err(|error| io::Error::new(error.kind(), format!("cannot write {}: {error}", path.display())))
}

/// The cluster that the marker names, if there is one. It blocks.
pub fn read(disk: &dyn Disk, dir: &Path) -> Option<ClusterId> {
    String::from_utf8(disk::read_if_there(disk, &dir.join(FILE)).ok()??).ok()?.parse().ok()
}

/// Removes the marker durably, if there is one. It blocks.
///
/// # Errors
/// If a disk operation fails.
pub fn remove(disk: &dyn Disk, dir: &Path) -> io::Result<()> {
    disk::remove_if_there(disk, &dir.join(FILE))?;
    disk.sync_dir(dir)
}

#[cfg(test)]
mod tests {
    use aspen_store::disk::SimulatedDisk;

    use super::*;

    #[test]
    fn the_marker_and_its_removal_survive_a_power_cut() {
        let (dir, cluster_id) = (Path::new("/data"), ClusterId::random());
        let disk = SimulatedDisk::new(dir, 0);
        write(&*disk.mount(), dir, cluster_id).unwrap();
        assert_eq!(read(&*disk.after_power_cut().mount(), dir), Some(cluster_id));
        remove(&*disk.mount(), dir).unwrap();
        assert_eq!(read(&*disk.after_power_cut().mount(), dir), None);
    }
}
