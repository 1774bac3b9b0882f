//! Why a node did not start, or exited.

mod recurrence;

use std::io::ErrorKind;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use aspen_access::unix_socket::SocketError;
use aspen_client::token::HttpTokenError;
use aspen_membership::entry::Failure;
use aspen_membership::known::DeclareError;
use aspen_model::{ClusterError, NodeId};
use aspen_raft::consensus::start::RaftStartError;
use aspen_service::members::stored_admission::AdmissionError;
use aspen_store::StorageError;
use aspen_store::files::corruption::what_to_do;
use aspen_store::files::disk;
use aspen_store::metadata::MetadataError;
use aspen_store::mvcc::error::StateError;
use aspen_store::offline::migration::MigrationError;
use aspen_store::suggest::offline_command;
use aspen_store::wal::OpenLogError;
use aspen_transport::BindError;
use aspen_transport::network::cause::bind_advice;
use aspen_transport::ticket::join::ParseJoinTicketError;
use aspen_transport::ticket::node::ParseTicketError;

use super::data_dir::DataDirError;
use super::identity::IdentityError;
use super::medium::MediumError;

/// Why a node did not start, or exited.
#[derive(Debug, thiserror::Error)]
pub enum NodeError {
    /// A certificate or its key cannot be used.
    #[error("{0}. Check tls_cert, tls_key and client_ca")]
    Tls(#[from] aspen_client::tls::TlsFileError),
    /// The data directory cannot be used.
    #[error(transparent)]
    DataDir(#[from] DataDirError),
    /// The `storage` setting (disk or memory) conflicts with how this node stored its data in earlier runs.
    #[error(transparent)]
    Medium(#[from] MediumError),
    /// The data of an earlier release cannot be migrated.
    #[error(transparent)]
    Migration(#[from] MigrationError),
    /// The node's secret key cannot be read or created.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// The file in `secret_key_file` cannot be used.
    #[error("secret_key_file cannot be used: {0}")]
    SecretKeyFile(#[source] IdentityError),
    /// The file named by `join_ticket_file` does not contain a valid join ticket.
    #[error("the join ticket in join_ticket_file {} cannot be used: {source}", path.display())]
    JoinTicketText {
        path: PathBuf,
        /// What is wrong with its text.
        source: ParseJoinTicketError,
    },
    /// The join ticket is invalid.
    #[error("the join ticket cannot be used: {0}")]
    JoinTicket(#[from] ParseJoinTicketError),
    /// The node could not join or bootstrap its cluster.
    #[error(transparent)]
    Entry(Failure),
    /// iroh closed the endpoint for connections between nodes while this node was waiting for its cluster.
    #[error(
        "the peer port closed while the node waited for its cluster. Check that the machine still has the address in iroh_addr"
    )]
    PortClosed,
    /// The metadata in the data directory cannot be used.
    #[error(transparent)]
    Metadata(#[from] MetadataError),
    /// A peer's ticket in the configuration is invalid.
    #[error("invalid peer in the configuration: {0}")]
    Ticket(#[from] ParseTicketError),
    /// An entry of `peers` conflicts with the address book, which holds the IDs and keys of the nodes that
    /// this node already knows.
    #[error("invalid peer in the configuration: {0}")]
    Declare(#[from] DeclareError),
    /// A new node has no `node_id`, and cannot take its ID from `peers`, because no entry there has its key.
    #[error(
        "this node has no ID, and its key {key} is not in `peers`: add the key there, or set node_id to a free ID"
    )]
    KeyNotListed {
        /// This node's key.
        key: aspen_model::PublicKey,
    },
    /// The HTTP token is invalid.
    #[error("invalid HTTP token in http_token_file {}: {source}", path.display())]
    Token {
        /// The file that holds the token.
        path: PathBuf,
        /// Why the token is invalid.
        source: HttpTokenError,
    },
    /// The node cannot listen on one of its TCP addresses.
    #[error("cannot listen on the {purpose} address {addr}: {source}; {}", bind_advice(addr, source.kind(), flag))]
    Listen {
        /// What the address serves: `HTTP`, `metrics` or `relay`.
        purpose: &'static str,
        /// The flag that sets the address.
        flag: &'static str,
        addr: SocketAddr,
        /// The error of the system.
        source: std::io::Error,
    },
    /// The node cannot listen on the Unix socket for clients.
    #[error("cannot listen on the Unix socket {}: {source}", path.display())]
    UnixSocket {
        /// The socket's path.
        path: PathBuf,
        source: SocketError,
    },
    /// The node cannot listen on the socket for the commands that its host lends out.
    #[error(
        "cannot listen for the operator's commands on {}: {}. Remove any file of that name, and keep data_dir on a file system that has sockets and file modes",
        path.display(), source.cause()
    )]
    CommandSocket { path: PathBuf, source: SocketError },
    /// The node cannot bind `iroh_addr`, its UDP address for connections between nodes.
    #[error(transparent)]
    Bind(#[from] BindError),
    /// An embedded node would open its peer port on loopback, although it knows a node on another machine.
    #[error(
        "{} belongs to a cluster with other machines, which cannot reach the default peer port on loopback. Set iroh_addr to the address that this member had before, such as 0.0.0.0:4601",
        dir.display()
    )]
    PeerAddrUnset {
        /// The data directory.
        dir: PathBuf,
    },
    /// `initial_cluster` is set, but the data directory already has a node ID, and belongs to no cluster. An
    /// earlier start without `initial_cluster` stored that ID.
    #[error("the data directory {} has a node ID from a start without initial_cluster, but belongs to no cluster and holds no data. Empty it, and start the node again", dir.display())]
    UnusedId {
        /// The data directory.
        dir: PathBuf,
    },
    /// The data directory has a log or a state, but no metadata file to say which node and cluster they
    /// belong to.
    #[error(
        "{} is missing, although this directory holds {holds}, so it is unknown which node the data belongs to. {}",
        path.display(), what_to_do(disk::parent(path))
    )]
    MetadataMissing {
        path: PathBuf,
        /// What the directory still holds: the log or the state.
        holds: &'static str,
    },
    /// A run of `aspen-node recover` was interrupted, and must be completed before the node can start.
    #[error(
        "a recovery of this node was interrupted, so it cannot start. Run `{} --yes` to complete the recovery",
        offline_command("recover", dir)
    )]
    RecoveryUnfinished {
        /// The data directory.
        dir: PathBuf,
    },
    /// The node belongs to a cluster, but its Raft log is missing. The log also held the node's votes, so the
    /// node must not vote again.
    #[error(
        "{path} is missing, although this directory belongs to a cluster. Without its log and votes the node must not vote again. Run `aspen member remove {node_id}` and `aspen ticket new` on another member, move the directory aside, and start the node with `--join TICKET` and without node_id"
    )]
    LogMissing {
        /// The path of the missing log.
        path: PathBuf,
        /// This node's ID.
        node_id: NodeId,
    },
    /// The log cannot be opened.
    #[error(transparent)]
    Log(#[from] OpenLogError),
    /// The storage cannot be opened, read or written.
    #[error(transparent)]
    Storage(StorageError),
    /// The state is corrupt. A repair may be able to rebuild it from the snapshot and the log.
    #[error("{source}. `{}` shows what is corrupt", offline_command("verify", dir))]
    StateCorrupt {
        /// The data directory.
        dir: PathBuf,
        /// What is wrong.
        source: StorageError,
    },
    /// The state database in the data directory belongs to another cluster.
    #[error(
        "the state in {} belongs to another cluster. Put this node's own state.redb back, or run `{}` to rebuild it from the log",
        dir.display(), offline_command("repair", dir)
    )]
    ForeignState {
        /// The data directory.
        dir: PathBuf,
    },
    /// The state database is too far behind the Raft log to catch up: entries that it has not applied are
    /// already purged from the log.
    #[error(
        "the state in {} {}, but the log is purged up to entry {purged}: state.redb was lost or replaced. Run `{}`, which rebuilds it if a snapshot covers the purged entries",
        dir.display(), applied.map_or("is empty".to_owned(), |applied| format!("ends at entry {applied}")),
        offline_command("repair", dir)
    )]
    StateBehindLog {
        /// The data directory.
        dir: PathBuf,
        /// The index of the last entry that the state has applied, if any.
        applied: Option<u64>,
        /// The index of the last entry that was purged from the log.
        purged: u64,
    },
    /// The stored state is at a cluster version that this build does not support.
    #[error("{0}")]
    NotSupported(StateError),
    /// Raft cannot start.
    #[error(transparent)]
    Raft(#[from] RaftStartError),
    /// Raft could not read the stored log, vote or state.
    #[error("{source}. {}", what_to_do(dir))]
    RaftStorage {
        /// The data directory.
        dir: PathBuf,
        /// Raft's error.
        source: RaftStartError,
    },
    /// The actors that supervise the node's background tasks cannot be started.
    #[error("cannot start the node's background tasks: {0}")]
    Spawn(#[from] ractor::SpawnErr),
    /// A single-node cluster could not be bootstrapped.
    #[error("cannot bootstrap a single-node cluster: {0}")]
    Bootstrap(ClusterError),
    /// The data directory holds the data of a backend other than the configured one.
    #[error(
        "{} holds {holds} of the backend {backend}, whose data the configured backend cannot read: give this node its own directory, or start it with that backend",
        dir.display()
    )]
    OtherBackend {
        /// The data directory.
        dir: PathBuf,
        /// The file or directory that was found.
        holds: &'static str,
        /// The backend that the found data belongs to.
        backend: &'static str,
    },
    /// The backend `hiqlite` cannot use its settings or its directory.
    #[error("{0}")]
    Hiqlite(String),
    /// A setting, or a secret file that it names, cannot be used.
    #[error(transparent)]
    Config(#[from] crate::config::ConfigError),
    /// The node was asked to stop before its startup had finished.
    #[error("the node was stopped while it waited for its cluster")]
    Stopped,
    /// The node found corruption while it ran.
    #[error("{0}")]
    Corrupt(String),
    /// The host must start the node again. The text gives the reason.
    #[error("{0}, so it must start again")]
    Restart(&'static str),
    /// The node failed in a way that corrupt data could explain. The host must start the node again, which
    /// then checks the data directory for corruption. The failure's text reaches the next start as
    /// [`crate::HostContext::failure`].
    #[error("{0}")]
    Examine(Box<Self>),
    /// The start after a [`Self::Examine`] has failed too. If the node cannot heal, this holds a
    /// [`Self::TaskFailed`] with the text of the first failure.
    #[error("{0}")]
    Examined(Box<Self>),
    /// A supervised task failed while the node ran.
    #[error("{0}")]
    TaskFailed(String),
}

impl From<AdmissionError> for NodeError {
    fn from(error: AdmissionError) -> Self {
        match error {
            AdmissionError::Io { path, source } => DataDirError::of(&path, source).into(),
            AdmissionError::Metadata(error) => error.into(),
            AdmissionError::Log(error) => error.into(),
        }
    }
}

impl NodeError {
    /// Whether the node must not be restarted automatically. For example, if the data directory is gone, a
    /// restart would create an empty one, and might bootstrap an empty cluster.
    pub fn needs_operator(&self) -> bool {
        match self {
            Self::DataDir(DataDirError::Gone { .. }) => true,
            Self::Medium(error) => error.is_refusal(),
            _ => false,
        }
    }

    /// Whether someone else has the node's data directory, or one of its addresses.
    pub fn is_in_use(&self) -> bool {
        match self {
            Self::DataDir(DataDirError::InUse { .. }) | Self::Log(OpenLogError::InUse { .. }) => true,
            Self::UnixSocket { source, .. } | Self::CommandSocket { source, .. } => {
                matches!(source, SocketError::InUse)
            }
            Self::Bind(BindError::Socket { kind, .. }) => *kind == ErrorKind::AddrInUse,
            Self::Listen { source, .. } => source.kind() == ErrorKind::AddrInUse,
            _ => false,
        }
    }

    /// Whether a setting, or a file that it names, has turned out to be unusable only at the start.
    pub fn is_in_settings(&self) -> bool {
        matches!(
            self,
            Self::Config(_)
                | Self::DataDir(DataDirError::NotADirectory { .. } | DataDirError::Foreign { .. })
                | Self::Declare(_)
                | Self::JoinTicket(_)
                | Self::JoinTicketText { .. }
                | Self::KeyNotListed { .. }
                | Self::Metadata(MetadataError::OtherNode { .. } | MetadataError::OtherKey { .. })
                | Self::PeerAddrUnset { .. }
                | Self::Raft(RaftStartError::Config(_))
                | Self::SecretKeyFile(_)
                | Self::Ticket(_)
                | Self::Tls(_)
                | Self::Token { .. }
        )
    }

    pub(super) fn entry(dir: &Path, failure: Failure) -> Self {
        match failure {
            Failure::UnusedId => Self::UnusedId { dir: dir.to_owned() },
            failure => Self::Entry(failure),
        }
    }

    /// Whether corrupt or missing files in `dir` may have caused this error. If so, the node should try to
    /// heal: to repair its data or rejoin the cluster automatically. Returns false if the data belongs to
    /// another cluster or comes from release 0.1.0, because such data is never healed.
    pub(super) fn may_be_corruption(&self, dir: &Path) -> bool {
        match self {
            Self::Metadata(error) => {
                matches!(
                    error,
                    MetadataError::Database(_) | MetadataError::Record { .. } | MetadataError::Missing { .. }
                )
            }
            Self::Log(OpenLogError::Disk(found)) => found.is_corruption(),
            // A migration error can also mean corrupt metadata, because the migration reads the metadata
            // first. But if `raft.redb` exists, the data is from release 0.1.0, which is never healed.
            Self::Migration(MigrationError::Stopped) => false,
            Self::Migration(_) => !dir.join("raft.redb").exists(),
            Self::MetadataMissing { .. }
            | Self::LogMissing { .. }
            | Self::Storage(_)
            | Self::StateCorrupt { .. }
            | Self::StateBehindLog { .. }
            | Self::RaftStorage { .. }
            | Self::Corrupt(_) => true,
            _ => false,
        }
    }

    pub(super) fn state(dir: &Path, source: StorageError) -> Self {
        match source.is_corruption() {
            true => Self::StateCorrupt { dir: dir.to_owned(), source },
            false => Self::Storage(source),
        }
    }
}
