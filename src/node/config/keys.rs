//! The table of all settings.
//!
//! The flags, the environment variables, the range checks, the handling of reloads and the reference
//! documentation are all derived from this table. `CONTRIBUTING.md` says how to add a setting.

use aspen_model::limits::{
    REQUEST_CEILING_BYTES, REQUEST_MAX_BYTES, TXN_OPS_CEILING_COUNT, TXN_OPS_MAX_COUNT,
};
use aspen_raft::consensus::snapshot_policy::SNAPSHOT_EVERY_BYTES;
use aspen_raft::consensus::start::{REPLICATION_LAG_MAX_ENTRIES, SNAPSHOT_EVERY_ENTRIES};
use aspen_service::maintenance::compactor::HISTORY_MIN_AGE_S;
use aspen_service::maintenance::disk::abandoned_restore::RESTORE_IDLE_TIMEOUT_S;
use aspen_store::CHECKPOINT_INTERVAL_MS;
use aspen_store::memory::MEMORY_MIN_BYTES;
use bytesize::{GIB, KIB, MIB, TIB};

use super::key::{DAY_S, Default, Key, Kind};
use crate::logging;

/// The default pause between two scrubs, which check the data on disk for corruption. The pause can be long,
/// because corruption is rare, and a node also checks all its data when it restarts.
const SCRUB_INTERVAL_S: u64 = 6 * 60 * 60;

/// The highest election timeout that can be configured. It is limited because a cluster whose leader fails
/// has no leader until the timeout expires.
const ELECTION_MAX_TIMEOUT_MS: u64 = 60_000;

