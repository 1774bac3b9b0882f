//! The command line: its flags, its commands and their help.

mod access;
mod bench;
mod cluster;
mod keys;

use std::ffi::OsString;
use std::io::Write;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use aspen_client::Address;
use aspen_client::tls::TlsFiles;
use aspen_model::ClusterId;
use aspen_transport::ticket::join::JoinTicket;
use clap::{Parser, Subcommand};

pub use self::access::{AddClientArgs, ClientCommand, ConnectArgs};
pub use self::bench::BenchArgs;
pub use self::cluster::{
    BackupArgs, ImportArgs, MemberCommand, NodeCommand, RestoreArgs, TicketCommand, UiArgs,
};
pub use self::keys::{
    DelArgs, ElectArgs, GetArgs, LeaseCommand, LockArgs, PutArgs, RangeArgs, TxnArgs, WatchArgs,
};

/// Talk to an Aspen cluster.
#[derive(Debug, Parser)]
#[command(name = "aspen", version, after_help = AFTER_HELP)]
pub struct Cli {
    /// The flags that every command takes.
    #[command(flatten)]
    pub globals: Globals,

    /// The command.
    #[command(subcommand)]
    pub command: Command,
}

/// The flags that every command takes. Without a command, they start the shell.
#[derive(Clone, Debug, Parser)]
pub struct Globals {
    /// Where members listen; the others are asked when one fails [default: http://127.0.0.1:4600]
    #[arg(long, global = true, env = "ASPEN_ADDR", value_name = "http://HOST:PORT", value_delimiter = ',')]
    pub addr: Vec<Address>,

    /// Be served by this cluster alone, and remember it [default: the cluster that answered here before]
    #[arg(long, global = true, env = "ASPEN_CLUSTER_ID", value_name = "ID")]
    pub cluster_id: Option<ClusterId>,

    /// File that holds the bearer token
    #[arg(long, global = true, env = "ASPEN_TOKEN_FILE", value_name = "FILE")]
    pub token_file: Option<PathBuf>,

    /// PEM file with the authorities for https:// addresses [default: those of the system]
    #[arg(long, global = true, env = "ASPEN_CA_CERT", value_name = "FILE", alias = "cacert")]
    pub ca_cert: Option<PathBuf>,

    /// PEM file with a certificate, for nodes that ask for one
    #[arg(long, global = true, env = "ASPEN_CERT", value_name = "FILE")]
    pub cert: Option<PathBuf>,

    /// PEM file with the private key of --cert [default: the same file]
    #[arg(long, global = true, env = "ASPEN_CERT_KEY", value_name = "FILE")]
    pub cert_key: Option<PathBuf>,

    /// Print JSON, for programs; errors too
    #[arg(long, global = true)]
    pub json: bool,

    /// Keep trying for so many seconds [default: 20, for changes of members 45, and a few where nobody listens or
    /// there is no quorum]
    #[arg(long, global = true, value_name = "SECONDS", value_parser = parse_seconds)]
    pub timeout: Option<Duration>,
}

const AFTER_HELP: &str = "\
Without a command, on a terminal, aspen is a shell with completion and history.

Exit codes:
  0  done
  1  no such key, or the transaction's comparison failed
  2  the command line or its input is wrong
  3  the cluster cannot be reached, has no quorum, or is not formed yet
  4  the cluster refused the request
  5  the outcome is unknown: the change may or may not have taken effect

Examples:
  aspen put greeting hello
  aspen get greeting
  aspen range --prefix config/ --json
  aspen --addr http://10.0.0.1:4600,http://10.0.0.2:4600 member list";

/// Parses the command line of this process, or ends it with what is wrong, or with the help.
pub fn parse<P: Parser>() -> P {
    P::try_parse().unwrap_or_else(|error| {
        print_parse_error(&error, std::env::args_os());
        std::process::exit(error.exit_code());
    })
}

