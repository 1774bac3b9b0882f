//! The command line: its flags, its commands and their help.

mod access;
mod backup;
mod bench;
mod cluster;
mod context;
pub(crate) mod duration;
mod import;
mod jobs;
mod keys;
mod member_ref;
mod moment;
mod restore;
mod undo;
mod usage;
mod users;

use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use aspen_client::Address;
use aspen_client::environment::{self, DEFAULT_ADDR};
use aspen_model::ClusterId;
use clap::builder::{NonEmptyStringValueParser, PathBufValueParser, TypedValueParser};
use clap::{Parser, Subcommand};

pub use self::access::{AddClientArgs, ChangeClientArgs, ClientCommand, ConnectArgs, SecretArgs};
pub use self::backup::{BackupArgs, SourceArgs};
pub use self::bench::BenchArgs;
pub use self::cluster::{MemberCommand, NodeCommand, PeerCommand, TicketCommand, UiArgs, UpgradeCommand};
pub use self::context::ContextCommand;
pub use self::import::{ExportArgs, ImportArgs};
pub use self::jobs::{ElectArgs, LockArgs, RegisterArgs};
pub use self::keys::{
    DelArgs, GetArgs, HistoryArgs, LeaseCommand, OfflineArgs, PutArgs, RangeArgs, StateArgs, TxnArgs,
    WatchArgs,
};
pub use self::member_ref::MemberRef;
pub use self::moment::Moment;
pub use self::restore::{RestoreArgs, RestoreUsers};
pub use self::undo::UndoArgs;
pub use self::usage::{DuArgs, TopArgs};
pub use self::users::{Access, AccountArgs, AuthCommand, PermittedKeys, RoleCommand, UserCommand};

/// Command-line client for Aspen, a replicated key-value store.
#[derive(Debug, Parser)]
#[command(name = "aspen", version, help_template = crate::help::template(crate::help::COMMANDS), after_help = AFTER_HELP)]
pub struct Cli {
    /// The flags that every command takes.
    #[command(flatten)]
    pub globals: Globals,

    /// Run the command although an argument looks like a mistake; the error for such an argument names this
    /// flag
    #[arg(long, global = true, hide = true)]
    pub literal: bool,

    /// The command.
    #[command(subcommand)]
    pub command: Command,
}

/// Returns a parser for a path argument that expands a leading `~/` to the home directory.
fn home_path() -> impl TypedValueParser<Value = PathBuf> {
    PathBufValueParser::new().map(aspen_client::home::expand)
}

/// The flags that every command takes, as they were parsed. Without a command, they start the shell.
#[derive(Clone, Debug, Parser)]
#[command(next_help_heading = "Global options")]
pub struct Globals {
    // This field comes first, because parsing a field removes its argument from the matches.
    #[command(flatten)]
    pub(crate) typed: context::TypedFlags,

    /// Connect as `aspen context add` has saved under this name; none uses no context [default: the current
    /// context]
    #[arg(long, global = true, env = environment::CONTEXT, value_name = "NAME", value_parser = context::name)]
    pub context: Option<String>,

