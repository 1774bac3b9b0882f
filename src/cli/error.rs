//! How a command ends, and which exit code that is. Scripts rely on the codes: they must stay stable.

pub(crate) mod connect;

use std::io;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use aspen_bench::OperationError;
use aspen_client::token::HttpTokenError;
use aspen_client::{Address, BuildError, ClientError};
use aspen_model::json::{ErrorBody, FormError};
use aspen_model::{ClusterId, KvError, NodeId, key_count};
use aspen_store::backup::BackupError;
use bytesize::ByteSize;

use self::connect::ConnectError;

/// The advice about a missing or wrong token. The node's own answer names the header that carries it.
const TOKEN_ACTION: &str =
    "name the file that holds the node's token with --token-file FILE, or in the variable ASPEN_TOKEN_FILE";

/// The advice while authentication is on. This program does not log in with a password.
const USER_ACTION: &str = "name a file with a token with --token-file FILE: the node's token, one of `aspen client add NAME --token`, or a user's from POST /v3/auth/authenticate";

/// How a command ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Exit {
    /// It did what it was asked to.
    Done,
    /// There is no such key, or a comparison failed.
    NotFound,
    /// The command line or its input is wrong.
    Usage,
    /// The cluster cannot serve.
    Unavailable,
    /// The cluster refused the request.
    Refused,
    /// A change may or may not have taken effect.
    OutcomeUnknown,
    /// The command that was run ended so.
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

