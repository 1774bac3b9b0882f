//! Arguments of the commands about clients.

use std::net::SocketAddr;
use std::path::PathBuf;

use aspen_model::PublicKey;
use clap::{Args, Subcommand};

use super::duration::ticket_ttl_s;

/// A command about clients.
#[derive(Debug, Subcommand)]
pub enum ClientCommand {
    /// Add a client, and print its ticket for `aspen connect` or its token
    #[command(after_help = ADD_HELP)]
    Add(AddClientArgs),
    /// List the clients and their permissions
    List,
    /// Show one client's permissions and its credential
    #[command(alias = "get", after_help = "Examples:\n  aspen client show app")]
    Show {
        /// The client's name
        name: String,
    },
    /// Add or remove permissions of a client, which keeps its token or key
    #[command(after_help = CHANGE_HELP)]
    Change(ChangeClientArgs),
    /// Give a client a new token with the same permissions, and end its old one
    #[command(after_help = ROTATE_HELP)]
    Rotate {
        /// The client's name
        name: String,
        /// Write the files token and ca.pem into this directory [default: replace the token file that this
        /// command uses, if it is this client's]
        #[arg(long, value_name = "DIR", value_parser = super::home_path())]
        out: Option<PathBuf>,
    },
    /// Revoke a client's key, token or ticket, and close its connections and watches
    #[command(aliases = ["delete", "remove", "del"])]
    Revoke {
        /// The client's name
        name: String,
    },
}

/// Arguments of `aspen client add`.
#[derive(Debug, Args)]
pub struct AddClientArgs {
    /// The client's name, as shown in lists and in the audit log
    pub name: String,
    /// Grant access to the keys with this prefix; repeatable
    #[arg(long, value_parser = clap::builder::NonEmptyStringValueParser::new())]
    pub prefix: Vec<String>,
    /// Allow reads and watches of the keys with this prefix; repeatable
    #[arg(long, value_name = "PREFIX", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    pub read_prefix: Vec<String>,
    /// Grant access to the keys from FROM (inclusive) to TO (exclusive); repeatable
    #[arg(long, num_args = 2, value_names = ["FROM", "TO"])]
    pub range: Vec<String>,
    /// Grant the permissions of this role (`aspen role list`); root may administer the cluster; repeatable
    #[arg(long)]
    pub role: Vec<String>,
    /// Allow only reads and watches
    #[arg(long)]
    pub read_only: bool,
    /// Print a bearer token instead of a ticket, for an application that connects to a node directly
    #[arg(long, group = "credential")]
    pub token: bool,
    /// Write the files token and ca.pem into this directory, and print how to use them instead of the token
    #[arg(long, value_name = "DIR", requires = "token", conflicts_with_all = ["public_key", "ttl"], value_parser = super::home_path())]
    pub out: Option<PathBuf>,
    /// Admit this public key, as printed by `aspen-node keygen`; the ticket then contains no secret
    #[arg(long, value_name = "KEY", group = "credential")]
    pub public_key: Option<PublicKey>,
    /// Time within which the ticket must be used, such as 30m or 7d [default: 1h]
    #[arg(long, value_name = "TIME", value_parser = ticket_ttl_s, group = "credential")]
    pub ttl: Option<u64>,
}

/// Arguments of `aspen client change`.
#[derive(Debug, Args)]
#[command(group = clap::ArgGroup::new("changes").multiple(true).required(true))]
pub struct ChangeClientArgs {
    /// The client's name
    pub name: String,
    /// Allow reads and writes of the keys with this prefix; repeatable
    #[arg(long, group = "changes", value_name = "PREFIX", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    pub add_prefix: Vec<String>,
    /// Allow only reads and watches of the keys with this prefix; repeatable
    #[arg(long, group = "changes", value_name = "PREFIX", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    pub add_read_prefix: Vec<String>,
    /// Remove a prefix of either kind; '' removes the permission for all keys; repeatable
    #[arg(long, group = "changes", value_name = "PREFIX")]
    pub remove_prefix: Vec<String>,
    /// Grant access to the keys from FROM (inclusive) to TO (exclusive); repeatable
    #[arg(long, group = "changes", num_args = 2, value_names = ["FROM", "TO"])]
    pub add_range: Vec<String>,
    /// Remove this range; repeatable
    #[arg(long, group = "changes", num_args = 2, value_names = ["FROM", "TO"])]
    pub remove_range: Vec<String>,
    /// Grant the permissions of this role; repeatable
    #[arg(long, group = "changes", value_name = "ROLE")]
    pub add_role: Vec<String>,
    /// Remove this role; repeatable
    #[arg(long, group = "changes", value_name = "ROLE")]
    pub remove_role: Vec<String>,
    /// Forbid all writes, or with --read-only=false allow them again
    #[arg(long, group = "changes", value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub read_only: Option<bool>,
}

