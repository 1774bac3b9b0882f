//! The errors of commands, and their exit codes. Scripts rely on the codes: they must stay stable.

pub(crate) mod connect;
pub(crate) mod edit;
pub(crate) mod password;

use std::io;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::{ExitCode, ExitStatus};
use std::time::Duration;

use aspen_backup::error::storage::{Cause, StorageError};
use aspen_backup::undo::Revisions;
use aspen_bench::OperationError;
use aspen_client::token::HttpTokenError;
use aspen_client::{Address, BuildError, ClientError};
use aspen_model::json::{ErrorBody, FormError};
use aspen_model::{ClusterId, KvError, NodeId, key_count};
use aspen_transport::ticket::is_ticket;
use bytesize::ByteSize;
use rustix::io::Errno;

use self::connect::ConnectError;
use self::edit::EditError;
use self::password::PasswordError;
use crate::args::Globals;
use crate::hints::quoted;
use crate::local_node::LocalNode;
use crate::local_node::error::LocalNodeError;

/// The advice printed for a missing or wrong token. It replaces the node's advice, which mentions an HTTP header instead of the
/// command's flags.
const TOKEN_ACTION: &str =
    "pass the file that contains the token with --token-file FILE, or set ASPEN_TOKEN_FILE";

/// The advice printed if the token file holds a ticket (the credential for `aspen connect`) instead of a bearer token.
const TICKET_ACTION: &str = "get a token from `aspen client add NAME --token` on a member. A client ticket opens a tunnel instead, with `aspen connect --ticket-file FILE`";

/// The advice that is printed with a rejected login or token if the cluster has user authentication enabled.
const USER_ACTION: &str = "log in with --user NAME and that user's current password, or pass the token of the node or a client with --token-file FILE";

/// The advice printed if `aspen init` finds the client port closed.
const INIT_ACTION: &str = "check the address, and the node with `systemctl status aspen`. Nodes with initial_cluster need no init, and open their client ports only once they have a cluster. To let them form a new, empty one, remove bootstrap = \"manual\" from the settings of all of them, and reload them";

/// How a command ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Exit {
    /// The command succeeded.
    Done,
    /// The command's result is negative. For example, there is no such key, a comparison failed, the lock is held, or the
    /// cluster is not fault tolerant.
    NotFound,
    /// The command line or its input is wrong, or a local step failed, such as writing the output.
    Usage,
    /// The cluster is unreachable, has no quorum, or is not bootstrapped yet. Similar failures get this code too, such as a lost
    /// lock or a failed call to an import's source.
    Unavailable,
    /// The cluster refused the request, or the command itself refused to continue, for example because the cluster is not empty.
    /// A restore or import that is interrupted before it changes anything gets this code too.
    Refused,
    /// A change may or may not have taken effect.
    OutcomeUnknown,
    /// The exit code of a program that `aspen` has run for the user. If a signal killed that program, it is 128 plus the
    /// signal's number.
    Command(u8),
}

impl From<Exit> for ExitCode {
    fn from(exit: Exit) -> Self {
        Self::from(match exit {
            Exit::Done => 0,
            Exit::NotFound => 1,
            Exit::Usage => 2,
            Exit::Unavailable => 3,
            Exit::Refused => 4,
            Exit::OutcomeUnknown => 5,
            Exit::Command(code) => code,
        })
    }
}