    /// Comma-separated client addresses of members (port 4600 if omitted), or `unix:///PATH`; if one fails,
    /// the next is tried. With a credential, an address without a scheme means https://, unless it is
    /// loopback and --ca-cert is not given [default: those of the context, or that of the node in
    /// ASPEN_CONFIG or /etc/aspen/aspen.toml, or http://127.0.0.1:4600]
    #[arg(
        long,
        global = true,
        env = environment::ADDR,
        hide_env_values = true,
        value_name = "http://HOST:PORT",
        value_delimiter = ','
    )]
    pub addr: Vec<Address>,

    /// Accept responses only from this cluster, and remember it [default: the cluster last seen at --addr]
    #[arg(long, global = true, env = environment::CLUSTER_ID, value_name = "ID")]
    pub cluster_id: Option<ClusterId>,

    /// File that contains the bearer token [default: for the local node, its own token if that is readable
    /// and --cert is not given]
    #[arg(long, global = true, env = environment::TOKEN_FILE, value_name = "FILE", value_parser = home_path())]
    pub token_file: Option<PathBuf>,

    /// Log in as this user instead of sending a token [default: without a token file, ASPEN_USER]
    #[arg(long, global = true, value_name = "NAME", value_parser = NonEmptyStringValueParser::new())]
    pub user: Option<String>,

    /// File of mode 0600 with the password of --user [default: ASPEN_PASSWORD_FILE, the text of
    /// ASPEN_PASSWORD, or a prompt]
    #[arg(long, global = true, value_name = "FILE", value_parser = home_path())]
    pub password_file: Option<PathBuf>,

    /// PEM file with the CA certificates for the https:// addresses in --addr [default: on a member with
    /// auto_tls, the cluster's CA; otherwise the local node's certificate for that node, and the system's CAs
    /// for others]
    #[arg(long, global = true, env = environment::CA_CERT, value_name = "FILE", alias = "cacert", value_parser = home_path())]
    pub ca_cert: Option<PathBuf>,

    /// PEM file with a client certificate, for nodes that require one
    #[arg(long, global = true, env = environment::CERT, value_name = "FILE", value_parser = home_path())]
    pub cert: Option<PathBuf>,

    /// PEM file with the private key of --cert [default: the file of --cert]
    #[arg(long, global = true, env = environment::CERT_KEY, value_name = "FILE", value_parser = home_path())]
    pub cert_key: Option<PathBuf>,

    /// Print results and errors as JSON
    #[arg(long, global = true)]
    pub json: bool,

    /// Total time for retries, such as 5s or 2m [default: 20s; 45s for membership changes; less if no node is
    /// reachable or there is no quorum]
    #[arg(long, global = true, value_name = "TIME", value_parser = duration::wait)]
    pub timeout: Option<Duration>,
}

pub(crate) const AFTER_HELP: &str = "\
Run aspen without a command on a terminal to start an interactive shell with completion and history.

A TIME is a number of seconds, or has the units ms, s, m, h or d, as in 1h30m.

Exit codes:
  0  success
  1  the key was not found, a comparison failed, the lock is held, or doctor found a single point of failure
  2  invalid arguments or input
  3  the cluster is unreachable, has no quorum, or is not bootstrapped yet
  4  the cluster refused the request
  5  the outcome is unknown, or the change was applied and its result was lost

Examples:
  aspen put greeting hello
  aspen get greeting
  aspen range --prefix config/ --json
  aspen --addr http://10.0.0.1:4600,http://10.0.0.2:4600 member list";

