//! The errors of commands, and their messages.

mod body;
pub(crate) mod connect;
pub(crate) mod context;
pub(crate) mod danger;
pub(crate) mod edit;
mod exit;
mod explain;
pub(crate) mod import;
pub(crate) mod lock;
pub(crate) mod password;
pub(crate) mod rotate;
pub(crate) mod undo;

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use aspen_backup::error::storage::StorageError;
use aspen_backup::undo::Revisions;
use aspen_bench::OperationError;
use aspen_client::parse_error::ParseError;
use aspen_client::token::HttpTokenError;
use aspen_client::{Address, BuildError, ClientError};
use aspen_model::json::FormError;
use aspen_model::{ClusterId, KvError, NodeId, key_count};
use bytesize::ByteSize;

use self::connect::ConnectError;
use self::context::ContextCommandError;
use self::danger::Danger;
use self::edit::EditError;
pub use self::exit::Exit;
use self::password::PasswordError;
use self::rotate::RotateError;
use crate::local_node::error::LocalNodeError;

/// Why a command failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum CliError {
    #[error(transparent)]
    Client(#[from] ClientError),
    #[error(transparent)]
    Build(#[from] BuildError),
    #[error(transparent)]
    Token(#[from] HttpTokenError),
    #[error("the token file {} holds a ticket, which is not a token", path.display())]
    TicketAsToken { path: PathBuf, source: Box<CliError> },
    #[error(transparent)]
    LocalNode(#[from] LocalNodeError),
    /// The command has failed with `source`, probably because it had to do without a file of the local node.
    #[error("{problem}. Without that file: {source}")]
    WithoutLocalFile { problem: LocalNodeError, source: Box<CliError> },
    /// The command has failed with `source`. `origin` names the settings that can be the cause, and `action`
    /// replaces advice that does not fit them.
    #[error("{source} ({origin})")]
    WithOrigin { origin: String, action: Option<&'static str>, source: Box<CliError> },
    #[error(transparent)]
    Connect(#[from] ConnectError),
    #[error(transparent)]
    Context(#[from] ContextCommandError),
    #[error(transparent)]
    Rotate(#[from] RotateError),
    #[error(transparent)]
    Backup(aspen_backup::Error),
    #[error(transparent)]
    NoPassword(#[from] PasswordError),
    #[error(transparent)]
    Danger(#[from] Danger),
    #[error(transparent)]
    Edit(#[from] EditError),
    #[error("{source}; your text is in {}", path.display())]
    Unsaved { path: PathBuf, source: Box<CliError> },
    #[error("{} already exists, and may hold a token that is in use; no client was added", path.display())]
    TokenExists { path: PathBuf },
    #[error("cannot write into the directory {}: {source}; no client was added", path.display())]
    ClientDirectory { path: PathBuf, source: io::Error },
    #[error("the client {name} was added, but its files cannot be written into {}: {source}", path.display())]
    TokenUnsaved { name: String, path: PathBuf, source: io::Error },
    #[error("the key {key} already exists; nothing was changed")]
    KeyExists { key: String },
    #[error(transparent)]
    Lock(#[from] lock::LockError),
    /// A key or a value violates a limit, such as its maximum size.
    #[error(transparent)]
    Limit(#[from] KvError),
    #[error(transparent)]
    Form(#[from] FormError),
    #[error("an empty prefix matches every key; nothing was deleted")]
    EmptyPrefix,
    #[error("there is no key {key}")]
    NoSuchKey { key: String },
    #[error("there is no key {key} at revision {revision}")]
    NoSuchPastKey { key: String, revision: u64, range: String },
    #[error("cannot read {}: {source}", input(.path))]
    Input { path: PathBuf, source: io::Error },
    #[error("{} is larger than the limit of {}", input(.path), ByteSize(*max_bytes as u64))]
    InputTooLarge { path: PathBuf, max_bytes: usize },
    #[error("invalid transaction: {0}")]
    Txn(ParseError),
    #[error("invalid transaction: {0}")]
    TxnAsText(ParseError),
    #[error("the cluster has no client {name}")]
    UnknownClient { name: String },
    #[error("no member has {wanted}; the queried node knows these members: {members}")]
    UnknownMember { wanted: String, members: String },
    #[error("several members have {wanted}: {members}")]
    AmbiguousName { wanted: String, members: String },
    #[error("backup has no command {verb}, and would write a file of that name; no backup was taken")]
    VerbAsBackup { verb: &'static str },
    #[error("a backup is binary, and standard output is a terminal")]
    BackupToTerminal,
    /// A backup could not be written to the standard output. This includes a pipe that its reader has closed.
    /// Other commands ignore a closed pipe, but here it leaves the backup incomplete.
    #[error("the backup is incomplete, because standard output cannot be written: {0}")]
    BackupCutOff(io::Error),
    #[error(
        "init takes one address, but {count} were given: a retry at another address could bootstrap a second cluster"
    )]
    OneToInit { count: usize },
    #[error("init generates a new cluster ID, so it cannot be used with --cluster-id; nothing was changed")]
    NewIdToInit,
    #[error(transparent)]
    NoNodeToInit(Box<CliError>),
    #[error(
        "node {node_id} at {address} belongs to no cluster, but cluster {known} was seen there before: init would bootstrap a second cluster, so nothing was changed"
    )]
    SecondCluster { address: Address, node_id: NodeId, known: ClusterId },
    #[error(
        "the cluster holds {} at revision {revision}, which the backup of {} would replace{}; nothing was changed", key_count(*keys), key_count(*backup_keys),
        other_cluster.map(|id| format!(", and that backup is of another cluster, {id}")).unwrap_or_default()
    )]
    WouldReplace { keys: u64, revision: u64, backup_keys: u64, other_cluster: Option<ClusterId> },
    #[error("{} changed while it was being read; nothing was restored", path.display())]
    FileChanged { path: PathBuf },
    #[error("an empty prefix matches every key, so it cannot be used with --replace; nothing was changed")]
    ReplaceOfEmptyPrefix,
    #[error("no key had {wanted} at revision {revision}; nothing was changed")]
    NothingToRestore { wanted: String, revision: u64 },
    #[error("no key with {wanted} was deleted in the period after revision {revision}; nothing was changed")]
    NothingDeleted { wanted: String, revision: u64 },
    #[error("the period ends at revision {end}, before its start at revision {start}; nothing was changed")]
    ReversedWindow { start: u64, end: u64 },
    #[error("{} did not fit into one write, starting with {key}; all other changes were made", key_count(*count))]
    TooLargeToRestore { count: u64, key: String },
    #[error("an empty prefix matches every key, so it does not narrow the undo; nothing was changed")]
    UndoOfEmptyPrefix,
    #[error(transparent)]
    Undo(#[from] undo::UndoError),
    #[error("cannot undo {revisions}, which needs the keys from revision {} on: {source}; nothing was changed", revisions.before())]
    CannotUndo { revisions: Revisions, action: &'static str, source: Box<CliError> },
    #[error("cannot read the keys to undo: {source}; nothing was changed")]
    UnreadKeys { action: &'static str, source: Box<CliError> },
    #[error("cannot find the revisions of the period: {source}; nothing was changed")]
    NoPeriod { action: &'static str, source: Box<CliError> },
    #[error("the chain in {} is of another cluster, or of this one before a recovery; nothing was changed", path.display())]
    ForeignChain { path: PathBuf },
    #[error(transparent)]
    Import(#[from] import::ImportError),
    #[error("the {command} stopped after {done} of {planned} changes: {source}")]
    PartlyRestored {
        command: &'static str,
        done: u64,
        planned: usize,
        revision: Option<u64>,
        previous: u64,
        source: Box<CliError>,
    },
    #[error("it was interrupted, and one more write may take effect")]
    WritesInterrupted,
    #[error("the command was interrupted, so its outcome is unknown: the change may or may not take effect")]
    RequestInterrupted,
    #[error("the delete was interrupted after {}, at revision {}, and one more write may take effect", key_count(.0.deleted), .0.revision)]
    DeleteInterrupted(aspen_client::Deleted),
    #[error("the request was applied, but the command failed afterwards: {0}")]
    AfterApplied(Box<CliError>),
    #[error("the comparison failed, so only the operations under `failure` have run; {0}")]
    AfterFailedComparison(Box<CliError>),
    #[error(
        "lease {id:x} does not exist now. A reply was lost, so it is unknown whether this command revoked it"
    )]
    LeaseGone { id: u64, source: Box<CliError> },
    #[error("the restore was interrupted; nothing was changed")]
    Interrupted,
    #[error("the import was interrupted; nothing was changed")]
    ImportInterrupted,
    #[error(
        "users, roles and clients can be restored only from cluster version 3 on, and this cluster is not there; nothing was changed"
    )]
    CatalogUnsupported,
    #[error(
        "the backup has authentication enabled, and this cluster has not, so any client could read its keys; nothing was changed"
    )]
    WouldExpose,
    #[error(
        "the backup is of another cluster, whose tokens and passwords would work here too, and this cluster already has keys, users or clients; nothing was changed"
    )]
    WouldAddCredentials,
    #[error(
        "the source has users that this cluster lacks, and this cluster has its own users or clients; nothing was imported"
    )]
    WouldImportUsers,
    #[error(
        "the backup has authentication enabled, but this cluster's user root lacks the role root or a password, so any client could read the keys; nothing was changed"
    )]
    RootCannotLogIn,
    #[error(
        "the source has authentication enabled, and this cluster has not, so any client could read its keys; nothing was imported"
    )]
    WouldExposeImport,
    #[error("the source's users and roles cannot be read, so nothing was imported: {0}")]
    UsersUnreadable(Box<CliError>),
    #[error(
        "the source's revisions and the order of its locks cannot be kept, because {reason}; nothing was imported"
    )]
    WouldRenumber { reason: &'static str },
    #[error(
        "the source needs about {} on each member, but node {node_id} has {} available; nothing was imported",
        ByteSize(*needed_bytes), ByteSize(*available_bytes)
    )]
    ImportTooLarge { node_id: NodeId, needed_bytes: u64, available_bytes: u64 },
    #[error(transparent)]
    Password(#[from] aspen_transport::secret_file::SecretFileError),
    #[error("cannot run {}: {source}", program.display())]
    Program { program: PathBuf, source: io::Error },
    #[error("lost the lock or leadership '{name}': {source}")]
    Lost { name: String, source: Box<ClientError> },
    #[error("lost the lock '{name}': aspen was suspended for too long to renew it")]
    SuspendedTooLong { name: String },
    #[error("cannot import from {url}: {reason}")]
    OldStore { url: String, reason: String, action: &'static str },
    #[error(transparent)]
    SourceTlsFile(aspen_client::tls::TlsFileError),
    #[error("imported {url} up to its revision {revision}, but later changes may be missing: {source}")]
    Behind { url: String, revision: u64, source: Box<CliError> },
    #[error("cannot import the key that begins with {start}: {source}")]
    Uncopyable { start: String, source: KvError },
    #[error(
        "a key was changed both in the source and in this cluster, so the import stopped without overwriting it"
    )]
    ChangedInBoth,
    #[error("the keys were imported, but this cluster may use revisions that the source uses too: {0}")]
    RevisionNotRaised(Box<CliError>),
    #[error("the destination cluster is not empty; nothing was imported")]
    NotEmpty,
    #[error("the source {url} is a member of the destination cluster; nothing was imported")]
    SameCluster { url: String },
    #[error("the node is not ready after {} s: {reason}", within.as_secs_f64())]
    NotReady { within: Duration, reason: String },
    /// The local node has not opened its client port, and has given `reason` on its readiness socket.
    #[error("the node on this machine runs, but does not serve clients yet: {reason}")]
    NodeWaits { reason: String, source: Box<CliError> },
    #[error("cannot open a port for the console on 127.0.0.1: {0}")]
    ConsolePort(io::Error),
    #[error("--serve cannot keep other users from its port, because {0}")]
    ConsoleNeedsLinux(io::Error),
    #[error("the command was not run, because only Linux lets aspen find and stop all of its processes")]
    JobNeedsLinux,
    #[error("the benchmark failed: {0}")]
    Bench(OperationError),
    #[error("{mistake}; nothing was run")]
    Quoting { mistake: &'static str },
    #[error("cannot use the terminal: {0}")]
    Editor(#[from] rustyline::error::ReadlineError),
    #[error("cannot write the output: {0}")]
    Output(#[from] io::Error),
}

impl From<aspen_backup::Error> for CliError {
    fn from(error: aspen_backup::Error) -> Self {
        match error {
            aspen_backup::Error::Client(error) => Self::Client(error),
            error => Self::Backup(error),
        }
    }
}

impl From<StorageError> for CliError {
    fn from(error: StorageError) -> Self {
        Self::Backup(error.into())
    }
}

fn input(path: &Path) -> String {
    if path == Path::new("-") { "standard input".to_owned() } else { path.display().to_string() }
}
