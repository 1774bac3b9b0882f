//! The file that records a machine's new node ID until the data directory has it.
//!
//! # Invariants
//! Every step can be repeated after a crash. The file is renamed once the old files are set aside, so that no new file follows them.

use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::sync::Arc;

use aspen_model::{NodeId, PublicKey};
use aspen_store::disk::{Disk, METADATA_FILE, RealDisk};
use aspen_store::metadata::Metadata;
use aspen_store::metadata::roster::Roster;
use aspen_store::state::store::{SNAPSHOT_DIR, STATE_FILE};
use aspen_store::wal::{DiskLog, LOG_DIR};
use aspen_transport::ticket::join::{JOIN_TICKET_MEMBERS_MAX_COUNT, JoinTicket};
use serde::{Deserialize, Serialize};

use crate::data_dir::DataDirError;
use crate::error::NodeError;

// These names must stay stable.
const FILE: &str = "admission";
const MOVED_FILE: &str = "admission.moved";
pub(crate) const SET_ASIDE_DIR: &str = "set-aside";
const COPY_PREFIX: &str = "before-node-";

/// Copies that are kept. Without a limit, a machine that keeps failing would fill its disk.
const COPIES_KEPT_COUNT: usize = 2;

/// Why a node that has stored its admission starts again.
pub(crate) const ADMITTED: &str = "this machine has a new node ID";

/// What the cluster has assigned. It is stored as JSON, and must stay stable.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Admission {
    pub node_id: NodeId,
    pub incarnation: u64,
    /// The redeemed ticket, with all members that the answer named.
    pub ticket: JoinTicket,
    /// This machine's entry in `initial_cluster`.
    pub host: Option<String>,
    /// Whether the directory holds the files of an earlier ID.
    pub has_data: bool,
}

impl Admission {
    /// Stores it durably.
    pub async fn store(&self, dir: &Path) -> Result<(), DataDirError> {
        let (path, dir) = (dir.join(FILE), dir.to_owned());
        let bytes = serde_json::to_vec(self).expect("an admission is JSON");
        let write = move || {
            let new = dir.join(FILE).with_extension("new");
            // A stale file would keep its mode.
            if let Err(error) = fs::remove_file(&new)
                && error.kind() != io::ErrorKind::NotFound
            {
                return Err(io::Error::new(
                    error.kind(),
                    format!("cannot remove {}: {error}", new.display()),
                ));
            }
            let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&new)?;
            file.write_all(&bytes)?;
            file.sync_all()?;
            fs::rename(new, dir.join(FILE))?;
            RealDisk.sync_dir(&dir)
        };
        let written = tokio::task::spawn_blocking(write).await.expect("writing a file does not panic");
        written.map_err(|source| DataDirError::of(&path, source))
    }

    fn read(path: &Path) -> Result<Option<Self>, DataDirError> {
        let unfit = |_| io::Error::other("it is corrupt. Delete it, and the node asks its cluster again");
        match fs::read(path).and_then(|bytes| serde_json::from_slice(&bytes).map_err(unfit)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            read => read.map(Some).map_err(|source| DataDirError::of(path, source)),
        }
    }
}

/// Whether a data directory holds an admission that is not carried out yet.
pub(crate) fn is_stored(dir: &Path) -> bool {
    [FILE, MOVED_FILE].iter().any(|name| dir.join(name).exists())
}

/// Gives the locked data directory the ID of a stored admission, if there is one. It blocks.
pub(crate) fn carry_out(dir: &Path, key: PublicKey) -> Result<(), NodeError> {
    let failed = |source| DataDirError::of(dir, source);
    let moved = dir.join(MOVED_FILE);
    if let Some(admission) = Admission::read(&dir.join(FILE))? {
        let stored = Metadata::read_only(dir).ok().flatten().and_then(|stored| stored.cluster_id());
        if admission.has_data && stored.is_some_and(|own| own != admission.ticket.cluster_id) {
            // `aspen-node recover` has made a new cluster of these files since.
            return Ok(fs::remove_file(dir.join(FILE)).map_err(failed)?);
        }
        if admission.has_data {
            set_aside(dir, admission.node_id).map_err(failed)?;
        }
        fs::rename(dir.join(FILE), &moved).and_then(|()| RealDisk.sync_dir(dir)).map_err(failed)?;
    }
    let Some(Admission { node_id, incarnation, mut ticket, host, .. }) = Admission::read(&moved)? else {
        return Ok(());
    };
    let metadata = Metadata::open_unnamed(dir, key)?;
    // First, an empty log: once the directory belongs to a cluster, one that is missing was lost.
    if !aspen_store::wal::is_there(&RealDisk, &dir.join(LOG_DIR)).map_err(failed)? {
        drop(DiskLog::open_on(Arc::new(RealDisk), &dir.join(LOG_DIR), Arc::default())?);
    }
    let members = ticket.members.clone();
    ticket.members.truncate(JOIN_TICKET_MEMBERS_MAX_COUNT);
    let keys = host.map(|host| (host, key)).into_iter().collect();
    let roster = Roster { keys, ticket: Some(ticket.to_string()), ..Roster::default() };
    metadata.assign((node_id, incarnation), ticket.cluster_id, &members, &roster)?;
    Ok(fs::remove_file(moved).and_then(|()| RealDisk.sync_dir(dir)).map_err(failed)?)
}

