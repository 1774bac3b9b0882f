//! The command line of `aspen-node`.
//!
//! Flags are kept as text: the same table and the same checks as for the other layers apply, so that
//! an error reads the same wherever a value was set. The names are stable.

use std::path::PathBuf;

use clap::{Parser, Subcommand};

use super::etcd_flags::EtcdFlags;

const EXAMPLES: &str = "\
Examples:
  Start a single-node cluster:
    aspen-node
  Start a cluster of three, with the same command on each host:
    aspen-node --initial-cluster berlin,paris,rome --cluster-secret-file ./cluster-secret
  Add a second node on the same machine:
    aspen-node --data-dir ./node-2 --http-addr 127.0.0.1:4610 --iroh-addr 0.0.0.0:4611 \\
      --join \"$(aspen ticket new)\"
  Print all settings and where each one comes from:
    aspen-node --print-config
  Check the data directory of a stopped node for corruption:
    aspen-node verify --data-dir ./aspen-data

Settings can also be given in a TOML file (http_addr) or in the environment (ASPEN_HTTP_ADDR). Flags
override the file, and the file overrides the environment. Raft timings, storage options, history
retention and Hiqlite's settings have few flags: set them in a table of the file, or in a variable such as
ASPEN_RAFT__HEARTBEAT_INTERVAL_MS. docs/reference/configuration.md describes every setting.

SIGHUP reloads the log filter, leader priority, peers, client keys, token and TLS files, and logs which other
changes need a restart. SIGTERM and SIGINT stop the node gracefully.

Exit codes:
  0  the node stopped on request
  1  the node failed
  2  the flags or settings are invalid, or the node lost its data; do not restart it automatically";

const VERIFY_CODES: &str = "\
Exit codes:
  0  no corruption was found
  1  a file is corrupt or unreadable
  2  nothing was checked: the node is running, there is no data, or a newer Aspen wrote it";

const REPAIR_CODES: &str = "\
Corrupt files are kept under another name. A corrupt log or corrupt metadata cannot be repaired, because
the node must not vote again with what is left. The command then prints the steps to replace the node.

Exit codes:
  0  the state was repaired, or needed no repair
  1  the data cannot be repaired
  2  nothing was changed: the node is running, there is no data, or a newer Aspen wrote it";

const RECOVER_CODES: &str = "\
The node keeps its data and its ID, and becomes the only member of a cluster with a new cluster ID.
Acknowledged writes that never reached this node are lost. If a majority can still come back, wait for it
instead.

Exit codes:
  0  the cluster was recovered, or the preview was printed
  1  the recovery failed partway; run it again
  2  the recovery was refused, and nothing was changed";

/// Run a node of Aspen, a replicated key-value store.
///
/// Without flags, it starts a single-node cluster with its data in ./aspen-data. It listens for clients on
/// 127.0.0.1:4600 and for other nodes on UDP port 4601.
#[derive(Clone, Debug, Default, Parser)]
#[command(name = "aspen-node", version, after_help = EXAMPLES, args_conflicts_with_subcommands = true)]
pub struct Flags {
    /// What to do instead of running a node.
    #[command(subcommand)]
    pub command: Option<Command>,

    /// TOML file with settings [default: the file in ASPEN_CONFIG, or none]
    #[arg(long, value_name = "FILE")]
    pub config: Option<PathBuf>,

    /// Node ID, 1 or greater. It is fixed once the data directory exists [default: the stored ID, or 1]
    #[arg(long, value_name = "N", allow_negative_numbers = true)]
    pub node_id: Option<String>,

    /// Data directory; created if it is missing [default: ./aspen-data]
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<String>,

    /// Address for HTTP and gRPC clients. Any but loopback requires --http-token-file or --client-ca [default:
    /// 127.0.0.1:4600]
    #[arg(long, value_name = "IP:PORT")]
    pub http_addr: Option<String>,

    /// Comma-separated URLs that the member list shows for this node, such as `https://berlin.example.com:4600`
    /// [default: --http-addr, with an address of this machine in place of 0.0.0.0]
    #[arg(long, value_name = "URL,...", value_delimiter = ',')]
    pub advertise_client_urls: Vec<String>,

    /// Comma-separated host names that a node without a token accepts, or * for all. It always accepts
    /// localhost, IP addresses, its advertised names and its certificate's names
    #[arg(long, value_name = "NAME,...", value_delimiter = ',')]
    pub allowed_hosts: Vec<String>,