/// A command.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Show the status of the cluster and its nodes; exits with 3 if the queried node is not serving
    Status,
    /// Check whether the cluster survives the loss of any one member or relay, and show what to change
    #[command(after_help = DOCTOR_HELP)]
    Doctor,
    /// Measure the load of the whole cluster by client and by prefix: requests, bytes, errors and watches
    #[command(after_help = "Examples:\n  aspen top\n  aspen top /registry/ --for 10s")]
    Top(TopArgs),
    /// Show what takes space: keys, bytes and history for each next path segment, and the largest keys with
    /// their history
    #[command(after_help = "Examples:\n  aspen du\n  aspen du /registry/ --limit 50")]
    Du(DuArgs),
    /// Wait until the local node serves and, unless it is a permanent learner, votes; exits with 3 at the
    /// timeout
    WaitReady {
        /// Longest wait [default: --timeout, or 60s]
        #[arg(long, value_name = "TIME", value_parser = duration::wait)]
        within: Option<Duration>,
        /// Ask only this socket, which needs no credentials [default: /run/aspen/ready.sock if it exists and
        /// --addr is not set; otherwise the client port]
        #[arg(long, value_name = "FILE", value_parser = home_path())]
        socket: Option<PathBuf>,
    },
    /// Open the web console in a browser, and print its URL
    #[command(after_help = UI_HELP)]
    Ui(UiArgs),
    /// Print the value of one key; use range to list several
    #[command(
        alias = "show",
        after_help = "Examples:\n  aspen get greeting\n  aspen get greeting --at 10m\n  aspen get greeting --backup monday.aspen"
    )]
    Get(GetArgs),
    /// Set the value of a key
    #[command(
        after_help = "Examples:\n  aspen put greeting hello\n  aspen put cert --file cert.pem\n  aspen put owner ann --if-absent --ttl 10m"
    )]
    Put(PutArgs),
    /// Change the value of a key in your editor, unless another client changes it meanwhile
    #[command(after_help = EDIT_HELP)]
    Edit {
        /// The key; it is created if it does not exist
        key: OsString,
    },
    /// Delete a key, all keys with a prefix, or every key
    #[command(aliases = ["delete", "remove"], after_help = "Examples:\n  aspen del greeting\n  aspen del --prefix sessions/ --dry-run")]
    Del(DelArgs),
    /// List keys and their values in key order, all at one revision
    #[command(
        after_help = "Examples:\n  aspen range --prefix config/\n  aspen range --from a --to c --limit 10 --keys-only"
    )]
    Range(RangeArgs),
    /// List the past changes of a key or a prefix with their times, the oldest first
    #[command(
        after_help = "Examples:\n  aspen history greeting\n  aspen history --prefix config/ --since 10m\n  aspen history --since 14:00 --summary\n  aspen history --since 14:00 --by cleaner --diff\n  aspen history greeting --backup chain/\n\nTo take back a change, pass its revision to `aspen undo`."
    )]
    History(HistoryArgs),
    /// Take back the changes of a revision or of a range of revisions, and keep all other writes
    #[command(alias = "revert", after_help = undo::HELP)]
    Undo(UndoArgs),
    /// Run a transaction: compare keys, then atomically apply the success or the failure operations
    #[command(after_help = TXN_HELP)]
    Txn(TxnArgs),
    /// Print changes to keys as they happen, or run a command for each change
    #[command(after_help = WATCH_HELP)]
    Watch(WatchArgs),
    /// Run a command while holding a lock; the command is stopped if the lock is lost
    #[command(after_help = jobs::LOCK_HELP)]
    Lock(LockArgs),
    /// List the locks and elections with their holders
    #[command(after_help = "Examples:\n  aspen locks\n  aspen locks --prefix jobs/")]
    Locks {
        /// Search only the keys with this prefix [default: all keys that you may read]
        #[arg(long, value_name = "PREFIX")]
        prefix: Option<OsString>,
    },
    /// Announce a program: keep a key while a command runs, or while a check passes
    #[command(after_help = jobs::REGISTER_HELP)]
    Register(RegisterArgs),
    /// Campaign in an election, print the leader key once elected, and stay leader until interrupted
    #[command(after_help = "Examples:\n  aspen elect scheduler berlin:8080")]
    Elect(ElectArgs),
    /// Grant, renew, show and revoke leases; a key with a lease is deleted when the lease expires
    #[command(subcommand, after_help = "Examples:\n  aspen lease grant 10m\n  aspen lease list")]
    Lease(LeaseCommand),
    /// Open a local port that tunnels to the cluster, also through NAT
    Connect(ConnectArgs),
    /// Save the addresses and credentials of clusters under names, and choose the one that commands use
    #[command(subcommand, after_help = context::HELP)]
    Context(ContextCommand),
    /// Show the cluster, who you are there, your permissions, and where each address and credential comes
    /// from
    Whoami,
    /// Add, list, change and revoke clients, each with its own key or token and its own permissions, and
    /// rotate tokens
    #[command(
        subcommand,
        after_help = "Examples:\n  aspen client add app --prefix app/ --token --out app\n  aspen client change app --add-read-prefix web/\n  aspen client revoke app"
    )]
    Client(ClientCommand),
    /// Print the certificate of the CA that auto_tls derives from the cluster secret; no node has to run
    #[command(after_help = access::CA_HELP)]
    Ca(SecretArgs),
    /// Print the local node's token, which permits everything; no node has to run
    #[command(after_help = access::TOKEN_HELP)]
    Token(SecretArgs),
    /// Add, list and delete users, and set their passwords and roles
    #[command(subcommand, after_help = users::HELP)]
    User(UserCommand),
    /// Add, list and delete roles, and set their permissions
    #[command(
        subcommand,
        after_help = "Examples:\n  aspen role add shop\n  aspen role grant-permission shop readwrite --prefix shop/"
    )]
    Role(RoleCommand),
    /// Show, enable or disable the authentication of users
    #[command(subcommand)]
    Auth(AuthCommand),
    /// Show the audit log: changes to members, tickets, clients, users and roles, backups and restores
    Audit {
        /// Number of most recent records to show; the cluster keeps 10000
        #[arg(long, value_name = "COUNT", default_value_t = 100)]
        limit: usize,
    },
    /// List, add, promote, demote, remove and replace members, and transfer leadership
    #[command(subcommand, after_help = "Examples:\n  aspen member list\n  aspen member remove berlin")]
    Member(MemberCommand),
    /// Inspect and maintain a single node, through any member
    #[command(
        subcommand,
        after_help = "Examples:\n  aspen node show berlin\n  aspen node log-filter berlin debug"
    )]
    Node(NodeCommand),
    /// List or remove the peers of the node at --addr, or give it their new addresses
    #[command(subcommand)]
    Peer(PeerCommand),
    /// Bootstrap a new cluster with the node at --addr as its only member; exits with 3 if it is not serving
    /// yet
    Init {
        /// Bootstrap even if another cluster was seen at this address before
        #[arg(long)]
        force: bool,
    },
    /// Create, list and revoke join tickets; without a subcommand, print the node ticket (public key and
    /// addresses) of the node at --addr
    #[command(after_help = "Examples:\n  aspen ticket new --ttl 30m\n  aspen ticket list")]
    Ticket {
        /// A command about join tickets.
        #[command(subcommand)]
        command: Option<TicketCommand>,
    },
    /// Finish an upgrade of the cluster
    Upgrade {
        /// A command about upgrades.
        #[command(subcommand)]
        command: UpgradeCommand,
    },
    /// Compact the history: discard all revisions before the given one
    Compact {
        /// The oldest revision to keep
        #[arg(value_name = "REVISION")]
        revision: u64,
    },
    /// Save a backup to a file, to S3 or to standard output, or verify or list backups
    #[command(after_help = BACKUP_HELP)]
    Backup(BackupArgs),
    /// Replace all keys with those of a backup, or put some keys back from a backup or the history
    #[command(after_help = RESTORE_HELP)]
    Restore(RestoreArgs),
    /// Write the keys of a prefix as files or as JSON, for git and for `aspen import`
    #[command(after_help = import::EXPORT_HELP)]
    Export(ExportArgs),
    /// Apply a directory or a file of `aspen export`; or copy a running etcd, and mirror its changes until
    /// interrupted
    #[command(after_help = import::IMPORT_HELP)]
    Import(ImportArgs),
    /// Benchmark the nodes at --addr: measure throughput and latency
    #[command(after_help = BENCH_HELP)]
    Bench(BenchArgs),
    /// Print a script that completes commands and flags in your shell
    #[command(after_help = COMPLETION_HELP)]
    Completion {
        /// The shell
        shell: clap_complete::Shell,
    },
}