fn set_aside(dir: &Path, node_id: NodeId) -> io::Result<()> {
    let copies = dir.join(SET_ASIDE_DIR);
    let copy = copies.join(format!("{COPY_PREFIX}{node_id}"));
    fs::create_dir_all(&copy)?;
    RealDisk.sync_dir(&copies)?;
    RealDisk.sync_dir(dir)?;
    for name in names_in(dir)? {
        if [METADATA_FILE, LOG_DIR, STATE_FILE, SNAPSHOT_DIR].contains(&&*name) || is_corrupt_state(&name) {
            fs::rename(dir.join(&name), copy.join(&name)).map_err(|error| {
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
    RealDisk.sync_dir(&copy)?;
    RealDisk.sync_dir(dir)?;
    tracing::warn!("moved the files of this machine's earlier node to {}", copy.display());
    let mut older: Vec<NodeId> =
        names_in(&copies)?.iter().filter_map(|name| name.strip_prefix(COPY_PREFIX)?.parse().ok()).collect();
    older.retain(|id| *id != node_id);
    older.sort();
    for id in older.iter().rev().skip(COPIES_KEPT_COUNT - 1) {
        let path = copies.join(format!("{COPY_PREFIX}{id}"));
        match fs::remove_dir_all(&path) {
            Ok(()) => tracing::info!(
                "deleted {}, because {COPIES_KEPT_COUNT} newer copies are kept",
                path.display()
            ),
            Err(error) => tracing::warn!("cannot delete the old copy {}: {error}", path.display()),
        }
    }
    Ok(())
}

/// Whether a file is one that a repair has kept.
pub(super) fn is_corrupt_state(name: &str) -> bool {
    name.strip_prefix(&format!("{STATE_FILE}.damaged-")).is_some_and(|number| number.parse::<u32>().is_ok())
}

/// The names in a directory.
pub(super) fn names_in(dir: &Path) -> io::Result<Vec<String>> {
    fs::read_dir(dir)?.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned())).collect()
}

#[cfg(test)]
mod tests {
    use aspen_model::{ClusterId, NodeInfo, Peer};
    use aspen_transport::ticket::join::JoinSecret;

    use super::*;

    const KEY: PublicKey = PublicKey([1; 32]);

    async fn admit(dir: &Path, cluster_id: ClusterId, id: u64) {
        let members = vec![Peer { node_id: NodeId(1), info: NodeInfo::default() }];
        let ticket = JoinTicket { cluster_id, members, secret: JoinSecret::random() };
        let admission =
            Admission { node_id: NodeId(id), incarnation: id, ticket, host: None, has_data: true };
        admission.store(dir).await.unwrap();
    }

    #[tokio::test]
    async fn an_interrupted_admission_is_completed_and_the_last_two_copies_are_kept() {
        let (dir, cluster_id) = (tempfile::tempdir().unwrap(), ClusterId::random());
        let dir = dir.path();
        fs::write(dir.join("state.redb.bak"), "an operator's").unwrap();
        for (steps_done, id) in (8..12).enumerate() {
            fs::write(dir.join(STATE_FILE), format!("before {id}")).unwrap();
            admit(dir, cluster_id, id).await;
            let steps: [&dyn Fn(); 3] = [
                &|| set_aside(dir, NodeId(id)).unwrap(),
                &|| fs::rename(dir.join(FILE), dir.join(MOVED_FILE)).unwrap(),
                &|| drop(Metadata::open_unnamed(dir, KEY).unwrap()),
            ];
            steps[..steps_done].iter().for_each(|step| step());
            carry_out(dir, KEY).unwrap();
            let stored = Metadata::read_only(dir).unwrap().unwrap();
            assert_eq!((stored.node_id(), stored.incarnation()), (NodeId(id), id));
            let kept = dir.join(format!("set-aside/before-node-{id}/state.redb"));
            assert_eq!(fs::read_to_string(kept).unwrap(), format!("before {id}"));
            assert!(!dir.join(STATE_FILE).exists() && dir.join("state.redb.bak").exists());
        }
        let mut copies = names_in(&dir.join(SET_ASIDE_DIR)).unwrap();
        copies.sort();
        assert_eq!(copies, ["before-node-10", "before-node-11"]);

        admit(dir, ClusterId::random(), 12).await;
        carry_out(dir, KEY).unwrap();
        assert_eq!(
            Metadata::read_only(dir).unwrap().unwrap().node_id(),
            NodeId(11),
            "it is another cluster's"
        );
    }
}