    /// Also serve health probes and metrics at this address, over plain HTTP and without a token [default:
    /// none]
    #[arg(long, value_name = "IP:PORT")]
    pub metrics_addr: Option<String>,

    /// File with the bearer token that clients must send, with mode 0600 [default: the systemd credential
    /// http-token, or no token]
    #[arg(long, value_name = "FILE")]
    pub http_token_file: Option<String>,

    /// PEM file with the TLS certificate for HTTP and gRPC; reloaded when it changes [default: no TLS]
    #[arg(long, value_name = "FILE")]
    pub tls_cert: Option<String>,

    /// PEM file with the private key of --tls-cert
    #[arg(long, value_name = "FILE")]
    pub tls_key: Option<String>,

    /// PEM file with CA certificates; every client must present a certificate signed by one of them
    #[arg(long, value_name = "FILE")]
    pub client_ca: Option<String>,

    /// UDP address for other nodes [default: 0.0.0.0:4601]
    #[arg(long, value_name = "IP:PORT")]
    pub iroh_addr: Option<String>,

    /// Relay for nodes that have no direct path; n0 selects the public relays [default: disabled]
    #[arg(long, value_name = "disabled|n0|URL")]
    pub iroh_relay: Option<String>,

    /// Network paths to other nodes; relay uses only relays and opens no UDP port [default: all]
    #[arg(long, value_name = "all|relay")]
    pub iroh_paths: Option<String>,

    /// Serve a relay at this address to members, peers and clients. This node uses it too, unless --iroh-relay
    /// names another one [default: none]
    #[arg(long, value_name = "IP:PORT")]
    pub serve_relay: Option<String>,

    /// Announce this node and find known nodes on the local network by multicast DNS, so that members reconnect
    /// even if all of their addresses change
    #[arg(long, num_args = 0, default_missing_value = "true")]
    pub iroh_mdns: Option<String>,

    /// File with the node's secret key, with mode 0600 [default: the systemd credential iroh-secret-key, or a
    /// generated key in the data directory]
    #[arg(long, value_name = "FILE")]
    pub secret_key_file: Option<String>,

    /// Ticket of another node, from the file `endpoint` in its data directory; can be repeated
    #[arg(long, value_name = "TICKET")]
    pub peer: Vec<String>,

    /// Comma-separated tickets of other nodes; can be combined with --peer
    #[arg(long, value_name = "TICKET,...", value_delimiter = ',')]
    pub peers: Vec<String>,

    /// Public key of a client that may read and write all keys through `aspen connect`; can be repeated
    #[arg(long, value_name = "KEY")]
    pub client_key: Vec<String>,

    /// Comma-separated public keys of clients; can be combined with --client-key
    #[arg(long, value_name = "KEY,...", value_delimiter = ',')]
    pub client_keys: Vec<String>,

    /// How a new node gets its cluster: auto creates one unless the node has peers, a join ticket or
    /// --initial-cluster; manual
    /// waits for `aspen init`; static forms one with its peers, which must all list each other [default: auto]
    #[arg(long, value_name = "auto|manual|static")]
    pub bootstrap: Option<String>,

    /// Comma-separated hosts of all nodes, this one included. Nodes with the same list and secret form one cluster,
    /// and a node that lost its data joins it again
    #[arg(long, value_name = "HOST[:PORT],...", value_delimiter = ',')]
    pub initial_cluster: Vec<String>,

    /// File with the secret that the nodes of --initial-cluster share, with mode 0600 [default: the systemd
    /// credential cluster-secret]
    #[arg(long, value_name = "FILE")]
    pub cluster_secret_file: Option<String>,

    /// Join a cluster with a ticket from `aspen ticket new`; the cluster assigns the node ID. The ticket is a
    /// secret, so services should use --join-ticket-file
    #[arg(long, value_name = "TICKET", value_parser = not_blank)]
    pub join: Option<String>,

    /// File with a join ticket, with mode 0600 [default: the systemd credential join-ticket, or none]
    #[arg(long, value_name = "FILE")]
    pub join_ticket_file: Option<String>,

    /// Stay a learner after joining with a ticket, until an operator promotes this node
    #[arg(long, num_args = 0, default_missing_value = "true")]
    pub learner: Option<String>,

    /// Leadership moves to the healthy voter with the highest priority, 0 to 1000; a voter with 0 leads only until
    /// another one can [default: 1]
    #[arg(long, value_name = "N", allow_negative_numbers = true)]
    pub leader_priority: Option<String>,