impl From<ExitStatus> for Exit {
    fn from(status: ExitStatus) -> Self {
        // If a signal has killed the command, the exit code is 128 plus the signal's number, as in shells.
        match status.code().or_else(|| Some(128 + status.signal()?)) {
            Some(0) => Self::Done,
            code => Self::Command(code.and_then(|code| u8::try_from(code).ok()).unwrap_or(u8::MAX)),
        }
    }
}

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
    #[error(transparent)]
    Connect(#[from] ConnectError),
    #[error(transparent)]
    Backup(aspen_backup::Error),
    #[error(transparent)]
    NoPassword(#[from] PasswordError),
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
    #[error("the lock '{name}' is held by {holder}; the command was not run")]
    LockHeld { name: String, holder: String, action: &'static str },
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
    Txn(serde_json::Error),
    #[error("invalid transaction: {0}")]
    TxnAsText(serde_json::Error),
    #[error("no member has {wanted}; the queried node knows these members: {members}")]
    UnknownMember { wanted: String, members: String },
    #[error("several members have {wanted}: {members}")]
    AmbiguousName { wanted: String, members: String },
    #[error("a backup is binary, and standard output is a terminal")]
    BackupToTerminal,
    /// A backup could not be written to the standard output. This includes a pipe that its reader has closed. Other commands
    /// ignore a closed pipe, but here it leaves the backup incomplete.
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
        "the cluster holds {} at revision {revision}, which the backup of {} would replace; nothing was changed", key_count(*keys), key_count(*backup_keys)
    )]
    WouldReplace { keys: u64, revision: u64, backup_keys: u64 },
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
    #[error("found no change of the selected keys in {}; nothing was changed", revisions.describe())]
    NothingToUndo { revisions: Revisions },
    #[error("{source}; nothing was changed")]
    CannotUndo { action: &'static str, source: Box<CliError> },
    #[error("the chain in {} is of another cluster, or of this one before a recovery; nothing was changed", path.display())]
    ForeignChain { path: PathBuf },
    #[error("a later write has changed {} of this undo, starting with {key}; nothing was changed", key_count(*count))]
    ChangedSince { count: u64, key: String },
    #[error("the undo kept {} that a client wrote meanwhile, starting with {key}; all other changes were made", key_count(*count))]
    ChangedMeanwhile { count: u64, key: String },
    #[error("the cluster differs from the file in {}", key_count(*count))]
    Drift { count: u64 },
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
    #[error("the restore was interrupted; nothing was changed")]
    Interrupted,
    #[error("the import was interrupted; nothing was changed")]
    ImportInterrupted,
    #[error(
        "{what} can be restored only from cluster version 3 on, and this cluster is not there; nothing was changed"
    )]
    CatalogUnsupported { what: &'static str },
    #[error(
        "the backup has authentication enabled, and this cluster has not, so any client could read its keys; nothing was changed"
    )]
    WouldExpose,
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
    #[error("the destination cluster is not empty; nothing was imported")]
    NotEmpty,
    #[error("the source {url} is a member of the destination cluster; nothing was imported")]
    SameCluster { url: String },
    #[error("the node is not ready after {} s: {reason}", within.as_secs_f64())]
    NotReady { within: Duration, reason: String },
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

