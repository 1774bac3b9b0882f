//! The table of all settings.
//!
//! `docs/reference/configuration.md` and `aspen.example.toml` are generated from it by `tests/it/reference.rs`.

use aspen_model::limits::{REQUEST_MAX_BYTES, TXN_OPS_MAX_COUNT};
use aspen_raft::consensus::snapshot_policy::SNAPSHOT_EVERY_BYTES;
use aspen_raft::consensus::start::{SNAPSHOT_EVERY_ENTRIES, VERSION_RAISED_AFTER_MS};
use aspen_raft::service::compactor::HISTORY_MIN_AGE_S;
use aspen_raft::service::disk::abandoned_restore::RESTORE_IDLE_TIMEOUT_S;
use aspen_store::{CACHE_DEFAULT_BYTES, CHECKPOINT_INTERVAL_MS};

use crate::logging;

/// Pause between two scrubs by default. Corruption is rare, and a restart checks everything as well.
pub(super) const SCRUB_INTERVAL_S: u64 = 6 * 60 * 60;

/// A setting.
#[derive(Debug)]
pub struct Key {
    /// Its name; keys of a table are written `table.key`.
    pub name: &'static str,
    /// Its type, for the layers that hold text only.
    pub(super) kind: Kind,
    /// Its value if no layer sets it.
    pub(super) default: Default,
    /// Its valid values, as a phrase that follows "Allowed:".
    pub allowed: &'static str,
    /// What it does, in sentences of Markdown.
    pub description: &'static str,
}

/// The type of a key's value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Text,
    Number,
    List,
    Flag,
}

/// The value of a key that no layer sets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Default {
    /// There is none. The example is a value in TOML.
    Unset {
        example: &'static str,
    },
    Text(&'static str),
    Number(u64),
    EmptyList,
    No,
    /// It depends on `network_profile`.
    Profile,
}

impl Key {
    /// The name of the environment variable that sets the key.
    pub fn variable(&self) -> String {
        format!("ASPEN_{}", self.name.replace('.', "__").to_uppercase())
    }

    /// A value in TOML, if the key has no default.
    pub fn example(&self) -> Option<&'static str> {
        match self.default {
            Default::Unset { example } => Some(example),
            _ => None,
        }
    }
}

