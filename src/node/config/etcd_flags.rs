//! The etcd flags that `aspen-node` accepts, and their translation to Aspen's settings.

use std::net::SocketAddr;

use clap::Args;

use super::Config;
use super::listen_urls::ListenUrls;

/// The value of `kv.history_revisions` that stands for etcd's "never compact". It is the highest value that
/// the setting allows.
const ALL_REVISIONS: &str = "1000000000";

/// The flags. `--data-dir`, `--advertise-client-urls`, `--max-txn-ops` and `--max-request-bytes` are Aspen's
/// own too.
#[derive(Clone, Debug, Default, Args)]
#[command(next_help_heading = "Flags of etcd")]
pub struct EtcdFlags {
    /// Sets --http-addr, --extra-http-addrs and --unix-socket from comma-separated URLs; https requires
    /// --cert-file
    #[arg(long, value_name = "URL", conflicts_with = "http-addr", value_parser = ListenUrls::parse)]
    pub listen_client_urls: Option<ListenUrls>,

    /// Sets --metrics-addr from an http URL
    #[arg(long, value_name = "URL", conflicts_with = "metrics-addr", value_parser = ListenUrls::parse_metrics)]
    pub listen_metrics_urls: Option<SocketAddr>,

    /// The same as --tls-cert
    #[arg(long, value_name = "FILE", conflicts_with = "tls-cert")]
    pub cert_file: Option<String>,

    /// The same as --tls-key
    #[arg(long, value_name = "FILE", conflicts_with = "tls-key")]
    pub key_file: Option<String>,

    /// The same as --client-ca
    #[arg(long, value_name = "FILE", conflicts_with = "client-ca")]
    pub trusted_ca_file: Option<String>,

    /// Requires --trusted-ca-file, which by itself makes client certificates mandatory
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub client_cert_auth: Option<bool>,

    /// The same as --allowed-hosts
    #[arg(long, value_name = "NAME,...", conflicts_with = "allowed-hosts")]
    pub host_whitelist: Option<String>,

    /// Whether --auto-compaction-retention is a time or a number of revisions [default: periodic]
    #[arg(long, value_name = "MODE", value_parser = ["periodic", "revision"])]
    pub auto_compaction_mode: Option<String>,

    /// History to keep: hours or a time such as 30m, which sets kv.history_min_age_s, or revisions, which
    /// sets kv.history_revisions; 0 keeps all of it
    #[arg(long, value_name = "AMOUNT")]
    pub auto_compaction_retention: Option<String>,

    /// Sets raft.snapshot_every_entries
    #[arg(long, value_name = "N")]
    pub snapshot_count: Option<String>,

    /// Sets raft.heartbeat_interval_ms
    #[arg(long, value_name = "MS")]
    pub heartbeat_interval: Option<String>,

    /// Sets raft.election_timeout_min_ms, and raft.election_timeout_max_ms to twice that
    #[arg(long, value_name = "MS")]
    pub election_timeout: Option<u32>,

    /// Sets --log-filter to one level for Aspen
    #[arg(long, value_name = "LEVEL", conflicts_with = "log-filter")]
    #[arg(value_parser = ["debug", "info", "warn", "error", "panic", "fatal"])]
    pub log_level: Option<String>,
}