impl Command {
    /// Whether this command logs in when a user name is given. If it does not, the user must not be asked for
    /// a password.
    pub(super) fn logs_in(&self) -> bool {
        self.uses_addresses()
            && !matches!(
                self,
                Self::WaitReady { .. } | Self::Ui(UiArgs { serve: false, .. }) | Self::Init { .. }
            )
    }

    /// Whether this command contacts the nodes of `--addr`. Offline commands, such as the check of a backup
    /// file, do not.
    pub(super) fn uses_addresses(&self) -> bool {
        match self {
            Self::Completion { .. } | Self::Connect(_) | Self::Ca(_) | Self::Token(_) => false,
            Self::Context(_) => false,
            Self::Get(GetArgs { state, .. })
            | Self::Range(RangeArgs { state, .. })
            | Self::Export(ExportArgs { state, .. }) => state.offline.backup.is_none(),
            Self::History(args) => args.offline.backup.is_none(),
            Self::Backup(args) => !args.check && !args.list,
            Self::Restore(args) => args.output.is_none(),
            _ => true,
        }
    }

    /// Whether this command's results have no keys and no values, so that the advice in them can be reworded.
    pub(super) fn prints_report(&self) -> bool {
        matches!(
            self,
            Self::Status
                | Self::Doctor
                | Self::Member(_)
                | Self::Node(_)
                | Self::Peer(_)
                | Self::Init { .. }
                | Self::Ticket { .. }
                | Self::Upgrade { .. }
                | Self::Backup(_)
                | Self::Auth(_)
        )
    }

