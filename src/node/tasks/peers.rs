//! Background tasks that keep this node's list of peers up to date when the membership changes. They also
//! store that list and this node's ticket in the data directory.

use std::path::PathBuf;
use std::time::Duration;

use aspen_membership::members::Members;
use aspen_store::metadata::Metadata;
use aspen_transport::Dialer;
use aspen_transport::ticket::node::NodeTicket;
use futures::StreamExt;

use crate::data_dir;
use crate::data_dir::DataDirError;
use crate::startup::raft::StartedRaft;

/// The pause before retrying to write the endpoint file, which holds this node's ticket, if the disk was
/// full.
const ENDPOINT_FILE_RETRY_MS: u64 = 1_000;

/// Watches the Raft membership in an endless loop. On each change, allows the current members to connect, and
/// disconnects nodes that are no longer members.
pub(super) async fn follow_membership(started: StartedRaft) -> Result<(), anyhow::Error> {
    let StartedRaft { raft, consensus, dialer, .. } = &started;
    let mut last = None;
    // The log index of the latest membership, while this task waits for the state machine to apply it. Once
    // it is applied, the dialer disconnects the members that were removed.
    let mut awaited = None;
    loop {
        let changed = consensus.await_roles(raft, |roles| {
            (last.as_ref() != Some(&roles.membership_config)).then(|| roles.membership_config.clone())
        });
        tokio::select! {
            membership = changed => {
                dialer.cut_off(&dialer.book().set_members(Members::of(&membership)));
                awaited = membership.log_id().map(|log_id| log_id.index);
                last = Some(membership);
            }
            learned = dialer.learn_of_former_members(awaited.unwrap_or_default()), if awaited.is_some() => {
                learned?;
                awaited = None;
            }
        }
    }
}

/// Saves the known peers and past members to the node's metadata whenever they change, so that the next start
/// knows them.
pub(super) async fn save_peers(dialer: Dialer, metadata: Metadata) -> Result<(), anyhow::Error> {
    let mut changes = dialer.book().changes();
    let mut saved = (metadata.peers(), metadata.once_members());
    loop {
        let known = (dialer.book().to_keep(), dialer.book().once_members());
        if known != saved {
            let metadata = metadata.clone();
            let (peers, once_members) = known.clone();
            tokio::task::spawn_blocking(move || metadata.save_peers(&peers, &once_members)).await??;
            saved = known;
        }
        changes.changed().await?;
    }
}

/// Keeps the endpoint file in the data directory up to date. The file holds this node's ticket, which tells
/// others how to reach it.
pub(super) async fn write_endpoint_file(dialer: Dialer, dir: PathBuf) -> Result<(), anyhow::Error> {
    let mut moves = dialer.endpoint.own_moves();
    loop {
        let dir = dir.clone();
        let ticket = NodeTicket(dialer.endpoint.own_peer()).to_string();
        let write = move || data_dir::write_endpoint_file(&dir, &ticket);
        match tokio::task::spawn_blocking(write).await? {
            // If the disk is full, retry later instead of failing. The node itself does not need this file.
            Err(DataDirError::Full { .. }) => {
                tokio::time::sleep(Duration::from_millis(ENDPOINT_FILE_RETRY_MS)).await;
            }
            written => {
                written?;
                moves.next().await;
            }
        }
    }
}
