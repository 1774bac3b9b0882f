//! etcd's flags that have a meaning here, translated to Aspen's settings.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use clap::Args;

/// History that stands for etcd's "never compact": the most that `kv.history_revisions` allows.
const ALL_REVISIONS: &str = "1000000000";

/// The flags. `--data-dir`, `--advertise-client-urls`, `--max-txn-ops` and `--max-request-bytes` are Aspen's own too.
#[derive(Clone, Debug, Default, Args)]
#[command(next_help_heading = "Flags of etcd")]
pub struct EtcdFlags {
    /// Sets --http-addr from a URL with an IP address or localhost; https requires --cert-file
    #[arg(long, value_name = "URL", conflicts_with = "http-addr", value_parser = ListenUrl::parse)]
    pub listen_client_urls: Option<ListenUrl>,

    /// Sets --metrics-addr from an http URL
    #[arg(long, value_name = "URL", conflicts_with = "metrics-addr", value_parser = ListenUrl::parse_plain)]
    pub listen_metrics_urls: Option<ListenUrl>,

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

    /// History to keep: hours or a time such as 30m, which sets kv.history_min_age_s, or revisions, which sets
    /// kv.history_revisions; 0 keeps all of it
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

/// The address in one of etcd's lists of URLs to listen on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ListenUrl {
    addr: SocketAddr,
    has_tls: bool,
}

impl ListenUrl {
    /// A node has one listener, so one URL must cover the others. A wildcard is never chosen for the operator.
    fn parse(list: &str) -> Result<Self, &'static str> {
        let urls = list.split(',').map(str::trim).map(Self::parse_one).collect::<Result<Vec<_>, _>>()?;
        let covering = urls.iter().find(|url| urls.iter().all(|other| url.covers(other)));
        covering.copied().ok_or(
            "a node listens on one address: give one URL, with the host 0.0.0.0 for all addresses of the machine",
        )
    }

    fn parse_plain(list: &str) -> Result<Self, &'static str> {
        let url = Self::parse(list)?;
        if url.has_tls {
            return Err("the metrics port has no TLS: use http, or read /metrics on the client port");
        }
        Ok(url)
    }

    fn parse_one(url: &str) -> Result<Self, &'static str> {
        let (has_tls, authority) = match url.trim_end_matches('/').split_once("://") {
            Some(("http", authority)) => (false, authority),
            Some(("https", authority)) => (true, authority),
            _ => return Err("the URL must begin with http:// or https://"),
        };
        let addr = match authority.strip_prefix("localhost:") {
            Some(port) => {
                port.parse().ok().map(|port| SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), port))
            }
            None => authority.parse().ok(),
        };
        Ok(Self { addr: addr.ok_or("the URL must have an IP address or localhost, and a port")?, has_tls })
    }

    fn covers(&self, other: &Self) -> bool {
        let kind = |url: &Self| (url.has_tls, url.addr.port(), url.addr.is_ipv4());
        self == other || (self.addr.ip().is_unspecified() && kind(self) == kind(other))
    }
}

impl EtcdFlags {
    /// Each flag that is set, with the key that it sets and the value.
    pub(crate) fn settings(&self) -> impl Iterator<Item = (&'static str, &'static str, String)> {
        let addr = |url: Option<ListenUrl>| url.map(|url| url.addr.to_string());
        let election = |factor: u64| self.election_timeout.map(|ms| (u64::from(ms) * factor).to_string());
        let (history_key, history) = self.history().unzip();
        [
            ("--listen-client-urls", "http_addr", addr(self.listen_client_urls)),
            ("--listen-metrics-urls", "metrics_addr", addr(self.listen_metrics_urls)),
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

    /// Text that is no amount stays text, and is refused as the key's value.
    fn history(&self) -> Option<(&'static str, String)> {
        let amount = self.auto_compaction_retention.clone()?;
        Some(match (self.auto_compaction_mode.as_deref(), seconds(&amount)) {
            (_, Some(0)) => ("kv.history_revisions", ALL_REVISIONS.to_owned()),
            (Some("revision"), _) => ("kv.history_revisions", amount),
            (_, seconds) => ("kv.history_min_age_s", seconds.map_or(amount, |seconds| seconds.to_string())),
        })
    }

    /// Why the flags promise a protection that the settings lack, or the reverse.
    pub(crate) fn contradiction(&self, has_certificate: bool, has_client_ca: bool) -> Option<&'static str> {
        match self.listen_client_urls.map(|url| url.has_tls) {
            Some(true) if !has_certificate => Some(
                "--listen-client-urls has an https URL, but there is no certificate: set --cert-file and --key-file",
            ),
            Some(false) if has_certificate => Some(
                "--listen-client-urls has an http URL, but a node with a certificate serves only TLS: use https, or remove the certificate",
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
        // A plain `debug` would apply to all libraries.
        "debug" => "info,aspen=debug",
        "panic" | "fatal" => "error",
        level => level,
    }
}

/// A number of hours, or a time such as `1h30m`.
fn seconds(text: &str) -> Option<u64> {
    if let Ok(hours) = text.parse::<u64>() {
        return hours.checked_mul(3_600);
    }
    let part_seconds = |part: &str| {
        let unit =
            |(suffix, unit): (char, u64)| part.strip_suffix(suffix)?.parse::<u64>().ok()?.checked_mul(unit);
        [('h', 3_600), ('m', 60), ('s', 1)].into_iter().find_map(unit)
    };
    let mut parts = text.split_inclusive(['h', 'm', 's']).map(part_seconds);
    let first = parts.next()??;
    parts.try_fold(first, |sum, part| sum.checked_add(part?))
}