    /// Whether this command can delete keys, history, members or credentials of the cluster. Such a command
    /// names its context, also in a log.
    pub(super) fn destroys_data(&self) -> bool {
        match self {
            Self::Del(DelArgs { dry_run, .. })
            | Self::Undo(UndoArgs { dry_run, .. })
            | Self::Import(ImportArgs { dry_run, .. }) => !dry_run,
            Self::Restore(args) => !args.dry_run && args.output.is_none(),
            Self::Txn(_)
            | Self::Compact { .. }
            | Self::Lease(LeaseCommand::Revoke { .. })
            | Self::Member(MemberCommand::Remove { .. } | MemberCommand::Replace { .. })
            | Self::Peer(PeerCommand::Remove { .. })
            | Self::Client(
                ClientCommand::Revoke { .. } | ClientCommand::Rotate { .. } | ClientCommand::Change(_),
            )
            | Self::User(UserCommand::Delete { .. })
            | Self::Role(RoleCommand::Delete { .. })
            | Self::Auth(AuthCommand::Disable) => true,
            _ => false,
        }
    }

    /// Whether this command judges or changes the cluster itself, or destroys data. On a terminal, such a
    /// command says which cluster it uses.
    pub(super) fn names_its_cluster(&self) -> bool {
        match self {
            Self::Status | Self::Doctor | Self::Init { .. } | Self::Upgrade { .. } => true,
            Self::WaitReady { socket, .. } => socket.is_none(),
            Self::Member(command) => !matches!(command, MemberCommand::List),
            Self::Node(command) => !matches!(command, NodeCommand::Show { .. }),
            Self::Peer(command) => !matches!(command, PeerCommand::List),
            Self::Ticket { command } => !matches!(command, Some(TicketCommand::List)),
            Self::Client(command) => !matches!(command, ClientCommand::List | ClientCommand::Show { .. }),
            Self::User(command) => !matches!(command, UserCommand::List | UserCommand::Get { .. }),
            Self::Role(command) => !matches!(command, RoleCommand::List | RoleCommand::Get { .. }),
            Self::Auth(command) => !matches!(command, AuthCommand::Status),
            _ => self.destroys_data(),
        }
    }
}

const EDIT_HELP: &str = "\
The editor is the command in VISUAL or EDITOR, or vi. It must wait until you close the file, as code --wait does.
The key keeps its lease, and a value without a last line end gets none. If your text cannot be stored, the error
names the file that still has it. The exit code is 1 if the key has changed meanwhile.";

const COMPLETION_HELP: &str = "\
Examples:
  aspen completion bash > ~/.local/share/bash-completion/completions/aspen
  aspen completion fish > ~/.config/fish/completions/aspen.fish";

const DOCTOR_HELP: &str = "\
The queried node asks every member, and needs no leader. It also shows paths, round trips, clock offsets, fsync
times and versions.

Exit codes:
  0  the cluster survives the loss of any one member or relay
  1  it serves, but one such loss would stop it, or a finding is critical
  3  it is unreachable, has no quorum or no leader, or is not bootstrapped yet";

const UI_HELP: &str = "\
The URL is that of a reachable member from --addr, and the console asks for a token. With --serve, it is a port on
127.0.0.1 that only your Unix user can use, until Ctrl-C. The console then has this command's CA and login, and
follows a failover. The URL contains no secret. The browser is the command in BROWSER, or xdg-open if there is a
display.";