/// Prints the help or the mistake, the latter without colours if the words ask for JSON. A join ticket in the wrong
/// place is not printed again: it is a secret.
pub(super) fn print_parse_error(error: &clap::Error, mut words: impl Iterator<Item = OsString>) {
    let text = error.to_string();
    let shown = JoinTicket::hide_in(&text);
    if error.use_stderr() && (shown != text || words.any(|word| word == "--json")) {
        write!(std::io::stderr(), "{shown}").ok();
    } else {
        error.print().ok();
    }
}

impl Globals {
    pub(super) fn tls_files(&self) -> TlsFiles {
        let identity = self.cert.clone().map(|cert| (cert.clone(), self.cert_key.clone().unwrap_or(cert)));
        TlsFiles { authorities: self.ca_cert.clone(), identity }
    }

    /// Where members listen, as was said or by default.
    pub(super) fn addresses(&self) -> Vec<Address> {
        if self.addr.is_empty() {
            return vec![Address::from(DEFAULT_ADDR)];
        }
        self.addr.clone()
    }
}

/// Where a node listens unless it is told otherwise.
const DEFAULT_ADDR: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 4600);

/// A command.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Show the cluster and all its nodes; exits with 3 if the node that answers cannot serve
    Status,
    /// Print the address of the web console, and open it in a browser
    #[command(after_help = UI_HELP)]
    Ui(UiArgs),
    /// Print the value of a key, and nothing else
    Get(GetArgs),
    /// Set a key
    #[command(after_help = "Examples:\n  aspen put greeting hello\n  aspen put cert - < cert.pem")]
    Put(PutArgs),
    /// Delete a key, all keys with a prefix, or every key
    Del(DelArgs),
    /// List keys in order, as of one revision
    #[command(
        after_help = "Examples:\n  aspen range --prefix config/\n  aspen range --from a --to c --limit 10 --keys-only"
    )]
    Range(RangeArgs),
    /// Compare keys, then run one of two lists of operations, all or nothing
    #[command(after_help = TXN_HELP)]
    Txn(TxnArgs),
    /// Print changes of keys as they come, or run a command for each of them
    #[command(after_help = WATCH_HELP)]
    Watch(WatchArgs),
    /// Run a command while holding a lock; the command is stopped if the lock is lost
    #[command(after_help = LOCK_HELP)]
    Lock(LockArgs),
    /// Stand for election under a name, print the key that was won, and lead until interrupted
    Elect(ElectArgs),
    /// Grant, renew, show and revoke leases, with which keys end
    #[command(subcommand)]
    Lease(LeaseCommand),
    /// Open the cluster's client port on this machine, from anywhere
    Connect(ConnectArgs),
    /// Add, list and revoke clients, which have a key or a token of their own
    #[command(subcommand)]
    Client(ClientCommand),
    /// Show who changed members, tickets, clients, users and roles, and who made or restored backups
    Audit {
        /// Number of records, counted from the newest; the cluster keeps 10000
        #[arg(long, value_name = "COUNT", default_value_t = 100)]
        limit: usize,
    },
    /// List, add, promote and remove members
    #[command(subcommand)]
    Member(MemberCommand),
    /// Look at single nodes and operate them, through any member
    #[command(subcommand)]
    Node(NodeCommand),
    /// Make a new cluster of the one node at --addr; exits with 3 if it does not serve yet
    Init {
        /// Do it although another cluster answered at this address before
        #[arg(long)]
        force: bool,
    },
    /// Print the ticket of the node at --addr, which others need to reach it; or make, list and revoke those to
    /// join with
    Ticket {
        /// A command about tickets to join with.
        #[command(subcommand)]
        command: Option<TicketCommand>,
    },
    /// Forget history: revisions before this one can no longer be read
    Compact {
        /// The oldest revision to keep
        #[arg(value_name = "REVISION")]
        revision: u64,
    },
    /// Write all keys, as of one revision, to a file; or check one that was written
    #[command(after_help = BACKUP_HELP)]
    Backup(BackupArgs),
    /// Replace all keys by those of a backup, at one revision
    #[command(after_help = RESTORE_HELP)]
    Restore(RestoreArgs),
    /// Copy a running etcd, with its leases, and follow it until interrupted
    #[command(after_help = IMPORT_HELP)]
    Import(ImportArgs),
    /// Put the nodes at --addr under load, and measure them
    #[command(after_help = BENCH_HELP)]
    Bench(BenchArgs),
}

