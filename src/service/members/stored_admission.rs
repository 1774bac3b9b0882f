//! Switches a data directory to a node ID that the cluster has newly assigned. The file `admission` records
//! that ID until the switch is complete.
//!
//! # Invariants
//! Every step of the switch can be repeated after a crash. Once the old ID's files have been moved to
//! `set-aside/`, `admission` is renamed, so that a repeated run does not move the new ID's files there too.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use aspen_membership::entry::{Admission, Ticket};
use aspen_model::{ClusterId, NodeId, PublicKey};
use aspen_store::files::disk::{self, Disk, METADATA_FILE};
use aspen_store::metadata::roster::Roster;
use aspen_store::metadata::{Metadata, MetadataError};
use aspen_store::state::store::{SNAPSHOT_DIR, STATE_FILE};
use aspen_store::wal::{self, DiskLog, LOG_DIR, OpenLogError};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::markers;

// The names of the file that records a newly assigned node ID, before and after the old ID's files are moved
// away. They must stay stable.
const FILE: &str = "admission";
const MOVED_FILE: &str = "admission.moved";
/// The subdirectory to which a machine moves its old data when it gets a new node ID.
pub const SET_ASIDE_DIR: &str = "set-aside";
const COPY_PREFIX: &str = "before-node-";

/// The most old copies of the data that are kept in `set-aside`, one for each earlier node ID. Without a
/// limit, a machine that keeps failing would fill its disk.
const COPIES_KEPT_COUNT: usize = 2;