const WATCH_HELP: &str = "\
The command runs once for each change, in order, with the environment variables ASPEN_EVENT (put or delete),
ASPEN_KEY, ASPEN_VALUE and ASPEN_REVISION. A variable is unset if it would contain a zero byte or exceed 127 KiB.
A command that fails is reported, and is not repeated. An aspen in the command uses this watch's context
(ASPEN_PARENT_CONTEXT), and refuses another cluster. To choose one there, pass --context or --addr.

With --sync, the command runs for the current state instead: ASPEN_EVENT is start, and later sync. ASPEN_KEY and
ASPEN_VALUE are set only if one key is watched and exists. A command that fails is repeated every 5 s.

If a node fails or loses its leader, the watch resumes where it stopped. Without --timeout, it keeps retrying through
an outage. A signal that ends the watch also goes to a running command and its descendants. They get SIGTERM 5 s
later, and SIGKILL after 10 s. If aspen itself is killed, they get SIGTERM at once, and SIGKILL after 5 s.
Processes that a finished command has left in the background keep running.
Without --sync, a restore ends the watch with the error `compacted`. With --sync and a client token, it even goes on in a
cluster that was rebuilt from a backup, unless you pass --cluster-id. A recovery of the cluster ends any watch.

Examples:
  aspen watch --prefix config/
  aspen watch --prefix config/ --from 1200 --json
  aspen watch certificate -- systemctl reload nginx
  aspen watch --prefix config/ --sync -- ./render-config";

const BACKUP_HELP: &str = "\
A backup contains keys, leases, roles, clients and users with their password hashes, but no history. It is verified
during the download, and gets its final name only once it is complete and synced to disk.

Examples:
  aspen backup monday.aspen
  aspen backup --check monday.aspen
  aspen backup --follow /mnt/backup/aspen/ --keep 7
  aspen backup s3://backups/aspen/ --s3-endpoint https://s3.example.com --recipients-file age.txt --keep 30
  aspen backup --list s3://backups/aspen/ --s3-endpoint https://s3.example.com";

const RESTORE_HELP: &str = "\
The file is verified before anything is sent. The cluster serves reads and writes during the upload, and then
replaces its keys in one step. The revision jumps far past that of this cluster and that of the backup. Reads and
watches at an older revision fail as compacted. The cluster's own users, roles and clients always stay, and
authentication is never disabled.

With --prefix, --key or --match, only those keys are restored, by ordinary writes that watchers see. The history stays.
It is atomic if the changes fit into one write; otherwise it says so, and can be repeated. Keys whose lease has ended
are left out. A key that a client writes meanwhile is kept, and with --replace the exit code is then 1.

To take back one wrong change, use `aspen undo` instead: --replace also reverts every later write to the selected keys.

Examples:
  aspen restore monday.aspen
  aspen restore monday.aspen --replace
  aspen restore --prefix config/ --at 10m --dry-run
  aspen restore monday.aspen --prefix config/
  aspen restore chain/ --deleted --at 1h --key /registry/namespaces/shop --match '/registry/*/shop/'
  aspen restore chain/ --at 1h --output earlier.aspen";

const BENCH_HELP: &str = "\
The benchmark writes keys under --key-prefix and does not delete them. Each client has one request in flight.
Clients are spread over the connections, and connections over the addresses of --addr. A connection carries one
request at a time.

Examples:
  aspen bench --clients 64
  aspen bench --mix put=10,get=90 --value-size 4096 --duration 30
  aspen bench --rate 1000 --histogram latency.hlog --json";

const TXN_HELP: &str = r#"The transaction is JSON: the "txn" object of POST /write, described in docs/http-api.md.

Example, which creates a key only if it does not exist:
  echo '{
    "compare": [{"key": "id", "target": "version", "op": "equal", "number": 0}],
    "success": [{"put": {"key": "id", "value": "me"}}],
    "failure": [{"get": {"key": "id"}}]
  }' | aspen txn"#;
