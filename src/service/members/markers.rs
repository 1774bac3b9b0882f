//! Marker files that stop a node from getting a new node ID for its data directory. A directory is marked if
//! it has diverged (it holds committed writes that its cluster lacks), or is a copy of another node's
//! directory.
//!
//! The files are needed because neither condition stays detectable. A leader can detect divergence only until
//! it purges its log, and can detect a copy only while the original node runs.
//!
//! Each file holds the cluster ID. So a marker no longer applies after `aspen-node recover` has created a new
//! cluster, which has another ID.

use std::io;
use std::path::Path;

use aspen_membership::entry::{Marker, Markers};
use aspen_model::ClusterId;
use aspen_store::files::disk::{self, Disk};

/// The name of a marker's file, which must stay stable.
fn file_of(marker: Marker) -> &'static str {
    match marker {
        Marker::Diverged => "diverged",
        Marker::Copy => "refused-copy",
    }
}

/// Durably writes the file that marks a data directory as diverged or as a copy. It blocks.
///
/// # Errors
/// Those of the disk, with the path.
pub fn write(disk: &dyn Disk, dir: &Path, marker: Marker, cluster_id: ClusterId) -> io::Result<()> {
    let path = dir.join(file_of(marker));
    // If the marker exists already, sync it anyway. It may have been written by a release that did not sync
    // it, or by a process that was killed before the sync.
    let written = match cluster_in(disk, &path).is_ok_and(|found| found == Some(cluster_id)) {
        true => disk.open(&path).and_then(|file| file.sync()).and_then(|()| disk.sync_dir(dir)),
        false => disk::replace_file(disk, &path, cluster_id.to_string().as_bytes()),
    };
    written.map_err(|error| io::Error::new(error.kind(), format!("cannot write {}: {error}", path.display())))
}

/// Reads the files that mark a data directory as diverged or as a copy, each with its cluster ID. It blocks.
///
/// # Errors
///
/// If a marker file is unreadable or corrupt. The error message names that file.
pub fn read(disk: &dyn Disk, dir: &Path) -> Result<Markers, String> {
    let mut markers = Markers::new();
    for marker in [Marker::Diverged, Marker::Copy] {
        let path = dir.join(file_of(marker));
        let found =
            cluster_in(disk, &path).map_err(|error| format!("it cannot read {}: {error}", path.display()))?;
        markers.extend(found.map(|cluster_id| (marker, cluster_id)));
    }
    Ok(markers)
}

fn cluster_in(disk: &dyn Disk, path: &Path) -> io::Result<Option<ClusterId>> {
    let Some(bytes) = disk::read_if_there(disk, path)? else { return Ok(None) };
    let parsed = String::from_utf8_lossy(&bytes).parse::<ClusterId>();
    parsed.map(Some).map_err(|_| io::ErrorKind::InvalidData.into())
}

/// Durably removes the files that mark a data directory as diverged or as a copy. It blocks.
///
/// # Errors
/// Those of the disk.
pub fn remove(disk: &dyn Disk, dir: &Path) -> io::Result<()> {
    for marker in [Marker::Diverged, Marker::Copy] {
        if disk.exists(&dir.join(file_of(marker)))? {
            disk.remove(&dir.join(file_of(marker))).and_then(|()| disk.sync_dir(dir))?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use aspen_store::files::disk::SimulatedDisk;

    use super::*;

    #[test]
    fn a_corrupt_marker_is_an_error() {
        let dir = Path::new("/data");
        let disk = SimulatedDisk::new(dir, 0);
        disk::replace_file(&*disk.mount(), &dir.join("refused-copy"), b"garbage").unwrap();
        assert!(read(&*disk.mount(), dir).unwrap_err().contains("refused-copy"));
    }

    #[test]
    fn a_marker_and_its_removal_survive_a_power_cut() {
        let (dir, cluster_id) = (Path::new("/data"), ClusterId::random());
        let disk = SimulatedDisk::new(dir, 0);
        for marker in [Marker::Diverged, Marker::Copy] {
            write(&*disk.mount(), dir, marker, cluster_id).unwrap();
            assert_eq!(read(&*disk.after_power_cut().mount(), dir).unwrap(), [(marker, cluster_id)].into());
            remove(&*disk.mount(), dir).unwrap();
            assert!(read(&*disk.after_power_cut().mount(), dir).unwrap().is_empty());
        }
    }
}