/// Why a newly assigned node ID could not be stored, or the data directory could not be switched to it.
#[derive(Debug, thiserror::Error)]
pub enum AdmissionError {
    /// An operation on a file or a directory failed.
    #[error("cannot use {}: {source}", path.display())]
    Io {
        /// The path of the file or directory.
        path: PathBuf,
        /// The disk's error.
        source: io::Error,
    },
    /// The new metadata could not be written.
    #[error(transparent)]
    Metadata(#[from] MetadataError),
    /// The new log could not be created.
    #[error(transparent)]
    Log(#[from] OpenLogError),
}

fn at(path: &Path) -> impl Fn(io::Error) -> AdmissionError {
    |source| AdmissionError::Io { path: path.to_owned(), source }
}

/// Durably writes the newly assigned node ID and its join ticket to the file `admission` in `dir`. `S` is the
/// type of the ticket's secret. This call blocks.
///
/// # Errors
/// If a disk operation fails.
pub fn store<S: Serialize>(
    disk: &dyn Disk,
    dir: &Path,
    admission: &Admission<S>,
) -> Result<(), AdmissionError> {
    let path = dir.join(FILE);
    let bytes = serde_json::to_vec(admission).expect("an admission is JSON");
    disk::replace_file(disk, &path, &bytes).map_err(at(&path))
}

fn read<S: DeserializeOwned>(disk: &dyn Disk, path: &Path) -> Result<Option<Admission<S>>, AdmissionError> {
    let unfit =
        |_| at(path)(io::Error::other("it is corrupt. Delete it, and the node asks its cluster again"));
    let bytes = disk::read_if_there(disk, path).map_err(at(path))?;
    bytes.map(|bytes| serde_json::from_slice(&bytes).map_err(unfit)).transpose()
}

/// Whether the data directory `dir` has an unfinished switch to a newly assigned node ID.
pub fn is_stored(disk: &dyn Disk, dir: &Path) -> bool {
    [FILE, MOVED_FILE].iter().any(|name| disk.exists(&dir.join(name)).unwrap_or(false))
}

/// Switches the data directory to the new node ID that `store` has recorded, if any. It moves the old ID's
/// files to `set-aside/`, and creates an empty log and new metadata. The caller must hold the directory's
/// lock. This call blocks.
///
/// `own_cluster` reads the cluster ID from the old metadata, which may be corrupt or belong to another node
/// key. `text` encodes the join ticket for the new metadata.
///
/// # Errors
///
/// If a disk operation fails, or a file that the switch reads is corrupt. The next call resumes at the step
/// that failed.
pub fn carry_out<S: DeserializeOwned>(
    disk: &Arc<dyn Disk>,
    dir: &Path,
    key: PublicKey,
    own_cluster: impl FnOnce() -> Option<ClusterId>,
    text: impl FnOnce(Ticket<S>) -> String,
) -> Result<(), AdmissionError> {
    let moved = dir.join(MOVED_FILE);
    if let Some(admission) = read::<S>(&**disk, &dir.join(FILE))? {
        if admission.has_data && own_cluster().is_some_and(|own| own != admission.ticket.cluster_id) {
            // Discard the newly assigned ID, because the data directory now belongs to another cluster than
            // the one that assigned it. This means that `aspen-node recover` has run on the directory since
            // then.
            return disk.remove(&dir.join(FILE)).map_err(at(dir));
        }
        if admission.has_data {
            set_aside(&**disk, dir, admission.node_id).map_err(at(dir))?;
        }
        disk.rename(&dir.join(FILE), &moved).and_then(|()| disk.sync_dir(dir)).map_err(at(dir))?;
    }
    let Some(Admission { node_id, incarnation, ticket, host, .. }) = read(&**disk, &moved)? else {
        return Ok(());
    };
    let metadata = Metadata::open_unnamed(&**disk, dir, key)?;
    // The empty log is created first, because a missing log counts as data loss once the directory belongs to
    // a cluster.
    if !wal::exists(&**disk, &dir.join(LOG_DIR)).map_err(at(dir))? {
        drop(DiskLog::open_on(disk.clone(), &dir.join(LOG_DIR), Arc::default())?);
    }
    let (cluster_id, members) = (ticket.cluster_id, ticket.members.clone());
    let keys = host.map(|host| (host, key)).into_iter().collect();
    let roster = Roster { keys, ticket: Some(text(ticket)), ..Roster::default() };
    metadata.assign((node_id, incarnation), cluster_id, &members, &roster)?;
    // Remove the marker files that flag this directory as diverged or as a copy. They were about the earlier
    // node ID's data.
    markers::remove(&**disk, dir).map_err(at(dir))?;
    disk.remove(&moved).and_then(|()| disk.sync_dir(dir)).map_err(at(dir))
}

fn set_aside(disk: &dyn Disk, dir: &Path, node_id: NodeId) -> io::Result<()> {
    let copies = dir.join(SET_ASIDE_DIR);
    let copy = copies.join(format!("{COPY_PREFIX}{node_id}"));
    disk.create_dir_all(&copy)?;
    disk.sync_dir(&copies)?;
    disk.sync_dir(dir)?;
    for name in names_in(disk, dir)? {
        if [METADATA_FILE, LOG_DIR, STATE_FILE, SNAPSHOT_DIR].contains(&&*name) || is_corrupt_state(&name) {
            disk.rename(&dir.join(&name), &copy.join(&name)).map_err(|error| {
                io::Error::new(
                    error.kind(),
                    format!(
                        "{name} was not moved to {}: {error}. If it is a mount point, unmount it",
                        copy.display()
                    ),
                )
            })?;
        }
    }
    disk.sync_dir(&copy)?;
    disk.sync_dir(dir)?;
    tracing::warn!("moved the files of this machine's earlier node to {}", copy.display());
    let mut older: Vec<NodeId> = names_in(disk, &copies)?
        .iter()
        .filter_map(|name| name.strip_prefix(COPY_PREFIX)?.parse().ok())
        .collect();
    older.retain(|id| *id != node_id);
    older.sort();
    for id in older.iter().rev().skip(COPIES_KEPT_COUNT - 1) {
        let path = copies.join(format!("{COPY_PREFIX}{id}"));
        match disk.remove_dir_all(&path) {
            Ok(()) => tracing::info!(
                "deleted {}, because {COPIES_KEPT_COUNT} newer copies are kept",
                path.display()
            ),
            Err(error) => tracing::warn!("cannot delete the old copy {}: {error}", path.display()),
        }
    }
    Ok(())
}

/// Whether `name` is the name under which a repair keeps a corrupt state file: the state file's name,
/// followed by `.damaged-` and a number.
fn is_corrupt_state(name: &str) -> bool {
    name.strip_prefix(&format!("{STATE_FILE}.damaged-")).is_some_and(|number| number.parse::<u32>().is_ok())
}

/// Counts the corrupt state files that repairs have kept in a data directory. It blocks.
pub fn corrupt_states_count(disk: &dyn Disk, dir: &Path) -> usize {
    names_in(disk, dir).unwrap_or_default().iter().filter(|name| is_corrupt_state(name)).count()
}

fn names_in(disk: &dyn Disk, dir: &Path) -> io::Result<Vec<String>> {
    Ok(disk
        .list(dir)?
        .iter()
        .filter_map(|path| Some(path.file_name()?.to_string_lossy().into_owned()))
        .collect())
}

#[cfg(test)]
mod tests {
    use aspen_membership::entry::Marker;
    use aspen_store::files::disk::SimulatedDisk;

    use super::*;

    const KEY: PublicKey = PublicKey([1; 32]);

    fn admit(disk: &dyn Disk, dir: &Path, cluster_id: ClusterId, id: u64) {
        let ticket = Ticket { cluster_id, members: Vec::new(), secret: "secret" };
        let admission =
            Admission { node_id: NodeId(id), incarnation: id, ticket, host: None, has_data: true };
        store(disk, dir, &admission).unwrap();
    }

    #[test]
    fn an_admission_is_completed_after_any_power_cut_and_the_last_two_copies_are_kept() {
        let (dir, cluster_id) = (Path::new("/data"), ClusterId::random());
        let run = |disk: &SimulatedDisk| {
            carry_out(&disk.mount(), dir, KEY, || Some(cluster_id), |it: Ticket<String>| it.secret)
        };
        let owner =
            |disk: &SimulatedDisk| Metadata::open_unnamed(&*disk.mount(), dir, KEY).unwrap().node_id();
        for operation in 1.. {
            let (disk, mut is_cut) = (SimulatedDisk::new(dir, operation), false);
            disk::replace_file(&*disk.mount(), &dir.join("state.redb.bak"), b"an operator's").unwrap();
            for id in 8..11 {
                disk::replace_file(&*disk.mount(), &dir.join(STATE_FILE), id.to_string().as_bytes()).unwrap();
                markers::write(&*disk.mount(), dir, Marker::Diverged, cluster_id).unwrap();
                admit(&*disk.mount(), dir, cluster_id, id);
                disk.cut_power_at(operation);
                run(&disk).ok();
                is_cut |= disk.restore_power().is_some();
                run(&disk).unwrap();
                assert_eq!(
                    (owner(&disk), markers::read(&*disk.mount(), dir).unwrap().len()),
                    (NodeId(id), 0)
                );
                let kept = dir.join(format!("set-aside/before-node-{id}/state.redb"));
                assert_eq!(disk.read_file(&kept).unwrap(), id.to_string().as_bytes());
            }
            assert!(
                disk.read_file(&dir.join(STATE_FILE)).is_err()
                    && disk.read_file(&dir.join("state.redb.bak")).is_ok()
            );
            if !is_cut {
                let copies = names_in(&*disk.mount(), &dir.join(SET_ASIDE_DIR)).unwrap();
                assert_eq!(copies, ["before-node-10", "before-node-9"]);
                admit(&*disk.mount(), dir, ClusterId::random(), 11);
                run(&disk).unwrap();
                assert_eq!(owner(&disk), NodeId(10), "it is another cluster's");
                return;
            }
        }
    }
}
