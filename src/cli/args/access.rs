//! Arguments of the commands about clients.

use std::net::SocketAddr;
use std::path::PathBuf;

use aspen_model::PublicKey;
use clap::{Args, Subcommand};

use super::cluster::ttl_s;

/// A command about clients.
#[derive(Debug, Subcommand)]
pub enum ClientCommand {
    /// Admit a client, and print its ticket for `aspen connect`, or its token
    #[command(after_help = ADD_HELP)]
    Add(AddClientArgs),
    /// List the clients and their rights
    List,
    /// Revoke a client's key, token or ticket, and end its connections and watches
    Revoke {
        /// The client's name
        name: String,
    },
}

/// Arguments of `aspen client add`.
#[derive(Debug, Args)]
pub struct AddClientArgs {
    /// Its name in lists and in the audit log
    pub name: String,
    /// Allow the keys that begin with this; repeatable
    #[arg(long, value_parser = clap::builder::NonEmptyStringValueParser::new())]
    pub prefix: Vec<String>,
    /// Allow the keys from FROM up to, and without, TO; repeatable
    #[arg(long, num_args = 2, value_names = ["FROM", "TO"])]
    pub range: Vec<String>,
    /// Allow what this role allows (`etcdctl role list`); the role root administers the cluster; repeatable
    #[arg(long)]
    pub role: Vec<String>,
    /// Allow reading and watching only
    #[arg(long)]
    pub read_only: bool,
    /// Print a bearer token instead of a ticket, for a program that reaches a node directly
    #[arg(long, group = "credential")]
    pub token: bool,
    /// Admit this key, as `aspen-node keygen` printed it; the ticket is then no secret
    #[arg(long, value_name = "KEY", group = "credential")]
    pub public_key: Option<PublicKey>,
    /// Time within which the ticket must be used, such as 30m or 7d [default: 1h]
    #[arg(long, value_name = "TIME", value_parser = ttl_s, group = "credential")]
    pub ttl: Option<u64>,
}

/// Arguments of `aspen connect`.
#[derive(Debug, Args)]
#[command(after_help = CONNECT_HELP)]
pub struct ConnectArgs {
    /// The ticket that `aspen client add` printed; with an admitted --key-file, also the ticket of any node
    #[arg(required_unless_present = "ticket_file")]
    pub ticket: Option<String>,
    /// Read the ticket from a file, which keeps it out of the list of processes
    #[arg(long, value_name = "FILE", conflicts_with = "ticket")]
    pub ticket_file: Option<PathBuf>,
    /// Loopback address to open; programs for etcd expect 127.0.0.1:2379
    #[arg(long, value_name = "IP:PORT", default_value_t = super::DEFAULT_ADDR, value_parser = loopback)]
    pub listen: SocketAddr,
    /// File of mode 0600 with this client's secret key [default: one is made in --state-dir]
    #[arg(long, value_name = "FILE")]
    pub key_file: Option<PathBuf>,
    /// Directory for the key and the members' addresses [default: ~/.local/state/aspen/connect]
    #[arg(long, value_name = "DIR")]
    pub state_dir: Option<PathBuf>,
}

const ADD_HELP: &str = "\
Without --prefix, --range and --role, the client may use all keys. It administers nothing without --role root.
A ticket admits the first machine that uses it. Tickets and tokens are shown only once.

Examples:
  aspen client add laptop --role root
  aspen client add ci --prefix builds/
  aspen client add dashboard --read-only --token > dashboard.token";

const CONNECT_HELP: &str = "\
It needs no route to a node, and moves to another member when its member fails. The first run binds the ticket
to a key on this machine, and the same command works from then on. Every program on this machine can use the
port with the client's rights.

Examples:
  aspen connect aspenclient… &
  aspen get greeting
  etcdctl --endpoints 127.0.0.1:4600 get greeting";

fn loopback(text: &str) -> Result<SocketAddr, String> {
    let addr: SocketAddr = text.parse().map_err(|_| "it must be like 127.0.0.1:2379")?;
    if !addr.ip().to_canonical().is_loopback() {
        return Err("it must be a loopback address, because the port asks for no token".to_owned());
    }
    Ok(addr)
}