impl CliError {
    pub(super) fn exit(&self) -> Exit {
        match self {
            Self::Client(error) if error.is_outcome_unknown() => Exit::OutcomeUnknown,
            Self::Client(error) if error.is_unavailable() => Exit::Unavailable,
            Self::Client(ClientError::Form(_) | ClientError::Invalid(_)) => Exit::Usage,
            Self::Client(_) => Exit::Refused,
            Self::Connect(error) => error.exit(),
            Self::Backup(error) => match error.cause() {
                Cause::Input => Exit::Usage,
                Cause::Outage => Exit::Unavailable,
                Cause::Refusal => Exit::Refused,
            },
            Self::NoSuchKey { .. }
            | Self::NoSuchPastKey { .. }
            | Self::NothingToRestore { .. }
            | Self::NothingDeleted { .. } => Exit::NotFound,
            Self::KeyExists { .. } | Self::LockHeld { .. } | Self::Edit(EditError::Conflict { .. }) => {
                Exit::NotFound
            }
            Self::NothingToUndo { .. } | Self::Drift { .. } => Exit::NotFound,
            Self::ChangedSince { .. } | Self::ChangedMeanwhile { .. } => Exit::NotFound,
            Self::Unsaved { source, .. } | Self::CannotUndo { source, .. } => source.exit(),
            Self::TooLargeToRestore { .. } => Exit::Refused,
            Self::PartlyRestored { source, .. } | Self::TicketAsToken { source, .. } => source.exit(),
            Self::NoNodeToInit(source) => source.exit(),
            Self::WritesInterrupted => Exit::OutcomeUnknown,
            Self::Lost { .. } | Self::SuspendedTooLong { .. } | Self::OldStore { .. } => Exit::Unavailable,
            Self::Behind { source, .. } | Self::WithoutLocalFile { source, .. } => source.exit(),
            Self::NotEmpty | Self::SameCluster { .. } | Self::UnknownMember { .. } => Exit::Refused,
            Self::Uncopyable { .. } | Self::ChangedInBoth | Self::ImportTooLarge { .. } => Exit::Refused,
            Self::ImportInterrupted | Self::CatalogUnsupported { .. } => Exit::Refused,
            Self::WouldReplace { .. } | Self::SecondCluster { .. } | Self::Interrupted => Exit::Refused,
            Self::Bench(_) | Self::NotReady { .. } => Exit::Unavailable,
            _ => Exit::Usage,
        }
    }

    /// If this error says that the token was refused, checks whether `token_file` holds a ticket instead of a token. If so,
    /// returns an error that names this mistake.
    pub(super) fn explain_ticket(self, token_file: Option<PathBuf>) -> Self {
        let is_refused = match &self {
            Self::Client(error) => matches!(error.code(), "unauthorized" | "unauthenticated"),
            _ => false,
        };
        // Only a regular file is checked, because a pipe cannot be read a second time.
        let Some(path) = token_file.filter(|path| is_refused && path.is_file()) else { return self };
        if std::fs::read_to_string(&path).is_ok_and(|text| is_ticket(&text)) {
            return Self::TicketAsToken { path, source: Box::new(self) };
        }
        self
    }

    /// If an unusable file of the local node can have caused this error, returns an error that names that file.
    pub(super) fn explain_local_node(self, globals: &Globals) -> Self {
        let Some(problem) = globals.local_problem() else { return self };
        let lacks_address = matches!(problem, LocalNodeError::Settings { .. });
        let is_cause = match &self {
            Self::Client(error) if error.is_outcome_unknown() => false,
            Self::Client(ClientError::Unreachable { reason, .. }) => {
                lacks_address || reason.contains("invalid peer certificate")
            }
            Self::Client(error) if matches!(error.code(), "unauthorized" | "unauthenticated") => {
                globals.token_file.is_none() && globals.login.is_none()
            }
            Self::Client(error) => error.code() == "tls_required",
            Self::NotReady { .. } | Self::NoNodeToInit(_) => lacks_address,
            _ => false,
        };
        if is_cause { Self::WithoutLocalFile { problem, source: Box::new(self) } } else { self }
    }

    /// If `aspen init` has reached no node, returns an error whose advice covers nodes that wait for each other.
    pub(super) fn explain_init(self) -> Self {
        match &self {
            Self::Client(ClientError::Unreachable { reason, outcome_unknown: None, .. })
                if [Errno::CONNREFUSED, Errno::NOENT]
                    .iter()
                    .any(|cause| reason.contains(&cause.to_string())) =>
            {
                Self::NoNodeToInit(Box::new(self))
            }
            _ => self,
        }
    }

    /// Whether the reader of the output has closed its pipe.
    pub(super) fn is_closed_pipe(&self) -> bool {
        matches!(self, Self::Output(error) if error.kind() == io::ErrorKind::BrokenPipe)
    }