    /// Where data is stored; memory writes no key to disk and loses all data when the node exits [default:
    /// redb]
    #[arg(long, value_name = "redb|memory")]
    pub storage: Option<String>,

    /// Backend that replicates the data [default: raft]
    #[arg(long, value_name = "raft|hiqlite")]
    pub control_backend: Option<String>,

    /// Default Raft timings: lan for round trips of up to 300 ms, wan for slower links [default: lan]
    #[arg(long, value_name = "lan|wan")]
    pub network_profile: Option<String>,

    /// Number of threads that serve clients and peers [default: 1 with up to two cores, or else one for each core]
    #[arg(long, value_name = "N", allow_negative_numbers = true)]
    pub threads: Option<String>,

    /// Maximum number of operations in a transaction; sets kv.max_txn_ops [default: 128]
    #[arg(long, value_name = "N", allow_negative_numbers = true)]
    pub max_txn_ops: Option<String>,

    /// Maximum size of a write in bytes; sets kv.max_request_bytes [default: 1572864]
    #[arg(long, value_name = "BYTES", allow_negative_numbers = true)]
    pub max_request_bytes: Option<String>,

    /// Log format; auto writes to the journal under systemd, and text elsewhere [default: auto]
    #[arg(long, value_name = "auto|text|json")]
    pub log_format: Option<String>,

    /// Log filter, such as info,aspen_transport=debug [default: info for Aspen, warn or less for
    /// libraries]
    #[arg(long, value_name = "FILTER")]
    pub log_filter: Option<String>,

    /// Validate the configuration and exit with 0 if it is valid, or 2 if it is not
    #[arg(long)]
    pub check_config: bool,

    /// Print every setting and its source as TOML, and exit
    #[arg(long, conflicts_with = "check_config")]
    pub print_config: bool,

    /// Flags under the names that etcd has for them.
    #[command(flatten)]
    pub etcd: EtcdFlags,
}

/// What `aspen-node` does instead of running a node.
#[derive(Clone, Debug, Subcommand)]
pub enum Command {
    /// Generate a secret key, write it to a file with mode 0600, and print its public key
    Keygen {
        /// File to write; it must not exist
        #[arg(long, value_name = "FILE", default_value = "./iroh-secret-key")]
        out: PathBuf,
    },
    /// Check the data directory of a stopped node for corruption, without changing it
    #[command(after_help = VERIFY_CODES)]
    Verify {
        /// Data directory of the stopped node
        #[arg(long, value_name = "DIR", default_value = "./aspen-data")]
        data_dir: PathBuf,
        /// Print the report as JSON
        #[arg(long)]
        json: bool,
    },
    /// Rebuild the corrupt or missing state of a stopped node from its snapshot and log
    #[command(after_help = REPAIR_CODES)]
    Repair {
        /// Data directory of the stopped node
        #[arg(long, value_name = "DIR", default_value = "./aspen-data")]
        data_dir: PathBuf,
        /// Print what would be done, without changing anything
        #[arg(long)]
        dry_run: bool,
    },
    /// Turn a stopped node into a new single-node cluster, after a majority is permanently lost
    #[command(after_help = RECOVER_CODES)]
    Recover {
        /// Data directory of the stopped node
        #[arg(long, value_name = "DIR", default_value = "./aspen-data")]
        data_dir: PathBuf,
        /// Perform the recovery. Without this flag, only print what the node holds and what may be lost
        #[arg(long)]
        yes: bool,
    },
}

impl Flags {
    /// The keys that flags set, lists left out.
    pub(super) fn settings(&self) -> impl Iterator<Item = (&'static str, &str)> {
        [
            ("node_id", &self.node_id),
            ("data_dir", &self.data_dir),
            ("http_addr", &self.http_addr),
            ("metrics_addr", &self.metrics_addr),
            ("http_token_file", &self.http_token_file),
            ("tls_cert", &self.tls_cert),
            ("tls_key", &self.tls_key),
            ("client_ca", &self.client_ca),
            ("iroh_addr", &self.iroh_addr),
            ("iroh_relay", &self.iroh_relay),
            ("iroh_paths", &self.iroh_paths),
            ("serve_relay", &self.serve_relay),
            ("iroh_mdns", &self.iroh_mdns),
            ("secret_key_file", &self.secret_key_file),
            ("bootstrap", &self.bootstrap),
            ("cluster_secret_file", &self.cluster_secret_file),
            ("join_ticket_file", &self.join_ticket_file),
            ("learner", &self.learner),
            ("leader_priority", &self.leader_priority),
            ("storage", &self.storage),
            ("control_backend", &self.control_backend),
            ("network_profile", &self.network_profile),
            ("threads", &self.threads),
            ("log_format", &self.log_format),
            ("log_filter", &self.log_filter),
            ("kv.max_txn_ops", &self.max_txn_ops),
            ("kv.max_request_bytes", &self.max_request_bytes),
        ]
        .into_iter()
        .filter_map(|(name, value)| Some((name, value.as_deref()?)))
    }