impl EtcdFlags {
    /// Translates the given etcd flags to Aspen's settings, as tuples of flag name, setting name and value.
    /// One flag may yield several settings.
    pub(crate) fn settings(&self) -> impl Iterator<Item = (&'static str, &'static str, String)> {
        let urls = self.listen_client_urls.as_ref();
        let election = |factor: u64| self.election_timeout.map(|ms| (u64::from(ms) * factor).to_string());
        let (history_key, history) = self.history().unzip();
        [
            (
                "--listen-client-urls",
                "http_addr",
                urls.and_then(|urls| Some(urls.tcp.first()?.addr.to_string())),
            ),
            ("--listen-client-urls", "extra_http_addrs", urls.map(ListenUrls::extra)),
            ("--listen-client-urls", "unix_socket", urls.and_then(|urls| urls.socket.clone())),
            ("--listen-metrics-urls", "metrics_addr", self.listen_metrics_urls.map(|addr| addr.to_string())),
            ("--cert-file", "tls_cert", self.cert_file.clone()),
            ("--key-file", "tls_key", self.key_file.clone()),
            ("--trusted-ca-file", "client_ca", self.trusted_ca_file.clone()),
            ("--host-whitelist", "allowed_hosts", self.host_whitelist.clone()),
            ("--auto-compaction-retention", history_key.unwrap_or_default(), history),
            ("--snapshot-count", "raft.snapshot_every_entries", self.snapshot_count.clone()),
            ("--heartbeat-interval", "raft.heartbeat_interval_ms", self.heartbeat_interval.clone()),
            ("--election-timeout", "raft.election_timeout_min_ms", election(1)),
            ("--election-timeout", "raft.election_timeout_max_ms", election(2)),
            (
                "--log-level",
                "log_filter",
                self.log_level.as_deref().map(|level| log_filter(level).to_owned()),
            ),
        ]
        .into_iter()
        .filter_map(|(flag, key, value)| Some((flag, key, value?)))
    }

    /// Translates `--auto-compaction-retention` to the key and value of an Aspen setting. Invalid text is
    /// returned as it is, so that the validation of that setting refuses it later.
    fn history(&self) -> Option<(&'static str, String)> {
        let amount = self.auto_compaction_retention.clone()?;
        Some(match (self.auto_compaction_mode.as_deref(), seconds(&amount)) {
            (_, Some(0)) => ("kv.history_revisions", ALL_REVISIONS.to_owned()),
            (Some("revision"), _) => ("kv.history_revisions", amount),
            (_, seconds) => ("kv.history_min_age_s", seconds.map_or(amount, |seconds| seconds.to_string())),
        })
    }

    /// Returns an error message if etcd's flags and the node's settings disagree on whether TLS or client
    /// authentication is on. It also returns one if `--listen-client-urls` has only a Unix socket, and the
    /// TCP port that the node opens anyway would be unprotected.
    pub(crate) fn contradiction(&self, config: &Config) -> Option<&'static str> {
        let (has_certificate, has_client_ca) = (config.has_tls(), config.client_ca.is_some());
        let urls = self.listen_client_urls.as_ref();
        match urls.and_then(|urls| urls.tcp.first()).map(|url| url.has_tls) {
            None if urls.is_some() && !config.authenticates_clients() => Some(
                "--listen-client-urls has only a Unix socket, but a node also has a TCP port, which all users of this machine could use: protect it with --http-token-file, or add its URL to the list",
            ),
            Some(true) if !has_certificate => Some(
                "--listen-client-urls has an https URL, but there is no certificate: set --cert-file and --key-file",
            ),
            Some(false) if has_certificate => Some(
                "--listen-client-urls has no https URL, but a node with a certificate serves only TLS on its main address: use https, or remove the certificate",
            ),
            _ if self.client_cert_auth == Some(true) && !has_client_ca => Some(
                "--client-cert-auth is set, but there is no CA to check clients against: set --trusted-ca-file",
            ),
            _ => None,
        }
    }
}

fn log_filter(level: &str) -> &str {
    match level {
        // Enable `debug` for Aspen only. A plain `debug` would apply to all libraries too.
        "debug" => "info,aspen=debug",
        "panic" | "fatal" => "error",
        level => level,
    }
}

/// Parses a bare number of hours, or a duration such as `1h30m`, and returns it in seconds.
fn seconds(text: &str) -> Option<u64> {
    if let Ok(hours) = text.parse::<u64>() {
        return hours.checked_mul(3_600);
    }
    super::schema::find("kv.history_min_age_s")?.parse_duration(text)
}
