//! The commands of `aspen`. Each has a row in the table below, and a file with its arguments, its checks, its
//! failures and its run.

mod access;
mod backups;
mod changes;
mod cluster;
mod completion;
mod jobs;
mod keys;
mod monitoring;
mod overview;
mod prelude;
mod reach;
mod reading;
mod revisions;
mod row;
mod session;

use clap::{Parser, Subcommand};
use futures::future::LocalBoxFuture;

pub(crate) use self::reach::Reach;
pub(crate) use self::row::{Contact, Row};
pub(crate) use self::session::{Session, cluster_note};
use crate::arguments::Globals;
use crate::failure::{Exit, Failure};
use crate::terminal::Terminal;

/// Defines from one table the enum of all commands, the match that prepares one, and their list in the help.
macro_rules! commands {
    ($($group:literal { $($(#[$attribute:meta])* $name:literal => $variant:ident($arguments:ty), $summary:literal;)* })*) => {
        #[derive(Debug, Subcommand)]
        enum Command {
            $($(#[command(name = $name)] $(#[$attribute])* $variant($arguments),)*)*
        }

        impl Cli {
            pub(crate) fn prepare(self) -> Prepared {
                match self.command {
                    $($(Command::$variant(arguments) => Prepared::new(arguments, self.globals, self.literal),)*)*
                }
            }
        }

        /// Each group's heading, with the name and the summary of each of its commands.
        const GROUPS: &[(&str, &[(&str, &str)])] = &[$(($group, &[$(($name, $summary)),*])),*];
    };
}

commands! {
    "Key commands" {
        "get" => Get(keys::get::GetArgs), "Print the value of one key";
        "range" => Range(keys::range::RangeArgs), "List keys and their values";
        "put" => Put(keys::put::PutArgs), "Set the value of a key";
        "edit" => Edit(keys::edit::EditArgs), "Change the value of a key in your editor";
        "del" => Del(keys::del::DelArgs), "Delete a key, all keys with a prefix, or every key";
        "txn" => Txn(keys::txn::TxnArgs), "Compare and change several keys atomically";
        "watch" => Watch(keys::watch::WatchArgs), "Print changes as they happen, or run a command for each";
    }
    "Coordination commands" {
        "lock" => Lock(jobs::lock::LockArgs), "Run a command while holding a lock";
        "locks" => Locks(jobs::locks::LocksArgs), "List the locks and their holders";
        "register" => Register(jobs::register::RegisterArgs), "Keep a key while a program runs or passes a check";
        "elect" => Elect(jobs::elect::ElectArgs), "Campaign in an election, and stay leader until interrupted";
        #[command(subcommand)]
        "lease" => Lease(jobs::lease::LeaseCommand), "Grant, renew, show and revoke leases";
    }
    "History and backup commands" {
        "history" => History(revisions::history::HistoryArgs), "List past changes with their times";
        "undo" => Undo(revisions::undo::UndoArgs), "Take back a change, and keep all other writes";
        "compact" => Compact(revisions::compact::CompactArgs), "Discard the history before a revision";
        "backup" => Backup(backups::backup::BackupArgs), "Save, verify or list backups";
        "restore" => Restore(backups::restore::RestoreArgs), "Bring back keys from a backup or the history";
        "export" => Export(backups::export::ExportArgs), "Write the keys of a prefix as files or as JSON";
        "import" => Import(backups::import::ImportArgs), "Apply exported files, or copy a running etcd";
    }
    "Monitoring commands" {
        "status" => Status(monitoring::status::StatusArgs), "Show the status of the cluster and its nodes";
        "doctor" => Doctor(monitoring::doctor::DoctorArgs), "Check whether the cluster survives the loss of a member";
        "top" => Top(monitoring::top::TopArgs), "Measure the load by client and by prefix";
        "du" => Du(monitoring::du::DuArgs), "Show which keys take space";
        "ui" => Ui(monitoring::ui::UiArgs), "Open the web console";
        "wait-ready" => WaitReady(monitoring::wait_ready::WaitReadyArgs), "Wait until the local node serves";
        "bench" => Bench(monitoring::bench::BenchArgs), "Measure throughput and latency";
    }
    "Access commands" {
        #[command(subcommand)]
        "context" => Context(access::context::ContextCommand), "Save how to reach a cluster, and switch between clusters";
        "whoami" => Whoami(access::whoami::WhoamiArgs), "Show the cluster, your permissions, and your credentials' sources";
        #[command(subcommand)]
        "client" => Client(access::client::ClientCommand), "Add, change and revoke clients, and rotate their tokens";
        #[command(subcommand)]
        "user" => User(access::user::UserCommand), "Manage users, with their passwords and roles";
        #[command(subcommand)]
        "role" => Role(access::role::RoleCommand), "Manage roles and their permissions";
        #[command(subcommand)]
        "auth" => Auth(access::auth::AuthCommand), "Show, enable or disable the authentication of users";
        "token" => Token(access::token::TokenArgs), "Print the local node's token";
        "ca" => Ca(access::ca::CaArgs), "Print the certificate of the cluster's CA";
        "connect" => Connect(access::connect::ConnectArgs), "Open a local port that tunnels to the cluster";
        "audit" => Audit(access::audit::AuditArgs), "Show the audit log";
    }
    "Cluster commands" {
        "init" => Init(cluster::init::InitArgs), "Bootstrap a new cluster";
        "ticket" => Ticket(cluster::ticket::TicketArgs), "Manage join tickets, or print a node's ticket";
        #[command(subcommand)]
        "member" => Member(cluster::member::MemberCommand), "List and change the members, and transfer leadership";
        #[command(subcommand)]
        "node" => Node(cluster::node::NodeCommand), "Inspect and maintain a single node";
        #[command(subcommand)]
        "peer" => Peer(cluster::peer::PeerCommand), "List or remove a node's peers, or update their addresses";
        #[command(subcommand)]
        "upgrade" => Upgrade(cluster::upgrade::UpgradeCommand), "Finish an upgrade of the cluster";
    }
    "Other commands" {
        "completion" => Completion(completion::CompletionArgs), "Print a completion script for your shell";
    }
}

/// Command-line client for Aspen, a replicated key-value store.
#[derive(Debug, Parser)]
#[command(name = "aspen", version, help_template = help_template(&listing(|_| true)), after_help = AFTER_HELP)]
pub struct Cli {
    /// The flags that every command takes.
    #[command(flatten)]
    globals: Globals,

    /// Run the command although an argument looks like a mistake; the error for such an argument names this
    /// flag
    #[arg(long, global = true, hide = true)]
    literal: bool,

    /// The command.
    #[command(subcommand)]
    command: Command,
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

/// What the arguments of each command implement.
trait Run: Sized + 'static {
    /// Says what kind of command these arguments make.
    fn row(&self) -> Row;

    /// Changes how the command connects, before its connection is resolved.
    fn adapt(&mut self, _: &mut Globals) {}

    /// Refuses arguments that are valid, but probably not what the user meant. `--literal` skips it.
    fn refuse_mistakes(&self) -> Result<(), Failure> {
        Ok(())
    }

    async fn run(self, session: &Session, terminal: &mut Terminal<'_>) -> Result<Exit, Failure>;
}

/// The [`Run::run`] of any command.
type Start =
    Box<dyn for<'a> FnOnce(&'a Session, &'a mut Terminal<'_>) -> LocalBoxFuture<'a, Result<Exit, Failure>>>;

/// A command that is ready to connect and run.
pub(crate) struct Prepared {
    pub globals: Globals,
    pub row: Row,
    /// Whether the arguments are free of mistakes.
    pub checked: Result<(), Failure>,
    pub start: Start,
}

impl Prepared {
    fn new(mut arguments: impl Run, mut globals: Globals, is_literal: bool) -> Self {
        arguments.adapt(&mut globals);
        Self {
            globals,
            row: arguments.row(),
            checked: if is_literal { Ok(()) } else { arguments.refuse_mistakes() },
            start: Box::new(|session, terminal| Box::pin(arguments.run(session, terminal))),
        }
    }
}

/// Lists for the help the commands whose names `is_listed` accepts. clap has no groups of commands.
pub(crate) fn listing(is_listed: impl Fn(&str) -> bool) -> String {
    let group = |(heading, commands): &(&str, &[(&str, &str)])| {
        let rows = commands.iter().filter(|(name, _)| is_listed(name));
        format!(
            "{heading}:{}",
            String::from_iter(rows.map(|(name, summary)| format!("\n  {name:12}{summary}")))
        )
    };
    Vec::from_iter(GROUPS.iter().map(group)).join("\n\n")
        + "\n  help        Show the details and the options of a command"
}

/// Returns clap's template for `aspen --help`, with this list of commands.
pub(crate) fn help_template(commands: &str) -> String {
    ["{about}", "{usage-heading} {usage}", commands, "Global options:\n{options}{after-help}"].join("\n\n")
}