/// Every setting, in the order in which they are printed. Top-level settings come first, followed by those
/// inside TOML tables such as `raft`.
#[rustfmt::skip]
pub const KEYS: &[Key] = &[
    // The maximum is far below `u64::MAX`, so that the cluster never runs out of node IDs. Each ID that the
    // cluster assigns must be higher than every ID that it has seen.
    Key::new("node_id", Kind::Number(1..=u32::MAX as u64), Default::Unset { example: "1" })
        .allows("a whole number from {min} to {max}")
        .description("The ID of this node in its cluster. An ID that the cluster assigns, when the node joins \
            or heals, takes precedence. If it is not set, the node uses the stored ID, the ID that `peers` \
            lists for its key, or 1.")
        .flag("--node-id N", "Node ID for a new data directory, 1 or greater. A node that joins or heals \
            gets its ID from the cluster [default: the stored ID, its ID in the peers, or 1]"),
    Key::new("name", Kind::Text, Default::Unset { example: r#""berlin""# })
        .allows("a word of up to 253 bytes that is not a number, without spaces or commas")
        .description("The name of this machine, which stays when its node ID changes. If it is not set, the \
            node uses the name of its entry in `peers` or `initial_cluster`, or else the host name. A UDP \
            port other than 4601 is appended to a host name.")
        .flag("--name NAME", "Name of this machine, which commands accept in place of its node ID [default: \
            its declared name, or the host name]")
        .reloadable(),
    Key::new("data_dir", Kind::Text, Default::Text("./aspen-data"))
        .allows("the path of a directory")
        .description("The directory for the node's log, state, snapshots and identity. If it is missing, \
            the node creates it with access for its owner only.")
        .flag("--data-dir DIR", "Data directory; created if it is missing [default: {default}]"),
    Key::new("http_addr", Kind::Text, Default::Text("127.0.0.1:4600"))
        .allows("an IP address or localhost, and a port, such as 127.0.0.1:4600 or [::1]:4600")
        .description("The address of the client port, which serves the HTTP API, etcd's API and the web \
            console. An address other than loopback requires `auto_tls`, `http_token_file` or `client_ca`.")
        .flag("--http-addr IP:PORT", "Address for HTTP and gRPC clients. Any but loopback requires \
            --auto-tls, --http-token-file or --client-ca [default: {default}]"),
    Key::new("extra_http_addrs", Kind::List, Default::EmptyList)
        .allows("addresses like http_addr, such as [::1]:4600 or http://127.0.0.1:2379")
        .description("Further addresses that serve the same as `http_addr`, under the same rules. On a node \
            with TLS, a loopback address that begins with `http://` has no TLS and asks for no certificate.")
        .flag("--extra-http-addrs IP:PORT,...", "Comma-separated addresses for clients in addition to \
            --http-addr"),
    Key::new("unix_socket", Kind::Text, Default::Unset { example: r#""/run/aspen/client.sock""# })
        .allows("the path of a socket, of up to 107 bytes, in a directory that exists")
        .description("A Unix socket that serves the same as `http_addr`, without TLS. Users who may write \
            to it need no token or certificate to use keys.")
        .flag("--unix-socket PATH", "Also serve clients on this Unix socket, where they need no token or \
            certificate to use keys"),
    Key::new("unix_socket_mode", Kind::Text, Default::Unset { example: r#""0660""# })
        .allows("a string with an octal mode from 0600 to 0777, together with unix_socket")
        .description("The permissions of `unix_socket`. If it is not set, they are 0600, or 0660 with \
            `unix_socket_group`.")
        .flag("--unix-socket-mode MODE", "Permissions of --unix-socket [default: 0600, or 0660 with a group]"),
    Key::new("unix_socket_group", Kind::Text, Default::Unset { example: r#""aspen-clients""# })
        .allows("a string with a name from /etc/group or a number, together with unix_socket")
        .description("The group of `unix_socket`. The node's user must be a member of it.")
        .flag("--unix-socket-group GROUP", "Name or number of the group of --unix-socket [default: the \
            node's group]"),
    Key::new("open_to_local_users", Kind::Bool, Default::No)
        .allows("true or false")
        .description("Whether every Unix user of this machine may use the keys without a credential, on a \
            node that has no token and while authentication is off. Otherwise only root, the node's own user \
            and the users of `unix_socket` may. It never lets them administer the node.")
        .flag("--open-to-local-users", "Let every user of this machine read and write all keys without a \
            credential [default: only root and the node's own user]"),
    Key::new("advertise_client_urls", Kind::List, Default::EmptyList)
        .allows("up to 16 URLs with a scheme, a host and a port, such as https://berlin.example.com:4600")
        .description("The URLs that etcd's member list shows for this node. If the list is empty, the node \
            advertises `http_addr`, with an address of this machine in place of `0.0.0.0` or `[::]`. Other \
            members leave out a loopback address that several machines use. With `auto_tls`, a node on \
            `0.0.0.0` or `[::]` advertises the host of its entry in `initial_cluster` or `peers`.")
        .flag("--advertise-client-urls URL,...", "Comma-separated URLs that the member list shows for this \
            node, such as `https://berlin.example.com:4600` [default: --http-addr, with an address of this \
            machine in place of 0.0.0.0]"),
    Key::new("allowed_hosts", Kind::List, Default::EmptyList)
        .allows("host names without a port, such as aspen.internal, or * for all")
        .description("Additional host names that a node without a token accepts in requests. It always \
            accepts localhost, IP addresses, its advertised names and the names in its TLS certificate. \
            With `auto_tls`, the certificate has these names too.")
        .flag("--allowed-hosts NAME,...", "Comma-separated host names that a node without a token accepts, \
            or * for all. It always accepts localhost, IP addresses, its advertised names and its \
            certificate's names"),
    Key::new("metrics_addr", Kind::Text, Default::Unset { example: r#""127.0.0.1:2381""# })
        .allows("an IP address and a TCP port, such as 127.0.0.1:2381 or [::]:2381")
        .description("The address of a second port that serves only health probes and metrics, over plain \
            HTTP and without a token.")
        .flag("--metrics-addr IP:PORT", "Also serve health probes and metrics at this address, over plain \
            HTTP and without a token [default: none]"),
    Key::new("http_token_file", Kind::Text, Default::Unset { example: r#""/run/secrets/aspen-http-token""# })
        .allows("the path of a file with mode 0600 that holds one line of visible ASCII characters, or two \
            lines during a rotation")
        .description("The file with the bearer token that requests must carry. During a rotation, a second \
            line holds a second valid token. If it is not set, the node uses the systemd credential \
            `http-token`; without that, it requires no token, unless `auto_tls` derives one.")
        .flag("--http-token-file FILE", "File with the bearer token that clients must send, with mode 0600 \
            [default: the systemd credential http-token, or no token]")
        .reloadable(),
    Key::new("auto_tls", Kind::Bool, Default::No)
        .allows("true or false")
        .description("Whether the cluster secret secures the client port. The node derives a CA from the \
            secret, issues and renews its own certificate, and refuses plain HTTP. It also derives its token, \
            unless it has a token file. `aspen ca` prints the CA's certificate. It excludes `tls_cert`.")
        .flag("--auto-tls", "Serve TLS and require a token, both derived from the cluster secret"),
    Key::new("tls_cert", Kind::Text, Default::Unset { example: r#""/etc/aspen/cert.pem""# })
        .allows("the path of a PEM file with a certificate, together with tls_key")
        .description("The TLS certificate of the client port, followed by any intermediate certificates. \
            With it, the port refuses plain HTTP. The node reloads the file when it changes.")
        .flag("--tls-cert FILE", "PEM file with the TLS certificate for HTTP and gRPC; reloaded when it \
            changes [default: no TLS]"),
    Key::new("tls_key", Kind::Text, Default::Unset { example: r#""/etc/aspen/key.pem""# })
        .allows("the path of a PEM file with a private key, together with tls_cert")
        .description("The private key of `tls_cert`. The node reloads the file when it changes.")
        .flag("--tls-key FILE", "PEM file with the private key of --tls-cert"),
    Key::new("client_ca", Kind::Text, Default::Unset { example: r#""/etc/aspen/clients.pem""# })
        .allows("the path of a PEM file with CA certificates, together with tls_cert or auto_tls")
        .description("The CAs for client certificates. If it is set, every client must present a \
            certificate that one of them has signed.")
        .flag("--client-ca FILE", "PEM file with CA certificates; every client must present a certificate \
            signed by one of them"),
    Key::new("iroh_addr", Kind::Text, Default::Text("0.0.0.0:4601"))
        .allows("an IP address and a UDP port, such as 0.0.0.0:4601 or [2001:db8::1]:4601")
        .description("The address of the peer port, which other nodes and `aspen connect` use. Both \
            `0.0.0.0` and `[::]` stand for all IPv4 and IPv6 addresses of the machine.")
        .flag("--iroh-addr IP:PORT", "UDP address for other nodes; a wildcard covers IPv4 and IPv6 \
            [default: {default}]"),
    Key::new("iroh_relay", Kind::Text, Default::Text("disabled"))
        .allows("disabled, n0, or the URL of a relay such as https://relay.example.com")
        .description("The relay through which nodes reach this one if they find no direct path. `n0` \
            selects the public relays of n0, the makers of iroh. With `disabled`, the node contacts no \
            outside service.")
        .flag("--iroh-relay disabled|n0|URL", "Relay for nodes that have no direct path; n0 selects the \
            public relays [default: {default}]"),
    Key::new("iroh_paths", Kind::Text, Default::Text("all"))
        .allows("all or relay")
        .description("The network paths to other nodes. `all` prefers direct paths and falls back to a \
            relay. `relay` uses only relays and opens no UDP port.")
        .flag("--iroh-paths all|relay", "Network paths to other nodes; relay uses only relays and opens no \
            UDP port [default: {default}]"),
    Key::new("iroh_allow", Kind::List, Default::EmptyList)
        .allows("networks and interfaces, such as 10.0.0.0/8, eth0 or wg*")
        .description("If the list is not empty, direct paths use only this machine's addresses in these \
            networks or on these interfaces.")
        .flag("--iroh-allow NETWORK,...", "Use only this machine's addresses in these networks or on these \
            interfaces for direct paths to other nodes"),
    Key::new("iroh_deny", Kind::List, Default::EmptyList)
        .allows("networks and interfaces, such as 10.0.0.0/8, eth0 or wg*")
        .description("No direct path begins or ends in these networks, or at an address of these interfaces, \
            even if `iroh_allow` includes them.")
        .flag("--iroh-deny NETWORK,...", "Never use these networks or interfaces for direct paths to other \
            nodes"),
    Key::new("serve_relay", Kind::Text, Default::Unset { example: r#""192.0.2.1:4602""# })
        .allows("an IP address and a TCP port, such as 192.0.2.1:4602; [::]:4602 together with \
            iroh_relay")
        .description("The address at which this node serves a relay, over plain HTTP, to members, \
            configured peers and clients. They set `iroh_relay` to its URL. This node uses the relay too, \
            unless its own `iroh_relay` names another one.")
        .flag("--serve-relay IP:PORT", "Serve a relay at this address to members, peers and clients. This \
            node uses it too, unless --iroh-relay names another one [default: none]"),
    Key::new("iroh_mdns", Kind::Bool, Default::No)
        .allows("true or false")
        .description("Whether the node announces its public key and addresses on the local network by \
            multicast DNS, and looks for known nodes there. With it, members find each other even if all of \
            their addresses have changed.")
        .flag("--iroh-mdns", "Announce this node and find known nodes on the local network by multicast \
            DNS, so that members reconnect even if all of their addresses change"),
    Key::new("secret_key_file", Kind::Text, Default::Unset { example: r#""/run/secrets/aspen-key""# })
        .allows("the path of a file with mode 0600, written by `aspen-node keygen`")
        .description("The file with the node's secret key. If it is not set, the node uses the systemd \
            credential `iroh-secret-key`, or else the file of that name in the data directory, which it \
            generates at its first start.")
        .flag("--secret-key-file FILE", "File with the node's secret key, with mode 0600 [default: the \
            systemd credential iroh-secret-key, or a generated key in the data directory]"),
    Key::new("peers", Kind::List, Default::EmptyList)
        .allows("tickets of other nodes, from the file `endpoint` in their data directories; in a \
            configuration file, also tables of name, node_id, public_key (64 hex digits), addresses (such as \
            [\"10.0.0.1:4601\", \"berlin.example.com:4601\"]) and relay_url")
        .description("Other nodes that this node accepts connections from and knows how to reach. A table \
            describes a node that has not run yet, and may omit `addresses` or `relay_url`: `{ node_id = 2, \
            public_key = \"7662…\", addresses = [\"10.0.0.2:4601\"] }`. Without `relay_url`, a node is also \
            sought at this node's own relay. Host names are resolved again while \
            a node is unreachable. A new node takes its ID from its own entry, so all nodes can share one \
            configuration. The node uses the first 16 IP addresses and 16 host names of an entry.")
        .flag("--peer TICKET", "Ticket of another node, from the file `endpoint` in its data directory; can \
            be repeated")
        .flag("--peers TICKET,...", "Comma-separated tickets of other nodes; can be combined with --peer")
        .reloadable(),
    Key::new("client_keys", Kind::List, Default::EmptyList)
        .allows("public keys of clients, each 64 hex digits as `aspen-node keygen` prints them; in a \
            configuration file, also tables of name, public_key, roles, prefixes, read_prefixes, ranges and read_only")
        .description("Clients that may use `aspen connect`, in addition to those that were added to the \
            cluster. A bare public key may read and write all keys. A table restricts the permissions: `{ \
            name = \"ci\", public_key = \"b95f…\", prefixes = [\"ci/\"], read_only = true }`.")
        .flag("--client-key KEY", "Public key of a client that may read and write all keys through `aspen \
            connect`; can be repeated")
        .flag("--client-keys KEY,...", "Comma-separated public keys of clients; can be combined with \
            --client-key")
        .reloadable(),
    Key::new("auth_enabled", Kind::Bool, Default::No)
        .allows("true or false")
        .description("Whether the node turns etcd's authentication on, and refuses anonymous \
            clients until then. It needs the user `root` in `users`. `false` never turns it off.")
        .flag("--auth-enabled", "Turn authentication on, and keep it on; needs the user root in --users")
        .reloadable(),
    Key::new("users", Kind::Tables, Default::Unset { example: "{ app = { password_file = \"/etc/aspen/app\", roles = [\"app\"] } }" })
        .allows("a table for each user, such as [users.app], with an optional password_file and a list of roles")
        .description("The users that the node creates. It undoes manual changes to what is declared here. \
            `password_file` is a path, or the name of a systemd \
            credential. What all members take out is revoked.")
        .flag("--users TABLE", "Users to create, as TOML: { app = { password_file = \"FILE\", roles = [\"app\"] } }")
        .reloadable(),
    Key::new("roles", Kind::Tables, Default::Unset { example: "{ app = { read_write = [\"/app/\"] } }" })
        .allows("a table for each role, such as [roles.app], with the lists of prefixes read, write and read_write")
        .description("The roles that the node creates. It undoes manual changes to what is declared here. \
            Prefixes have no wildcards. The prefix `\"\"` means all keys. What all members \
            take out is revoked.")
        .flag("--roles TABLE", "Roles to create, as TOML: { app = { read_write = [\"/app/\"] } }")
        .reloadable(),
    Key::new("bootstrap", Kind::Text, Default::Text("auto"))
        .allows("auto, manual or static")
        .description("How a new node gets its cluster. With `auto`, it creates a single-node cluster unless \
            it has peers, a join ticket or `initial_cluster`. With `manual`, it creates none: it waits for \
            `aspen init` or for a leader to add it, or with `initial_cluster` only joins that cluster. With \
            `static`, it forms a cluster with its `peers`, each of which must also use `static` and list \
            all the others, and the membership follows later changes of that list. A node that has been a \
            member of a cluster of several, and has lost its data, creates none by itself.")
        .flag("--bootstrap auto|manual|static", "How a new node gets its cluster: auto creates one unless \
            the node has peers, a join ticket or --initial-cluster; manual waits for `aspen init`; static \
            forms one with its peers, which must all list each other [default: {default}]")
        .reloadable(),
    Key::new("initial_cluster", Kind::List, Default::EmptyList)
        .allows("1 to 15 host names or IP addresses, each with an optional UDP port, such as \
            berlin or rome:4601")
        .description("The hosts of all nodes, this one included. The default port is that of `iroh_addr`. \
            New nodes with the same list and the same cluster secret form one cluster, and the membership \
            follows later changes of the list.")
        .flag("--initial-cluster HOST[:PORT],...", "Comma-separated hosts of all nodes, this one included. \
            Nodes with the same list and secret form one cluster, and a node that lost its data joins it \
            again")
        .reloadable(),
    Key::new("cluster_secret_file", Kind::Text,
            Default::Unset { example: r#""/run/secrets/aspen-cluster-secret""# })
        .allows("the path of a file with mode 0600 that holds one line of 32 or more random ASCII characters, \
            or two during a change, together with initial_cluster or auto_tls")
        .description("The file with the secret that the members share. With `initial_cluster`, anyone who has \
            it can become a member, and with `auto_tls` an administrator. Of two lines, the node uses the first \
            and accepts both. If it is not set, the node uses the systemd credential `cluster-secret`.")
        .flag("--cluster-secret-file FILE", "File with the members' secret for --initial-cluster and \
            --auto-tls, with mode 0600 [default: the systemd credential cluster-secret]")
        .reloadable(),
    Key::new("join_ticket_file", Kind::Text,
            Default::Unset { example: r#""/run/secrets/aspen-join-ticket""# })
        .allows("the path of a file with mode 0600 that holds a ticket from `aspen ticket new`")
        .description("The file with the ticket that a new node uses to join a cluster and get its ID. The \
            node ignores the file once it has joined. If it is not set, the node uses the systemd \
            credential `join-ticket`, if there is one.")
        .flag("--join-ticket-file FILE", "File with a join ticket, with mode 0600 [default: the systemd \
            credential join-ticket, or none]")
        .reloadable(),
    Key::new("learner", Kind::Bool, Default::No)
        .allows("true or false")
        .description("Whether a node that joins with a ticket stays a learner until an operator promotes \
            it. Otherwise it becomes a voter once it has caught up.")
        .flag("--learner", "Stay a learner after joining with a ticket, until an operator promotes this \
            node"),
    Key::new("healing", Kind::Text, Default::Text("on"))
        .allows("on or off")
        .description("Whether a node repairs a corrupt state, and replaces itself after it has lost its data. \
            While it is `off` on a running voter, no member replaces itself. Lists still add and remove members.")
        .flag("--healing on|off", "Whether a wiped, corrupt or rolled-back node returns by itself [default: \
            {default}]")
        .reloadable(),
    // The backoff doubles with each further automatic rejoin of a machine, but only the rejoins of the last
    // hour are counted. So the maximum is chosen to keep even the longest backoff below an hour.
    Key::new("healing_backoff_s", Kind::Number(0..=200), Default::Number(30))
        .allows("{min} to {max} seconds")
        .description("The pause before a machine replaces itself for the fourth time within an hour. It \
            doubles for each of the next four times. The highest value among the voters counts.")
        .flag("--healing-backoff-s N", "Pause before a machine heals for the fourth time within an hour, in \
            seconds or with a unit [default: {default}]")
        .reloadable(),
    Key::new("rollback_window_s", Kind::Number(0..=366 * DAY_S), Default::Number(14 * DAY_S))
        .allows("{min} to {max} seconds")
        .description("The time for which the previous release can be reinstalled, counted while the cluster \
            runs with all members upgraded. The highest value among the members counts.")
        .flag("--rollback-window-s N", "Time for which a downgrade stays possible, in seconds or with a \
            unit, such as 7d [default: {default}]")
        .reloadable(),
    Key::new("cluster_version_max", Kind::Number(1..=1_000), Default::Unset { example: "3" })
        .allows("{min} to {max}")
        .description("The highest version to which the cluster may rise, even if it is new. The lowest \
            value among the members counts. It never lowers the version.")
        .flag("--cluster-version-max N", "Keep the cluster version from rising above N")
        .reloadable(),
    // Only the order of the priorities matters, so a maximum of 1,000 leaves ample gaps between them.
    Key::new("leader_priority", Kind::Number(0..=1_000),
            Default::Number(aspen_model::LEADER_PRIORITY_DEFAULT as u64))
        .allows("a whole number from {min} to {max}")
        .description("The leader transfers the leadership to the healthy voter with the highest priority, \
            if that is higher than its own. A voter with priority 0 leads only until another one can. The \
            backend `hiqlite` ignores it.")
        .flag("--leader-priority N", "Leadership moves to the healthy voter with the highest priority, \
            {min} to {max}; a voter with 0 leads only until another one can [default: {default}]")
        .reloadable(),
    Key::new("storage", Kind::Text, Default::Text("redb"))
        .allows("redb or memory")
        .description("Where the node stores its data. `redb` uses the data directory. `memory` writes no \
            key or value to disk, and loses all data when the node exits.")
        .flag("--storage redb|memory", "Where data is stored; memory writes no key to disk and loses all \
            data when the node exits [default: {default}]"),
    Key::new("control_backend", Kind::Text, Default::Text("raft"))
        .allows("raft or hiqlite")
        .description("The backend that replicates the data. `hiqlite` requires a build with that feature, \
            and lacks etcd's API, watches, leases and more (see `docs/backends.md`).")
        .flag("--control-backend raft|hiqlite", "Backend that replicates the data [default: {default}]"),
    Key::new("log_format", Kind::Text, Default::Text("auto"))
        .allows("auto, text or json")
        .description("The format of log lines. `auto` writes to the journal under systemd, and text \
            elsewhere. `text` and `json` write to standard error.")
        .flag("--log-format auto|text|json", "Log format; auto writes to the journal under systemd, and \
            text elsewhere [default: {default}]"),
    Key::new("log_filter", Kind::Text, Default::Text(logging::DEFAULT_FILTER))
        .allows("a level (off, error, warn, info, debug or trace) and target=level pairs, separated by \
            commas, such as info,aspen_transport=debug")
        .description("Which log lines are written. A target is the beginning of a module path, so `aspen` \
            selects all of Aspen. Up to `info`, a level without a target leaves noisy libraries at their \
            quiet defaults; name a library to see more of it, as in `info,openraft=info`. A plain `debug` \
            or `trace` applies to all libraries.")
        .flag("--log-filter FILTER", "Log filter, such as info,aspen_transport=debug [default: info for \
            Aspen, warn or less for libraries]")
        .reloadable(),
    Key::new("network_profile", Kind::Text, Default::Text("lan"))
        .allows("lan or wan")
        .description("The default heartbeat interval and timeouts. `lan` also suits sites with round trips \
            of up to 300 ms. Use `wan` for slower links, or for links that pause for seconds.")
        .flag("--network-profile lan|wan", "Default Raft timings: lan for round trips of up to 300 ms, wan \
            for slower links [default: {default}]"),
    // The maximum is chosen to exceed the core count of even a large machine.
    Key::new("threads", Kind::Number(1..=1_024), Default::Unset { example: "4" })
        .allows("a whole number from {min} to {max}")
        .description("The number of threads that serve clients and peers. Disk I/O runs on further threads. \
            If it is not set, the node uses one thread with up to two cores, or else one for each core.")
        .flag("--threads N", "Number of threads that serve clients and peers [default: 1 with up to two \
            cores, or else one for each core]"),
    // The maximum catches values given in the wrong unit.
    Key::new("memory_limit_bytes", Kind::Number(MEMORY_MIN_BYTES..=TIB), Default::Unset { example: "536870912" })
        .allows("{min} to {max} bytes")
        .description("The memory within which the node sizes its caches, its queues and its data in memory. A \
            lower limit of the machine, the cgroup or the process wins. If it is not set, `aspen-node` uses \
            that limit, and an embedded node uses 512 MiB.")
        .flag("--memory-limit-bytes N", "Memory within which the node sizes its caches and queues, such as \
            512MiB [default: the limit of the machine, the cgroup or the process]"),
    // The minimum exists because more frequent heartbeats would keep even an idle cluster busy.
    Key::new("raft.heartbeat_interval_ms", Kind::Number(10..=ELECTION_MAX_TIMEOUT_MS), Default::Profile)
        .allows("{min} or more milliseconds")
        .description("The time between two heartbeats of the leader."),
    // The range is unrestricted here, because the value is checked against the heartbeat interval and
    // `election_timeout_max_ms`.
    Key::new("raft.election_timeout_min_ms", Kind::Number(0..=u64::MAX), Default::Profile)
        .allows("milliseconds, at least twice the heartbeat interval")
        .description("The shortest election timeout. An election that fails is repeated after a random time \
            between the shortest and the longest timeout."),
    Key::new("raft.election_timeout_max_ms", Kind::Number(1..=ELECTION_MAX_TIMEOUT_MS), Default::Profile)
        .allows("milliseconds, more than election_timeout_min_ms and at most {max}")
        .description("The longest election timeout. A follower starts an election if it has not heard from \
            the leader for this time, or for up to twice as long if the leader's heartbeats were irregular."),
    // The maximum delay is a month. An operator who needs to downgrade later than that can restore a backup
    // instead.
    Key::new("raft.version_raised_after_ms", Kind::Number(0..=31 * DAY_S * 1_000),
            Default::Unset { example: "600000" })
        .allows("{min} to {max} milliseconds")
        .description("The time from the last start of any member until the leader raises the cluster \
            version to the newest that all members allow. If the leader has this setting, it replaces \
            `rollback_window_s`."),
    Key::new("raft.snapshot_every_entries", Kind::Number(1..=REPLICATION_LAG_MAX_ENTRIES - 1),
            Default::Number(SNAPSHOT_EVERY_ENTRIES))
        .allows("{min} to {max} entries")
        .description("The number of applied log entries after which the node purges old entries. A large \
            state waits longer: the number is multiplied by the state's size in units of 32 MiB, by ten at \
            most. With fewer than three voters, the node takes a snapshot first, and a large state also \
            waits until the log has outgrown the last one."),
    // The minimum keeps snapshots rare, because each one copies all data. The maximum limits the size of the
    // Raft log, which holds everything written between two snapshots.
    Key::new("raft.snapshot_every_bytes", Kind::Number(MIB..=16 * GIB), Default::Number(SNAPSHOT_EVERY_BYTES))
        .allows("{min} to {max} bytes")
        .description("The size of applied writes after which the node purges old log entries, however few \
            they are. With fewer than three voters, a large state waits longer."),
    // The minimum is enough to cache the root pages of all database tables several times over. The maximum
    // catches values given in the wrong unit.
    Key::new("storage_options.cache_bytes", Kind::Number(MIB..=TIB), Default::Unset { example: "134217728" })
        .allows("{min} to {max} bytes")
        .description("The size of the cache for `state.redb`. If it is not set, it follows the memory \
            limit, up to 256 MiB."),
    // The minimum limits the cost of checkpoints, each of which needs an fsync. The maximum limits startup
    // time, because a starting node replays all changes since the last checkpoint.
    Key::new("storage_options.checkpoint_interval_ms", Kind::Number(100..=600_000),
            Default::Number(CHECKPOINT_INTERVAL_MS))
        .allows("{min} to {max} milliseconds")
        .description("The longest time between two durable checkpoints of the state. After a crash, the \
            node replays newer writes from its log, so this setting does not affect durability."),
    // The minimum is several times the default size limit of a request, so that one ordinary write does not
    // use up the reserve. The maximum catches values given in the wrong unit.
    Key::new("storage_options.disk_reserve_bytes", Kind::Number(8 * MIB..=TIB),
            Default::Unset { example: "1073741824" })
        .allows("{min} to {max} bytes")
        .description("The disk space that is reserved for deletes and compaction. If less is free, writes \
            that add data are refused. If it is not set, the reserve is an eighth of the disk, from 16 MiB \
            to 1 GiB."),
    // The maximum ensures that scrubs run often enough to find corruption while it can still be repaired.
    Key::new("storage_options.scrub_interval_s", Kind::Number(1..=31 * DAY_S),
            Default::Number(SCRUB_INTERVAL_S))
        .allows("{min} to {max} seconds")
        .description("The pause between two scrubs. A scrub reads all data on disk slowly in the background \
            and checks it for corruption."),
    // There is a maximum because history takes disk space on every node.
    Key::new("kv.history_revisions", Kind::Number(1..=1_000_000_000), Default::Unset { example: "100000" })
        .allows("{min} to {max} revisions")
        .description("The number of revisions that automatic compaction keeps, whatever their age and size. \
            If it is not set, the cluster keeps the last `kv.history_min_age_s` unless a disk is short of \
            space, and older history up to 100,000 revisions in all and 256 MiB."),
    Key::new("kv.history_min_age_s", Kind::Number(1..=366 * DAY_S), Default::Number(HISTORY_MIN_AGE_S))
        .allows("{min} to {max} seconds")
        .description("The time for which automatic compaction keeps all history, unless a disk is short of \
            space or `kv.history_revisions` is set."),
    // The maximum is generous, because an operator may upload a restore's data early, and commit it only at a
    // planned switchover.
    Key::new("kv.restore_idle_timeout_s", Kind::Number(1..=30 * DAY_S),
            Default::Number(RESTORE_IDLE_TIMEOUT_S))
        .allows("{min} to {max} seconds")
        .description("The time after which the leader aborts a restore or an import that has stopped \
            uploading, and discards the upload."),
    Key::new("kv.max_txn_ops", Kind::Number(1..=TXN_OPS_CEILING_COUNT as u64),
            Default::Number(TXN_OPS_MAX_COUNT as u64))
        .allows("{min} to {max} operations")
        .description("The maximum number of comparisons in a transaction, and of operations in each of its \
            branches. The member that accepts a request enforces it, so use the same value on all members.")
        .flag("--max-txn-ops N", "Maximum number of operations in a transaction; sets kv.max_txn_ops \
            [default: {default}]"),
    // The minimum catches values given in the wrong unit.
    Key::new("kv.max_request_bytes", Kind::Number(KIB..=REQUEST_CEILING_BYTES as u64),
            Default::Number(REQUEST_MAX_BYTES as u64))
        .allows("{min} to {max} bytes")
        .description("The maximum encoded size of a write. The member that accepts a request enforces it, \
            so use the same value on all members.")
        .flag("--max-request-bytes BYTES", "Maximum size of a write in bytes; sets kv.max_request_bytes \
            [default: {default}]"),
    Key::new("kv.compression", Kind::Text, Default::Text("lz4"))
        .allows("lz4 or off")
        .description("Whether the node compresses the values that it accepts from clients, from cluster \
            version 4 on. Stored values stay as they are, and every node reads both kinds. The backend \
            hiqlite never compresses."),
    Key::new("hiqlite.mode", Kind::Text, Default::Text("embedded"))
        .allows("embedded or remote")
        .description("Whether this process is a node of the Hiqlite cluster (`embedded`) or a client of one \
            (`remote`)."),
    Key::new("hiqlite.raft_addr", Kind::Text, Default::Text("127.0.0.1:4602"))
        .allows("an IP address and a TCP port that the other nodes can reach, such as 10.0.0.1:4602")
        .description("The address at which an embedded node listens for Raft traffic. It must not change \
            once the node is a member."),
    Key::new("hiqlite.api_addr", Kind::Text, Default::Text("127.0.0.1:4603"))
        .allows("an IP address and a TCP port that the other nodes can reach, such as 10.0.0.1:4603")
        .description("The address at which an embedded node listens for Hiqlite's clients. It must not \
            change once the node is a member."),
    Key::new("hiqlite.nodes", Kind::List, Default::EmptyList)
        .allows("addresses with a host and a port, such as db1.example:4603")
        .description("The API addresses of the Hiqlite cluster's nodes, for the mode `remote`."),
    Key::new("hiqlite.secret_raft_file", Kind::Text,
            Default::Unset { example: r#""/etc/aspen/hiqlite-raft""# })
        .allows("the path of a file with mode 0600 that holds 16 or more visible ASCII characters")
        .description("The file with the secret that embedded nodes authenticate each other with. It must be \
            the same on all of them. If it is not set, the node uses the systemd credential \
            `hiqlite-secret-raft`."),
    Key::new("hiqlite.secret_api_file", Kind::Text, Default::Unset { example: r#""/etc/aspen/hiqlite-api""# })
        .allows("the path of a file with mode 0600 that holds 16 or more visible ASCII characters")
        .description("The file with the secret of Hiqlite's API. It must be the same on all nodes and \
            clients. If it is not set, the node uses the systemd credential `hiqlite-secret-api`."),
    Key::new("hiqlite.tls", Kind::Text, Default::Text("off"))
        .allows("off, self-signed or verified")
        .description("TLS for Hiqlite's connections. `self-signed` encrypts them but does not verify \
            certificates. `verified` checks certificates against the system's CAs, and works only in the \
            mode `remote`."),
];
