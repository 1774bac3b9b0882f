//! Why the metadata of a data directory cannot be opened or changed.

use std::path::{Path, PathBuf};

use aspen_model::{ClusterId, NodeId, PublicKey};

use super::{FORMAT, PEERS_MAX_COUNT};
use crate::files::corruption::{FaultLocation, StorageFault, what_to_do};
use crate::files::db::OpenDatabaseError;
use crate::files::disk;
use crate::files::format::record::DecodeRecordError;

/// Why a data directory's metadata could not be opened or changed.
#[derive(Debug, thiserror::Error)]
pub enum MetadataError {
    /// The database file cannot be opened, read or written.
    #[error(transparent)]
    Database(#[from] OpenDatabaseError),
    /// A stored value cannot be verified or decoded.
    #[error(
        "{}: {source}{}", path.display(),
        if source.problem.is_corruption() { format!(". {}", what_to_do(disk::parent(path))) } else { String::new() }
    )]
    Record {
        path: PathBuf,
        /// What is wrong.
        source: DecodeRecordError,
    },
    /// A value that every data directory has is not there.
    #[error(
        "{} has no {key}: it is corrupt, or not an Aspen file. {}",
        path.display(), what_to_do(disk::parent(path))
    )]
    Missing {
        path: PathBuf,
        /// The value's key.
        key: &'static str,
    },
    /// Written by a newer Aspen.
    #[error(
        "the data directory of {} has format {found}, but this build reads only formats up to {FORMAT}. Start the node with the Aspen version that wrote it, or a newer one", path.display()
    )]
    NewerFormat {
        path: PathBuf,
        /// The directory's format.
        found: u32,
    },
    /// The directory is another node's.
    #[error(
        "the data directory belongs to node {stored}, but node_id is {given}. A node's ID never changes: set node_id to {stored}, or give node {given} an empty data directory"
    )]
    OtherNode {
        /// The ID that the directory has stored.
        stored: NodeId,
        /// The ID that the node was started with.
        given: NodeId,
    },
    /// The directory has no node ID yet, because its node has not finished joining a cluster.
    #[error(
        "the data directory belongs to a node that has not finished joining its cluster: start it with its join ticket (--join) or its initial_cluster, or use an empty data directory"
    )]
    Unnamed,
    /// The directory belongs to a node with another public key.
    #[error(
        "the data directory belongs to the key {stored}, but the node was started with the key {given}. A node's key never changes: restore the old secret key, or use the new key with an empty data directory and a new node ID"
    )]
    OtherKey {
        /// The public key that the directory has stored.
        stored: PublicKey,
        /// The public key that the node was started with.
        given: PublicKey,
    },
    /// The directory is part of another cluster.
    #[error(
        "this node belongs to cluster {stored} and cannot join cluster {given}. To move it, give it an empty data directory and a new node ID"
    )]
    OtherCluster {
        /// The cluster that the directory belongs to.
        stored: ClusterId,
        /// The cluster that the node was asked to join.
        given: ClusterId,
    },
    /// More peers were given than the metadata may store.
    #[error("cannot store {count} peers: the limit is {PEERS_MAX_COUNT}")]
    TooManyPeers {
        /// The number of peers that were given.
        count: usize,
    },
}

impl MetadataError {
    /// Converts this error into a `StorageFault` for the metadata file at `file`. The fault names the
    /// affected row if that is known.
    pub(crate) fn damage_in(self, file: &Path) -> StorageFault {
        match self {
            Self::Record { source, .. } => {
                let place = FaultLocation::row("metadata", source.what.as_bytes());
                StorageFault::of_record(file, place, &source.problem)
            }
            Self::Missing { key, .. } => {
                StorageFault::new(file, FaultLocation::row("metadata", key.as_bytes()), "it is missing")
            }
            Self::Database(error) => StorageFault::of_opening(file, FaultLocation::File, error),
            other => StorageFault::new(file, FaultLocation::File, other),
        }
    }
}