/// Arguments of `aspen ca` and `aspen token`.
#[derive(Debug, Args)]
pub struct SecretArgs {
    /// Derive it from the cluster secret in this file [default: use the files of the node on this machine]
    #[arg(long, value_name = "FILE", value_parser = super::home_path())]
    pub cluster_secret_file: Option<PathBuf>,
}

/// Arguments of `aspen connect`.
#[derive(Debug, Args)]
#[command(after_help = CONNECT_HELP)]
pub struct ConnectArgs {
    /// The ticket printed by `aspen client add`; if the key in --key-file is admitted, any node ticket works
    /// too
    #[arg(required_unless_present = "ticket_file")]
    pub ticket: Option<String>,
    /// Read the ticket from a file, which keeps it out of the process list
    #[arg(long, value_name = "FILE", conflicts_with = "ticket", value_parser = super::home_path())]
    pub ticket_file: Option<PathBuf>,
    /// Loopback address to listen on; etcd clients default to 127.0.0.1:2379
    #[arg(long, value_name = "IP:PORT", default_value_t = super::DEFAULT_ADDR, value_parser = loopback)]
    pub listen: SocketAddr,
    /// Give the client's permissions to all users of this machine, instead of only to root and this user
    #[arg(long)]
    pub open_to_local_users: bool,
    /// File of mode 0600 with this client's secret key [default: generated in --state-dir]
    #[arg(long, value_name = "FILE", value_parser = super::home_path())]
    pub key_file: Option<PathBuf>,
    /// Directory for the key and the members' addresses [default: ~/.local/state/aspen/connect]
    #[arg(long, value_name = "DIR", value_parser = super::home_path())]
    pub state_dir: Option<PathBuf>,
}

const ADD_HELP: &str = "\
Without a prefix, a range or a role, the client may use all keys. Administration requires --role root.
A ticket admits the first machine that uses it. Tickets and tokens are shown only once.

Examples:
  aspen client add laptop --role root
  aspen client add ci --prefix builds/
  aspen client add app --prefix /app/ --read-prefix /web/ --token --out app
  aspen client add dashboard --read-only --token > dashboard.token";

const CHANGE_HELP: &str = "\
The change applies at once, also to the client's open watches. It is one step, and keeps all permissions that it does
not name. A client that loses its last permission may use no key. It needs cluster version 7.

Examples:
  aspen client change app --add-read-prefix /web/
  aspen client change app --remove-prefix /old/ --add-prefix /new/";

const ROTATE_HELP: &str = "\
The old token ends at once, so give the program its new one next. A token file is replaced only if it holds this
client's current token. The new token is saved beside that file before it is sent. After an interruption, repeat the
command. It needs cluster version 6.

Examples:
  aspen client rotate app --out app
  aspen --context home client rotate laptop";

pub(super) const CA_HELP: &str = "\
The certificate is the same on all members, and is no secret. While the cluster secret has two lines, there are
two certificates.

Examples:
  aspen ca > ca.pem
  aspen ca --cluster-secret-file cluster-secret > ca.pem";

pub(super) const TOKEN_HELP: &str = "\
With auto_tls and no token file, the token follows from the first line of the cluster secret. It signs you in to
the console, and is root's password for etcdctl and in a backup of etcd's format. Give each program a token of
its own instead, with `aspen client add`.";

const CONNECT_HELP: &str = "\
The tunnel needs no direct route to a node, and fails over to another member. The first run binds the ticket
to a key on this machine, and the same command works from then on. Root and the user who runs the tunnel can use
the port, with the client's permissions.

Examples:
  aspen connect aspenclient… &
  aspen get greeting
  etcdctl --endpoints 127.0.0.1:4600 get greeting";

fn loopback(text: &str) -> Result<SocketAddr, String> {
    let addr: SocketAddr = text.parse().map_err(|_| "expected IP:PORT, such as 127.0.0.1:2379")?;
    if !addr.ip().to_canonical().is_loopback() {
        return Err("expected a loopback address, because this port requires no token".to_owned());
    }
    Ok(addr)
}