/// Why a command failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum CliError {
    #[error(transparent)]
    Client(#[from] ClientError),
    #[error(transparent)]
    Build(#[from] BuildError),
    #[error(transparent)]
    Token(#[from] HttpTokenError),
    #[error(transparent)]
    Connect(#[from] ConnectError),
    /// A key or value out of bounds.
    #[error(transparent)]
    Limit(#[from] KvError),
    #[error(transparent)]
    Form(#[from] FormError),
    #[error("every key starts with an empty prefix, and nothing was deleted")]
    EmptyPrefix,
    #[error("there is no key {key}{}", at(*.revision))]
    NoSuchKey { key: String, revision: Option<u64> },
    #[error("{} cannot be read: {source}", input(.path))]
    Input { path: PathBuf, source: io::Error },
    #[error("{} cannot be read: {source}", path.display())]
    BackupInput { path: PathBuf, source: io::Error },
    #[error("{} has more than the {} that can be sent", input(.path), ByteSize(*max_bytes as u64))]
    InputTooLarge { path: PathBuf, max_bytes: usize },
    #[error("the transaction is not understood: {0}")]
    Txn(serde_json::Error),
    #[error("{} cannot be written: {source}", path.display())]
    OutputFile { path: PathBuf, source: io::Error },
    #[error("{}: {source}", path.display())]
    BadBackup { path: PathBuf, source: BackupError },
    #[error("what came from {address} was not kept: {source}")]
    BadTransfer { address: Address, source: BackupError },
    #[error("{} is there already", path.display())]
    FileExists { path: PathBuf },
    #[error("another backup to {} is under way", path.display())]
    BackupUnderWay { path: PathBuf },
    #[error(
        "init makes a cluster of one node, and {count} addresses are given: where the first did not answer, the next one would make a second cluster"
    )]
    OneToInit { count: usize },
    #[error(
        "init makes a cluster with an id of its own, and another one is asked for by its id: nothing was sent"
    )]
    NewIdToInit,
    #[error(
        "node {node_id} at {address} belongs to no cluster, and cluster {known} answered there before: init would make a second cluster, and nothing was sent"
    )]
    SecondCluster { address: Address, node_id: NodeId, known: ClusterId },
    #[error(
        "the cluster holds {} at revision {revision}, which the backup of {} would replace: nothing was changed", key_count(*keys), key_count(*backup_keys)
    )]
    WouldReplace { keys: u64, revision: u64, backup_keys: u64 },
    #[error("{} was changed while it was read: nothing was restored", path.display())]
    FileChanged { path: PathBuf },
    #[error("the restore was interrupted: nothing was changed")]
    Interrupted,
    #[error("{} cannot be run: {source}", program.display())]
    Program { program: PathBuf, source: io::Error },
    #[error("'{name}' can be held no longer: {source}")]
    Lost { name: String, source: Box<ClientError> },
    #[error("{url} cannot be copied: {reason}")]
    OldStore { url: String, reason: String },
    #[error(
        "all changes up to revision {revision} of {url} are here, and later ones may be missing: {source}"
    )]
    Behind { url: String, revision: u64, source: Box<CliError> },
    #[error("the key that begins with {start} cannot be copied: {source}")]
    Uncopyable { start: String, source: KvError },
    #[error(
        "a key was changed both in the old store and in this cluster, so the import stopped and overwrote nothing"
    )]
    ChangedInBoth,
    #[error("the cluster holds keys already, and nothing was copied")]
    NotEmpty,
    #[error("{url} is a member of the cluster that the keys are to be copied to, and nothing was copied")]
    SameCluster { url: String },
    #[error("the load could not be made: {0}")]
    Bench(OperationError),
    #[error("{mistake}, and nothing was run")]
    Quoting { mistake: &'static str },
    #[error("the terminal cannot be used: {0}")]
    Editor(#[from] rustyline::error::ReadlineError),
    #[error("the output cannot be written: {0}")]
    Output(#[from] io::Error),
}

impl CliError {
    pub(super) fn exit(&self) -> Exit {
        match self {
            Self::Client(error) if error.is_outcome_unknown() => Exit::OutcomeUnknown,
            Self::Client(error) if error.is_unavailable() => Exit::Unavailable,
            Self::Client(ClientError::Form(_) | ClientError::Invalid(_)) => Exit::Usage,
            Self::Client(_) => Exit::Refused,
            Self::Connect(error) => error.exit(),
            Self::NoSuchKey { .. } => Exit::NotFound,
            Self::Lost { .. } | Self::OldStore { .. } => Exit::Unavailable,
            Self::Behind { source, .. } => source.exit(),
            Self::NotEmpty | Self::SameCluster { .. } => Exit::Refused,
            Self::Uncopyable { .. } | Self::ChangedInBoth => Exit::Refused,
            Self::WouldReplace { .. } | Self::SecondCluster { .. } | Self::Interrupted => Exit::Refused,
            Self::BadTransfer { .. } => Exit::Unavailable,
            Self::Bench(_) => Exit::Unavailable,
            _ => Exit::Usage,
        }
    }

    /// Whether whoever read the output has gone.
    pub(super) fn is_closed_pipe(&self) -> bool {
        matches!(self, Self::Output(error) if error.kind() == io::ErrorKind::BrokenPipe)
    }

    /// The error in the form of the HTTP API's.
    pub(super) fn body(&self) -> ErrorBody {
        let (code, action) = match self {
            Self::Client(ClientError::Refused { error, outcome_unknown: None, .. }) => {
                let mut body = ErrorBody::clone(error);
                match body.code.as_str() {
                    "unauthorized" => body.action = TOKEN_ACTION.to_owned(),
                    "unauthenticated" => body.action = USER_ACTION.to_owned(),
                    _ => {}
                }
                return body;
            }
            Self::Client(error) => (error.code(), error.action()),
            Self::Limit(error) => (error.code(), error.action()),
            Self::Form(error) => (error.code(), error.action()),
            Self::Build(BuildError::NoAddress) => ("no_address", "name a member with --addr"),
            Self::Build(BuildError::SeveralClusters { .. }) => (
                "several_clusters",
                "name the nodes of one cluster alone, or say which of the clusters all of them belong to now: `aspen --cluster-id ID status`",
            ),
            Self::Build(BuildError::Tls(_)) => ("bad_tls_file", "check --ca-cert, --cert and --cert-key"),
            Self::Connect(error) => error.code_and_action(),
            Self::Token(_) => ("bad_token", TOKEN_ACTION),
            Self::EmptyPrefix => ("empty_prefix", "if every key is to be deleted, say so: `aspen del --all`"),
            Self::NoSuchKey { .. } => ("no_such_key", "list the keys that there are with `aspen range`"),
            Self::Input { .. } => ("bad_input", "name a file that can be read, or - for the standard input"),
            Self::BackupInput { .. } => ("bad_input", "name a file that `aspen backup` has written"),
            Self::InputTooLarge { .. } => ("input_too_large", "split it over several keys or writes"),
            Self::Txn(_) => ("bad_json", "see `aspen txn --help` for an example"),
            Self::OutputFile { .. } => ("bad_output", "name a file that can be written"),
            Self::BadBackup { .. } => (
                "bad_backup",
                "use another backup, and check each with `aspen backup --check` when it is made",
            ),
            Self::BadTransfer { .. } => {
                ("broken_off", "run it again; the node's log says what happened there")
            }
            Self::BackupUnderWay { .. } => ("busy_file", "wait until it has ended, or name another file"),
            Self::OneToInit { .. } => ("too_many_addresses", "name that one node with --addr"),
            Self::NewIdToInit => (
                "cluster_id_to_init",
                "if there is to be another cluster, leave --cluster-id out, and ASPEN_CLUSTER_ID unset",
            ),
            Self::SecondCluster { .. } => (
                "second_cluster",
                "the node has most likely lost its data directory: bring the directory back, or remove the node (`aspen member remove`) and let it join on an empty directory (`aspen ticket new`, `aspen-node --join`). If there is to be a new cluster, run it again with --force",
            ),
            Self::FileExists { .. } => ("file_exists", "name another file, or replace it with --force"),
            Self::WouldReplace { .. } => {
                ("not_empty", "back the cluster up first, then run it again with --replace")
            }
            Self::FileChanged { .. } => ("bad_backup", "run it again when nobody writes to the file"),
            Self::Program { .. } => ("no_program", "name a program that is installed, behind --"),
            Self::Lost { .. } => (
                "lost",
                "see with `aspen status` whether the cluster serves, and whether this machine reaches it, then run it again",
            ),
            Self::OldStore { .. } => (
                "old_store",
                "check that it runs and listens there for clients, without users; then empty this cluster and run it again",
            ),
            Self::Uncopyable { source, .. } => (
                source.code(),
                "change or delete that key in the old store, empty this cluster, and run it again",
            ),
            Self::ChangedInBoth => (
                "changed_in_both",
                "see what was not copied with `etcdctl watch --prefix '' --rev REVISION` on the old store; keys that expired there can be ignored",
            ),
            Self::Behind { source, .. } if matches!(**source, Self::ChangedInBoth) => {
                return ErrorBody { message: self.to_string(), ..source.body() };
            }
            Self::Behind { .. } => (
                "behind",
                "if the old store is at a higher revision, stop the programs that write there, empty this cluster, and run it again",
            ),
            Self::NotEmpty => {
                ("not_empty", "name an empty cluster with --addr, or delete its keys: `aspen del --all`")
            }
            Self::SameCluster { .. } => {
                ("same_cluster", "name the new cluster with --addr, and the old store behind `import`")
            }
            Self::Interrupted => ("interrupted", "run it again when the keys are to be replaced"),
            Self::Bench(_) => {
                ("no_load", "check that the nodes run, serve, and let this client in: `aspen status`")
            }
            Self::Quoting { .. } => (
                "bad_quoting",
                r"put a backslash before a special character, as in \' or \$, and write other bytes as \x01 to \xff",
            ),
            Self::Editor(_) => ("bad_terminal", "name a command, such as `aspen status`"),
            Self::Output(_) => ("bad_output", "check where the output goes to"),
        };
        let mut body = ErrorBody::new(code, self.to_string(), action);
        if let Self::Client(ClientError::OtherCluster { address, asked, found, is_remembered, .. }) = self {
            body.details.insert("asked".to_owned(), asked.to_string().into());
            body.details.insert("own".to_owned(), found.to_string().into());
            if *is_remembered {
                body.action +=
                    &format!(": `aspen --addr {} --cluster-id {found} status`", address.authority());
            }
        }
        body
    }
}

fn input(path: &Path) -> String {
    if path == Path::new("-") { "the standard input".to_owned() } else { path.display().to_string() }
}

fn at(revision: Option<u64>) -> String {
    revision.map(|revision| format!(" at revision {revision}")).unwrap_or_default()
}