    /// The keys that hold lists, each with the pieces of both of its flags. Empty pieces, as of a comma
    /// at the end, are left out.
    pub(super) fn lists(&self) -> impl Iterator<Item = (&'static str, Vec<&str>)> {
        let lists: [(_, &[String], _); 5] = [
            ("peers", &self.peer, &self.peers),
            ("client_keys", &self.client_key, &self.client_keys),
            ("advertise_client_urls", &[], &self.advertise_client_urls),
            ("allowed_hosts", &[], &self.allowed_hosts),
            ("initial_cluster", &[], &self.initial_cluster),
        ];
        lists.into_iter().map(|(name, each, many)| {
            let pieces = each.iter().chain(many).map(|piece| piece.trim());
            (name, pieces.filter(|piece| !piece.is_empty()).collect())
        })
    }

    /// The flag that sets a key, if that key has one.
    pub fn name_of(key: &str) -> String {
        match key {
            "peers" => "--peer or --peers".to_owned(),
            "client_keys" => "--client-key or --client-keys".to_owned(),
            _ => format!("--{}", key.trim_start_matches("kv.").replace('_', "-")),
        }
    }
}

/// An empty ticket is what a failed `aspen ticket new` leaves. Without one, the node would start a cluster of its own.
fn not_blank(ticket: &str) -> Result<String, &'static str> {
    if ticket.trim().is_empty() {
        return Err(
            "the ticket is empty. Run `aspen ticket new` on a member, and pass the word that it prints",
        );
    }
    Ok(ticket.to_owned())
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;
    use crate::config::keys::{self, KEYS};

    #[test]
    fn the_definition_is_sound() {
        Flags::command().debug_assert();
    }

    #[test]
    fn every_key_outside_of_tables_has_its_flag() {
        let command = Flags::command();
        let own = command.get_arguments().filter(|arg| arg.get_help_heading().is_none());
        let flags: Vec<&str> = own.filter_map(|arg| arg.get_long()).collect();
        for key in KEYS.iter().filter(|key| !key.name.contains('.')) {
            assert!(flags.contains(&key.name.replace('_', "-").as_str()), "{} has no flag", key.name);
        }
        let not_settings = ["config", "join", "peer", "client-key", "check-config", "print-config"];
        for flag in flags.iter().filter(|flag| !not_settings.contains(flag)) {
            let sets =
                |key: &keys::Key| Flags::name_of(key.name).split(' ').any(|name| name == format!("--{flag}"));
            assert!(KEYS.iter().any(sets), "--{flag} sets no key");
        }
    }

    #[test]
    fn help_names_the_default_of_every_flag_that_has_one() {
        let help = Flags::command().render_long_help().to_string();
        for key in KEYS.iter().filter(|key| !key.name.contains('.') && key.name != "log_filter") {
            if let keys::Default::Text(default) = key.default {
                assert!(help.contains(&format!("[default: {default}")), "{}: {default}", key.name);
            }
        }
    }

    #[test]
    fn both_flags_of_a_list_mix_and_keep_their_order() {
        let flags = Flags::try_parse_from(["aspen-node", "--peers", "b,c,", "--peer", "a"]).unwrap();
        let lists: Vec<_> = flags.lists().collect();
        assert_eq!(lists[..2], [("peers", vec!["a", "b", "c"]), ("client_keys", vec![])]);
    }

    #[test]
    fn keygen_takes_no_flags_of_a_node() {
        let flags = Flags::try_parse_from(["aspen-node", "keygen"]).unwrap();
        assert!(matches!(flags.command, Some(Command::Keygen { out }) if out.ends_with("iroh-secret-key")));
        assert!(Flags::try_parse_from(["aspen-node", "--node-id", "1", "keygen"]).is_err());
    }

    #[test]
    fn an_empty_join_ticket_is_refused() {
        for ticket in ["", " \n"] {
            let error = Flags::try_parse_from(["aspen-node", "--join", ticket]).unwrap_err();
            assert!(error.to_string().contains("the ticket is empty"), "{error}");
        }
    }
}