const UI_HELP: &str = "\
It picks a member of --addr that answers. The browser is the command in BROWSER, or else xdg-open where there
is a display. The address holds no secret: the console asks for the token.";

const WATCH_HELP: &str = "\
The command gets ASPEN_EVENT (put or delete), ASPEN_KEY, ASPEN_VALUE and ASPEN_REVISION, and runs for one
change after the other. A variable is not set if it would have a zero byte or more than 127 KiB.
A watch goes on where it was when a node fails. Without --timeout it waits for a cluster that is down.

Examples:
  aspen watch --prefix config/
  aspen watch --prefix config/ --from 1200 --json
  aspen watch certificate -- systemctl reload nginx";

const LOCK_HELP: &str = "\
The lock ends with the command, or a while after this machine is gone (--ttl). Clients of etcd that lock the
same name wait for each other and for this one. If the lock cannot be kept, the command and its descendants get
SIGTERM before others can have the lock, and SIGKILL when they can. If aspen itself is killed, only the
command gets SIGTERM. --timeout limits each request, not the wait for the lock.

Example:
  aspen lock backups -- /usr/local/bin/nightly-backup";

const BACKUP_HELP: &str = "\
A backup holds keys, values, revisions and leases, but no history and no members. It is checked while it
comes in, and stands under its name only once all of it is on the disk.

Examples:
  aspen backup monday.aspen
  aspen backup --check monday.aspen";

const RESTORE_HELP: &str = "\
The whole file is checked before anything is sent. The cluster takes reads and writes until the keys of the
backup are all there; then they replace what it holds, in one step. Its revision moves forward, beyond any
that it or the cluster of the backup can have had: who reads or watches from an older one is told so.

Examples:
  aspen restore monday.aspen
  aspen restore monday.aspen --replace";

const IMPORT_HELP: &str = "\
The cluster at --addr must be empty. It gets all keys as of one revision, then each change as it comes. Revisions
are this cluster's own: programs that keep some, as the API server of Kubernetes does, are started anew.
To move the programs, stop them, interrupt this command, and then start them on this cluster.

Example:
  aspen import http://old:2379";

const BENCH_HELP: &str = "\
It writes keys that begin with --key-prefix and leaves them there. Each client has one request under way.
Clients are dealt out to the connections, and those to the addresses of --addr. A connection carries one
request at a time.

Examples:
  aspen bench --clients 64
  aspen bench --mix put=10,get=90 --value-size 4096 --duration 30
  aspen bench --rate 1000 --histogram latency.hlog --json";

const TXN_HELP: &str = r#"The transaction is the "txn" of POST /write, as docs/http-api.md describes it.

Example, which takes a lock unless somebody holds it:
  echo '{
    "compare": [{"key": "lock", "target": "version", "op": "equal", "number": 0}],
    "success": [{"put": {"key": "lock", "value": "me"}}],
    "failure": [{"get": {"key": "lock"}}]
  }' | aspen txn"#;

fn parse_seconds(text: &str) -> Result<Duration, String> {
    let seconds: f64 =
        text.parse().map_err(|_| "it must be a number of seconds, such as 5 or 0.5".to_owned())?;
    match Duration::try_from_secs_f64(seconds) {
        Ok(timeout) if timeout >= Duration::from_millis(1) && timeout <= Duration::from_secs(86_400) => {
            Ok(timeout)
        }
        _ => Err("it must be more than 0 seconds and at most a day".to_owned()),
    }
}