/// Every setting, tables last, in the order in which they are printed.
pub const KEYS: &[Key] = &[
    Key {
        name: "node_id",
        kind: Kind::Number,
        default: Default::Unset { example: "1" },
        allowed: "a whole number from 1 to 4294967295",
        description: "The ID of this node in its cluster. It is fixed once the data directory exists. If \
            it is not set, the node uses the stored ID, the ID that the cluster assigns when the node \
            joins with a ticket, the ID that `peers` lists for its key, or 1.",
    },
    Key {
        name: "data_dir",
        kind: Kind::Text,
        default: Default::Text("./aspen-data"),
        allowed: "the path of a directory",
        description: "The directory for the node's log, state, snapshots and identity. If it is missing, \
            the node creates it with access for its owner only.",
    },
    Key {
        name: "http_addr",
        kind: Kind::Text,
        default: Default::Text("127.0.0.1:4600"),
        allowed: "an IP address or localhost, and a port, such as 127.0.0.1:4600 or [::1]:4600",
        description: "The address of the client port, which serves the HTTP API, etcd's API and the web \
            console. An address other than loopback requires `http_token_file` or `client_ca`.",
    },
    Key {
        name: "advertise_client_urls",
        kind: Kind::List,
        default: Default::EmptyList,
        allowed: "up to 16 URLs with a scheme, a host and a port, such as https://berlin.example.com:4600",
        description: "The URLs that etcd's member list shows for this node. If the list is empty, the node \
            advertises `http_addr`, with an address of this machine in place of `0.0.0.0` or `[::]`.",
    },
    Key {
        name: "allowed_hosts",
        kind: Kind::List,
        default: Default::EmptyList,
        allowed: "host names without a port, such as aspen.internal, or * for all",
        description: "Additional host names that a node without a token accepts in requests. It always \
            accepts localhost, IP addresses, its advertised names and the names in its TLS certificate.",
    },
    Key {
        name: "metrics_addr",
        kind: Kind::Text,
        default: Default::Unset { example: r#""127.0.0.1:2381""# },
        allowed: "an IP address and a TCP port, such as 127.0.0.1:2381 or 0.0.0.0:2381",
        description: "The address of a second port that serves only health probes and metrics, over plain \
            HTTP and without a token.",
    },
    Key {
        name: "http_token_file",
        kind: Kind::Text,
        default: Default::Unset { example: r#""/run/secrets/aspen-http-token""# },
        allowed: "the path of a file with mode 0600 that holds one line of visible ASCII characters, or \
            two lines during a rotation",
        description: "The file with the bearer token that requests must carry. During a rotation, a second \
            line holds a second valid token. If it is not set, the node uses the systemd credential \
            `http-token`; without that, it requires no token.",
    },
    Key {
        name: "tls_cert",
        kind: Kind::Text,
        default: Default::Unset { example: r#""/etc/aspen/cert.pem""# },
        allowed: "the path of a PEM file with a certificate, together with tls_key",
        description: "The TLS certificate of the client port, followed by any intermediate certificates. \
            With it, the port refuses plain HTTP. The node reloads the file when it changes.",
    },
    Key {
        name: "tls_key",
        kind: Kind::Text,
        default: Default::Unset { example: r#""/etc/aspen/key.pem""# },
        allowed: "the path of a PEM file with a private key, together with tls_cert",
        description: "The private key of `tls_cert`. The node reloads the file when it changes.",
    },
    Key {
        name: "client_ca",
        kind: Kind::Text,
        default: Default::Unset { example: r#""/etc/aspen/clients.pem""# },
        allowed: "the path of a PEM file with CA certificates, together with tls_cert",
        description: "The CAs for client certificates. If it is set, every client must present a \
            certificate that one of them has signed.",
    },
    Key {
        name: "iroh_addr",
        kind: Kind::Text,
        default: Default::Text("0.0.0.0:4601"),
        allowed: "an IP address and a UDP port, such as 0.0.0.0:4601 or [::]:4601",
        description: "The address of the peer port, which other nodes and `aspen connect` use.",
    },
    Key {
        name: "iroh_relay",
        kind: Kind::Text,
        default: Default::Text("disabled"),
        allowed: "disabled, n0, or the URL of a relay such as https://relay.example.com",
        description: "The relay through which nodes reach this one if they find no direct path. `n0` \
            selects the public relays of n0, the makers of iroh. With `disabled`, the node contacts no \
            outside service.",
    },
    Key {
        name: "iroh_paths",
        kind: Kind::Text,
        default: Default::Text("all"),
        allowed: "all or relay",
        description: "The network paths to other nodes. `all` prefers direct paths and falls back to a \
            relay. `relay` uses only relays and opens no UDP port.",
    },
    Key {
        name: "serve_relay",
        kind: Kind::Text,
        default: Default::Unset { example: r#""192.0.2.1:4602""# },
        allowed: "an IP address and a TCP port, such as 192.0.2.1:4602; 0.0.0.0:4602 together with \
            iroh_relay",
        description: "The address at which this node serves a relay, over plain HTTP, to members, \
            configured peers and clients. They set `iroh_relay` to its URL. This node uses the relay too, \
            unless its own `iroh_relay` names another one.",
    },
    Key {
        name: "iroh_mdns",
        kind: Kind::Flag,
        default: Default::No,
        allowed: "true or false",
        description: "Whether the node announces its public key and addresses on the local network by \
            multicast DNS, and looks for known nodes there. With it, members find each other even if all \
            of their addresses have changed.",
    },
    Key {
        name: "secret_key_file",
        kind: Kind::Text,
        default: Default::Unset { example: r#""/run/secrets/aspen-key""# },
        allowed: "the path of a file with mode 0600, written by `aspen-node keygen`",
        description: "The file with the node's secret key. If it is not set, the node uses the systemd \
            credential `iroh-secret-key`, or else the file of that name in the data directory, which it \
            generates at its first start.",
    },
    Key {
        name: "peers",
        kind: Kind::List,
        default: Default::EmptyList,
        allowed: "tickets of other nodes, from the file `endpoint` in their data directories; in a \
            configuration file, also tables of node_id, public_key (64 hex digits), addresses (such as \
            [\"10.0.0.1:4601\", \"berlin.example.com:4601\"]) and relay_url",
        description: "Other nodes that this node accepts connections from and knows how to reach. A table \
            describes a node that has not run yet, and may omit `addresses` or `relay_url`: `{ node_id = \
            2, public_key = \"7662…\", addresses = [\"10.0.0.2:4601\"] }`. Host names are resolved again while \
            a node is unreachable. A new node takes its ID from its own entry, so all nodes can share one \
            configuration.",
    },
    Key {
        name: "client_keys",
        kind: Kind::List,
        default: Default::EmptyList,
        allowed: "public keys of clients, each 64 hex digits as `aspen-node keygen` prints them; in a \
            configuration file, also tables of name, public_key, roles, prefixes, ranges and read_only",
        description: "Clients that may use `aspen connect`, in addition to those that were added to the \
            cluster. A bare public key may read and write all keys. A table restricts the permissions: `{ \
            name = \"ci\", public_key = \"b95f…\", prefixes = [\"ci/\"], read_only = true }`.",
    },
    Key {
        name: "bootstrap",
        kind: Kind::Text,
        default: Default::Text("auto"),
        allowed: "auto, manual or static",
        description: "How a new node gets its cluster. With `auto`, it creates a single-node cluster \
            unless it has peers, a join ticket or `initial_cluster`. With `manual`, it creates none: it waits for \
            `aspen init` or for a leader to add it, or joins the cluster at `initial_cluster`. With `static`, it forms a cluster with its `peers`, each of which must also use \
            `static` and list all the others.",
    },
    Key {
        name: "initial_cluster",
        kind: Kind::List,
        default: Default::EmptyList,
        allowed: "2 to 15 host names or IP addresses, each with an optional UDP port, such as berlin,paris,rome:4601",
        description: "The hosts of all nodes, this one included. The default port is that of `iroh_addr`. New nodes \
            with the same list and the same cluster secret form one cluster. A node that lost its data directory \
            joins again as a new member, and replaces the old one.",
    },
    Key {
        name: "cluster_secret_file",
        kind: Kind::Text,
        default: Default::Unset { example: r#""/run/secrets/aspen-cluster-secret""# },
        allowed: "the path of a file with mode 0600 that holds 32 or more random ASCII characters, together with \
            initial_cluster",
        description: "The file with the secret that the nodes of `initial_cluster` share. Anyone who has it can \
            become a member. If it is not set, the node uses the systemd credential `cluster-secret`.",
    },
    Key {
        name: "join_ticket_file",
        kind: Kind::Text,
        default: Default::Unset { example: r#""/run/secrets/aspen-join-ticket""# },
        allowed: "the path of a file with mode 0600 that holds a ticket from `aspen ticket new`",
        description: "The file with the ticket that a new node uses to join a cluster and get its ID. The \
            node ignores the file once it has joined. If it is not set, the node uses the systemd \
            credential `join-ticket`, if there is one.",
    },
    Key {
        name: "learner",
        kind: Kind::Flag,
        default: Default::No,
        allowed: "true or false",
        description: "Whether a node that joins with a ticket stays a learner until an operator promotes \
            it. Otherwise it becomes a voter once it has caught up.",
    },
    Key {
        name: "leader_priority",
        kind: Kind::Number,
        default: Default::Number(aspen_model::LEADER_PRIORITY_DEFAULT as u64),
        allowed: "a whole number from 0 to 1000",
        description: "The leader transfers the leadership to the healthy voter with the highest priority, \
            if that is higher than its own. A voter with priority 0 leads only until another one can. The \
            backend `hiqlite` ignores it.",
    },
    Key {
        name: "storage",
        kind: Kind::Text,
        default: Default::Text("redb"),
        allowed: "redb or memory",
        description: "Where the node stores its data. `redb` uses the data directory. `memory` writes no \
            key or value to disk, and loses all data when the node exits.",
    },
    Key {
        name: "control_backend",
        kind: Kind::Text,
        default: Default::Text("raft"),
        allowed: "raft or hiqlite",
        description: "The backend that replicates the data. `hiqlite` requires a build with that feature, \
            and lacks etcd's API, watches, leases and more (see `docs/backends.md`).",
    },
    Key {
        name: "log_format",
        kind: Kind::Text,
        default: Default::Text("auto"),
        allowed: "auto, text or json",
        description: "The format of log lines. `auto` writes to the journal under systemd, and text \
            elsewhere. `text` and `json` write to standard error.",
    },
    Key {
        name: "log_filter",
        kind: Kind::Text,
        default: Default::Text(logging::DEFAULT_FILTER),
        allowed: "a level (off, error, warn, info, debug or trace) and target=level pairs, separated by commas, \
            such as info,aspen_transport=debug",
        description: "Which log lines are written. A target is the beginning of a module path, so `aspen` \
            selects all of Aspen. Up to `info`, a level without a target leaves noisy libraries at their quiet \
            defaults; name a library to see more of it, as in `info,openraft=info`. A plain `debug` or `trace` \
            applies to all libraries.",
    },
    Key {
        name: "network_profile",
        kind: Kind::Text,
        default: Default::Text("lan"),
        allowed: "lan or wan",
        description: "The default heartbeat interval and timeouts. `lan` also suits sites with round trips of up \
            to 300 ms. Use `wan` for slower links, or for links that pause for seconds.",
    },
    Key {
        name: "threads",
        kind: Kind::Number,
        default: Default::Unset { example: "4" },
        allowed: "a whole number from 1 to 1024",
        description: "The number of threads that serve clients and peers. Disk I/O runs on further threads. \
            If it is not set, the node uses one thread with up to two cores, or else one for each core.",
    },
    Key {
        name: "raft.heartbeat_interval_ms",
        kind: Kind::Number,
        default: Default::Profile,
        allowed: "10 or more milliseconds",
        description: "The time between two heartbeats of the leader.",
    },
    Key {
        name: "raft.election_timeout_min_ms",
        kind: Kind::Number,
        default: Default::Profile,
        allowed: "milliseconds, at least twice the heartbeat interval",
        description: "The shortest election timeout. An election that fails is repeated after a random \
            time between the shortest and the longest timeout.",
    },
    Key {
        name: "raft.election_timeout_max_ms",
        kind: Kind::Number,
        default: Default::Profile,
        allowed: "milliseconds, more than election_timeout_min_ms and at most 60000",
        description: "The longest election timeout. A follower starts an election if it has not heard from the \
            leader for this time, or for up to twice as long if the leader's heartbeats were irregular.",
    },
    Key {
        name: "raft.version_raised_after_ms",
        kind: Kind::Number,
        default: Default::Number(VERSION_RAISED_AFTER_MS),
        allowed: "0 to 2678400000 (31 days) milliseconds",
        description: "The time from the last start of any member until the leader raises the cluster \
            version to the newest that all members support. After that, an upgrade cannot be rolled back.",
    },
    Key {
        name: "raft.snapshot_every_entries",
        kind: Kind::Number,
        default: Default::Number(SNAPSHOT_EVERY_ENTRIES),
        allowed: "1 to 39999 entries",
        description: "The number of applied log entries after which the node purges old entries. A \
            large state waits longer: the number is multiplied by the state's size in units of 32 MiB, by \
            ten at most. With fewer than three voters, the node takes a snapshot first, and a large state \
            also waits until the log has outgrown the last one.",
    },
    Key {
        name: "raft.snapshot_every_bytes",
        kind: Kind::Number,
        default: Default::Number(SNAPSHOT_EVERY_BYTES),
        allowed: "1048576 (1 MiB) to 17179869184 (16 GiB) bytes",
        description: "The size of applied writes after which the node purges old log entries, however \
            few they are. With fewer than three voters, a large state waits longer.",
    },
    Key {
        name: "storage_options.cache_bytes",
        kind: Kind::Number,
        default: Default::Number(CACHE_DEFAULT_BYTES),
        allowed: "1048576 (1 MiB) to 1099511627776 (1 TiB) bytes",
        description: "The size of the page cache for `state.redb`.",
    },
    Key {
        name: "storage_options.checkpoint_interval_ms",
        kind: Kind::Number,
        default: Default::Number(CHECKPOINT_INTERVAL_MS),
        allowed: "100 to 600000 milliseconds",
        description: "The longest time between two durable checkpoints of the state. After a crash, the \
            node replays newer writes from its log, so this setting does not affect durability.",
    },
    Key {
        name: "storage_options.disk_reserve_bytes",
        kind: Kind::Number,
        default: Default::Unset { example: "1073741824" },
        allowed: "8388608 (8 MiB) to 1099511627776 (1 TiB) bytes",
        description: "The disk space that is reserved for deletes and compaction. If less is free, writes \
            that add data are refused. If it is not set, the reserve is an eighth of the disk, from 16 MiB \
            to 1 GiB.",
    },
    Key {
        name: "storage_options.scrub_interval_s",
        kind: Kind::Number,
        default: Default::Number(SCRUB_INTERVAL_S),
        allowed: "1 to 2678400 (31 days) seconds",
        description: "The pause between two scrubs. A scrub reads all data on disk slowly in the \
            background and checks it for corruption.",
    },
    Key {
        name: "kv.history_revisions",
        kind: Kind::Number,
        default: Default::Unset { example: "100000" },
        allowed: "1 to 1000000000 revisions",
        description: "The number of revisions that automatic compaction keeps, whatever their age and \
            size. If it is not set, the cluster keeps the last `kv.history_min_age_s` unless a disk is short of \
            space, and older history up to 100,000 revisions in all and 256 MiB.",
    },
    Key {
        name: "kv.history_min_age_s",
        kind: Kind::Number,
        default: Default::Number(HISTORY_MIN_AGE_S),
        allowed: "1 to 31622400 (366 days) seconds",
        description: "The time for which automatic compaction keeps all history, unless a disk is short of space \
            or `kv.history_revisions` is set.",
    },
    Key {
        name: "kv.restore_idle_timeout_s",
        kind: Kind::Number,
        default: Default::Number(RESTORE_IDLE_TIMEOUT_S),
        allowed: "1 to 2592000 (30 days) seconds",
        description: "The time after which the leader aborts a restore or an import that has stopped \
            uploading, and discards the upload.",
    },
    Key {
        name: "kv.max_txn_ops",
        kind: Kind::Number,
        default: Default::Number(TXN_OPS_MAX_COUNT as u64),
        allowed: "1 to 65536 operations",
        description: "The maximum number of comparisons in a transaction, and of operations in each of its \
            branches. The member that accepts a request enforces it, so use the same value on all members.",
    },
    Key {
        name: "kv.max_request_bytes",
        kind: Kind::Number,
        default: Default::Number(REQUEST_MAX_BYTES as u64),
        allowed: "1024 (1 KiB) to 10485760 (10 MiB) bytes",
        description: "The maximum encoded size of a write. The member that accepts a request enforces it, \
            so use the same value on all members.",
    },
    Key {
        name: "hiqlite.mode",
        kind: Kind::Text,
        default: Default::Text("embedded"),
        allowed: "embedded or remote",
        description: "Whether this process is a node of the Hiqlite cluster (`embedded`) or a client of \
            one (`remote`).",
    },
    Key {
        name: "hiqlite.raft_addr",
        kind: Kind::Text,
        default: Default::Text("127.0.0.1:4602"),
        allowed: "an IP address and a TCP port that the other nodes can reach, such as 10.0.0.1:4602",
        description: "The address at which an embedded node listens for Raft traffic. It must not change \
            once the node is a member.",
    },
    Key {
        name: "hiqlite.api_addr",
        kind: Kind::Text,
        default: Default::Text("127.0.0.1:4603"),
        allowed: "an IP address and a TCP port that the other nodes can reach, such as 10.0.0.1:4603",
        description: "The address at which an embedded node listens for Hiqlite's clients. It must not \
            change once the node is a member.",
    },
    Key {
        name: "hiqlite.nodes",
        kind: Kind::List,
        default: Default::EmptyList,
        allowed: "addresses with a host and a port, such as db1.example:4603",
        description: "The API addresses of the Hiqlite cluster's nodes, for the mode `remote`.",
    },
    Key {
        name: "hiqlite.secret_raft_file",
        kind: Kind::Text,
        default: Default::Unset { example: r#""/etc/aspen/hiqlite-raft""# },
        allowed: "the path of a file with mode 0600 that holds 16 or more visible ASCII characters",
        description: "The file with the secret that embedded nodes authenticate each other with. It must \
            be the same on all of them. If it is not set, the node uses the systemd credential \
            `hiqlite-secret-raft`.",
    },
    Key {
        name: "hiqlite.secret_api_file",
        kind: Kind::Text,
        default: Default::Unset { example: r#""/etc/aspen/hiqlite-api""# },
        allowed: "the path of a file with mode 0600 that holds 16 or more visible ASCII characters",
        description: "The file with the secret of Hiqlite's API. It must be the same on all nodes and \
            clients. If it is not set, the node uses the systemd credential `hiqlite-secret-api`.",
    },
    Key {
        name: "hiqlite.tls",
        kind: Kind::Text,
        default: Default::Text("off"),
        allowed: "off, self-signed or verified",
        description: "TLS for Hiqlite's connections. `self-signed` encrypts them but does not verify \
            certificates. `verified` checks certificates against the system's CAs, and works only in the \
            mode `remote`.",
    },
];