    /// Returns the error in the format of the HTTP API's errors.
    pub(super) fn body(&self) -> ErrorBody {
        let (code, action) = match self {
            Self::Client(ClientError::Refused { error, outcome_unknown: None, .. }) => {
                let mut body = ErrorBody::clone(error);
                match body.code.as_str() {
                    "unauthorized" => {
                        body.action =
                            format!("{TOKEN_ACTION}. If authentication is enabled, --user NAME works too");
                    }
                    "unauthenticated" => body.action = USER_ACTION.to_owned(),
                    _ => {}
                }
                return body;
            }
            Self::Client(error) if is_refused_locally(error) => (
                error.code(),
                "check the address, and run `systemctl status aspen` to see whether the node on this machine is running or still waits for its cluster",
            ),
            Self::NotReady { .. } => {
                ("not_ready", "check the node with `systemctl status aspen` and `journalctl -u aspen`")
            }
            Self::Client(error) => (error.code(), error.action()),
            Self::Limit(error) => (error.code(), error.action()),
            Self::Form(error) => (error.code(), error.action()),
            Self::Build(BuildError::NoAddress) => ("no_address", "pass the address of a member with --addr"),
            Self::Build(BuildError::SeveralClusters { .. }) => (
                "several_clusters",
                "pass addresses of only one cluster. If all of them now belong to one cluster, confirm its ID once: `aspen --cluster-id ID status`",
            ),
            Self::Build(BuildError::Tls(_)) => ("bad_tls_file", "check --ca-cert, --cert and --cert-key"),
            Self::Connect(error) => error.code_and_action(),
            Self::Backup(error) => return error.body(),
            Self::NoPassword(error) => ("bad_input", error.action()),
            Self::Edit(error) => error.code_and_action(),
            Self::Unsaved { path, source } => {
                let mut cause = source.body();
                cause.details.insert("file".to_owned(), path.display().to_string().into());
                return ErrorBody { message: self.to_string(), ..cause };
            }
            Self::KeyExists { .. } => ("key_exists", "to overwrite it, leave out --if-absent"),
            Self::LockHeld { action, .. } => ("lock_held", *action),
            Self::Token(_) => ("bad_token", TOKEN_ACTION),
            Self::TicketAsToken { source, .. } => {
                let action = TICKET_ACTION.to_owned();
                return ErrorBody { message: self.to_string(), action, ..source.body() };
            }
            Self::LocalNode(error) => {
                return ErrorBody::new(
                    "bad_input",
                    self.to_string(),
                    &error.action("another copy of the cluster secret with --cluster-secret-file"),
                );
            }
            Self::WithoutLocalFile { problem, source } => {
                let action = problem.action("what the node requires with --addr, --ca-cert and --token-file");
                return ErrorBody { message: self.to_string(), action, ..source.body() };
            }
            Self::TokenExists { .. } => {
                ("file_exists", "delete that file, or pass another directory with --out")
            }
            Self::ClientDirectory { .. } => ("bad_output", "pass a writable directory with --out"),
            Self::TokenUnsaved { .. } => (
                "bad_output",
                "run `aspen client revoke NAME`, and add the client again with another directory",
            ),
            Self::EmptyPrefix => ("empty_prefix", "to delete every key, run `aspen del --all`"),
            Self::NoSuchKey { .. } => ("no_such_key", "list the existing keys with `aspen range`"),
            Self::NoSuchPastKey { range, .. } => {
                let action = format!("list the keys of that revision with `{range}`");
                return ErrorBody::new("no_such_key", self.to_string(), &action);
            }
            Self::Input { .. } => ("bad_input", "pass a readable file, or - for standard input"),
            Self::InputTooLarge { .. } => ("input_too_large", "split it over several keys or writes"),
            Self::UnknownMember { .. } => {
                ("unknown_node", "pass an ID or a name that `aspen member list` shows")
            }
            Self::AmbiguousName { .. } => {
                ("ambiguous_name", "pass the node ID; `aspen member list` shows each member's addresses")
            }
            Self::BackupToTerminal => ("bad_output", "pipe the output to a program, or pass a file"),
            Self::Txn(_) => ("bad_json", "correct the JSON; `aspen txn --help` has an example"),
            Self::TxnAsText(_) => (
                "bad_json",
                "write the transaction as JSON, not in the text format of etcdctl; `aspen txn --help` has an example",
            ),
            Self::OneToInit { .. } => {
                ("too_many_addresses", "pass only the address of the first member with --addr")
            }
            Self::NoNodeToInit(source) => {
                return ErrorBody { action: INIT_ACTION.to_owned(), ..source.body() };
            }
            Self::NewIdToInit => (
                "cluster_id_to_init",
                "to bootstrap a new cluster, omit --cluster-id and unset ASPEN_CLUSTER_ID",
            ),
            Self::SecondCluster { .. } => (
                "second_cluster",
                "the node has probably lost its data directory. Put the directory back, or run `aspen member remove ID` and `aspen ticket new` on another member, and start this node on an empty directory with `aspen-node --join TICKET`. To bootstrap a new cluster anyway, run `aspen init --force`",
            ),
            Self::WouldReplace { .. } => (
                "not_empty",
                "back up the cluster first, then repeat the command with --replace. To bring back only some keys, add --prefix instead. To take back one change, use `aspen undo`",
            ),
            Self::FileChanged { .. } => ("bad_backup", "try again when no process is writing to the file"),
            Self::Program { .. } => {
                ("no_program", "check that the command after -- is installed and executable")
            }
            Self::Lost { .. } => (
                "lost",
                "check with `aspen status` that the cluster is reachable and serving, then try again",
            ),
            Self::SuspendedTooLong { .. } => {
                ("lost", "run the command again; a longer --ttl allows a longer pause")
            }
            Self::OldStore { action, .. } => ("old_store", *action),
            Self::SourceTlsFile(_) => {
                ("bad_tls_file", "check --source-ca-cert, --source-cert and --source-cert-key")
            }
            Self::Uncopyable { source, .. } => (
                source.code(),
                "change or delete that key in the source, and try again with an empty cluster",
            ),
            Self::ChangedInBoth => (
                "changed_in_both",
                "stop the applications that write to this cluster, empty it, and try again",
            ),
            Self::Behind { url, revision, source } if matches!(**source, Self::ChangedInBoth) => {
                let url = quoted(url);
                let from = revision + 1;
                let action = format!(
                    "list the missing changes with `etcdctl --endpoints {url} watch --prefix '' --rev {from}`; ignore keys whose leases expired in the source"
                );
                return ErrorBody { message: self.to_string(), action, ..source.body() };
            }
            Self::Behind { .. } => (
                "behind",
                "if the source has changed since that revision, import it again into a new cluster; one that was only emptied may not keep the revisions",
            ),
            Self::NotEmpty => (
                "not_empty",
                "pass an empty cluster with --addr, or delete all keys of this one with `aspen del --all`",
            ),
            Self::SameCluster { .. } => {
                ("same_cluster", "pass the destination with --addr, and the source as the argument of import")
            }
            Self::ReplaceOfEmptyPrefix => (
                "empty_prefix",
                "name a prefix, or omit --replace to bring back only the missing keys. An import also has --overwrite, which deletes no key",
            ),
            Self::NothingToRestore { .. } | Self::NothingDeleted { .. } => (
                "no_such_key",
                "check the prefix, or choose a time, revision or backup from before the deletion",
            ),
            Self::TooLargeToRestore { .. } => {
                ("request_too_large", "raise kv.max_request_bytes on all members, and repeat the command")
            }
            Self::UndoOfEmptyPrefix => ("empty_prefix", "name a prefix, or omit it to undo all keys"),
            Self::NothingToUndo { .. } => ("no_such_key", "find the revision with `aspen history`"),
            Self::CannotUndo { action, source } => {
                let action = (*action).to_owned();
                return ErrorBody { message: self.to_string(), action, ..source.body() };
            }
            Self::ForeignChain { .. } => (
                "bad_backup",
                "pass a chain of this cluster, or copy keys from that one with `aspen restore DIRECTORY --prefix PREFIX --rev REVISION`",
            ),
            Self::ChangedSince { .. } => (
                "changed_since",
                "add --skip-changed to keep the listed keys and undo the others. To take back the later write too, undo a range up to its revision, and select the keys with --key, because a range covers the writes of all clients",
            ),
            Self::ChangedMeanwhile { .. } => ("changed_meanwhile", "see `aspen history` for those keys"),
            Self::Drift { .. } => (
                "drift",
                "import the file with --replace, or export the prefix again. An import changes no key that has a lease",
            ),
            Self::PartlyRestored { command, revision, previous, source, .. } => {
                let mut cause = source.body();
                cause.details.insert("source_revision".to_owned(), (*revision).into());
                cause.details.insert("previous_revision".to_owned(), (*previous).into());
                let mut action = format!("{}. To finish it, repeat the command", cause.action);
                let revision = revision.filter(|_| *command == "restore");
                action
                    .extend(revision.map(|revision| format!(", with --rev {revision} in place of any --at")));
                return ErrorBody { message: self.to_string(), action, ..cause };
            }
            Self::WritesInterrupted => ("outcome_unknown", "add --dry-run to see which keys still differ"),
            Self::ReversedWindow { .. } => {
                ("bad_input", "pass the start with --at or --rev, and the end with --until or --until-rev")
            }
            Self::Interrupted => ("interrupted", "repeat the command to restart the restore"),
            Self::ImportInterrupted => ("interrupted", "repeat the command to restart the import"),
            Self::WouldExpose => (
                "bad_input",
                "add --users add to bring back its users and authentication, including revoked credentials, or --users skip to leave the keys open",
            ),
            Self::CatalogUnsupported { .. } => (
                "cluster_version",
                "upgrade all members, and run `aspen upgrade finalize`. To restore only the keys, add --users skip --bump-revision",
            ),
            Self::ImportTooLarge { .. } => ("disk_full", "give that member more disk space, and try again"),
            Self::Password(_) => {
                ("bad_input", "pass a file that contains only the password, and that only you can read")
            }
            Self::Bench(_) => {
                ("no_load", "check with `aspen status` that the nodes are serving and accept this client")
            }
            Self::Quoting { .. } => (
                "bad_quoting",
                r"put a backslash before a special character, as in \' or \$, and write other bytes as \x01 to \xff",
            ),
            Self::Editor(_) => {
                ("bad_terminal", "run a single command instead of the shell, such as `aspen status`")
            }
            Self::Output(_) | Self::BackupCutOff(_) => {
                ("bad_output", "check the file or pipe that receives the output")
            }
        };
        let mut body = ErrorBody::new(code, self.to_string(), action);
        if let Self::Client(ClientError::OtherCluster { address, asked, found, is_remembered, .. }) = self {
            body.details.insert("asked".to_owned(), asked.to_string().into());
            body.details.insert("own".to_owned(), found.to_string().into());
            if *is_remembered {
                let address = quoted(address.to_string());
                body.action += &format!(": `aspen --addr {address} --cluster-id {found} status`");
            }
        }
        body
    }
}

/// Whether `error` says that only one address was tried, that it is on this machine, and that it refused the connection.
fn is_refused_locally(error: &ClientError) -> bool {
    let ClientError::Unreachable { tried, reason, outcome_unknown: None, .. } = error else { return false };
    reason.contains(&Errno::CONNREFUSED.to_string())
        && matches!(&tried[..], [only] if only.is_loopback() || *only == LocalNode::find().unwrap_or_default().address())
}

fn input(path: &Path) -> String {
    if path == Path::new("-") { "standard input".to_owned() } else { path.display().to_string() }
}
