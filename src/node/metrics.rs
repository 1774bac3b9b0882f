//! Figures for Prometheus: the registry, what is in it, and the process's own.
//!
//! Any module counts with the macros of the crate `metrics`; here the names get their help texts and
//! units. It must never open a socket: the HTTP API serves what [`Metrics::render`] returns.
//!
//! # Invariants
//!
//! Samples of histograms pile up until they are folded into buckets, so [`Metrics::keep_sampling`] must run on every
//! backend. Labels hold node ids, operations and
//! codes, never keys or addresses, so the number of series is bounded.

mod etcd_names;
pub(crate) mod gauges;
mod process;

use std::sync::Arc;
use std::time::{Instant, SystemTime, UNIX_EPOCH};

use aspen_raft::consensus::rpc_metrics::{self, Traffic};
use metrics_exporter_prometheus::{BuildError, Matcher, PrometheusBuilder, PrometheusHandle};

use self::process::Process;
pub use aspen_api::metrics::activity::Load;

/// From a local read to the longest request. A write on a fast disk takes about a millisecond.
const SECONDS_BUCKETS: &[f64] = &[
    0.000_1, 0.000_25, 0.000_5, 0.001, 0.002_5, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0,
    10.0, 30.0,
];

/// From one entry to the longest batch.
const ENTRIES_BUCKETS: &[f64] =
    &[1.0, 2.0, 4.0, 8.0, 16.0, 32.0, 64.0, 128.0, 256.0, 512.0, 1024.0, 2048.0, 4096.0];

/// What a figure is.
#[derive(Clone, Copy)]
enum Kind {
    Counter,
    /// One for each value of its labels.
    Counters,
    Gauge,
    Histogram,
}

/// Every figure of Aspen's, with its help text. The unit stands last in the name. Names and labels
/// must stay stable: dashboards and alerts are written against them.
const FIGURES: &[(&str, Kind, &str)] = &[
    ("aspen_http_requests_total", Kind::Counters, "HTTP requests answered, by route and status"),
    ("aspen_http_request_seconds", Kind::Histogram, "Time to answer an HTTP request, by route and status"),
    (
        "aspen_client_requests_total",
        Kind::Counters,
        "Reads and writes of clients over iroh, by kind and result",
    ),
    ("aspen_puts_total", Kind::Counter, "Writes of clients at this node, including failed ones"),
    ("aspen_puts_failed_total", Kind::Counter, "Writes that the cluster could not serve, or not in time"),
    ("aspen_puts_pending", Kind::Gauge, "Writes that wait for their answer"),
    ("aspen_put_seconds", Kind::Histogram, "Duration of a write"),
    ("aspen_gets_total", Kind::Counter, "Reads of clients at this node, including failed ones"),
    ("aspen_gets_failed_total", Kind::Counter, "Reads that the cluster could not serve, or not in time"),
    ("aspen_gets_pending", Kind::Gauge, "Reads that wait for their answer"),
    ("aspen_get_seconds", Kind::Histogram, "Duration of a read"),
    ("aspen_replies_waiting", Kind::Gauge, "Requests that wait for memory for their replies"),
    ("aspen_watchers", Kind::Gauge, "Open watches, including those of waiting locks and elections"),
    ("aspen_build_info", Kind::Gauge, "Always 1, with the version of the program as a label"),
    ("aspen_node_id", Kind::Gauge, "Id of this node"),
    ("aspen_is_serving", Kind::Gauge, "1 while the node serves reads and writes, as /readyz says"),
    ("aspen_tunnels", Kind::Gauge, "Clients that are connected through `aspen connect`"),
    (
        "aspen_tls_certificate_expiry_timestamp_seconds",
        Kind::Gauge,
        "End of the certificate in use, since 1970",
    ),
    ("aspen_raft_term", Kind::Gauge, "Current term"),
    ("aspen_raft_leader", Kind::Gauge, "Id of the node that is followed, 0 if none is known"),
    ("aspen_raft_has_leader", Kind::Gauge, "1 while a leader is known"),
    ("aspen_raft_is_leader", Kind::Gauge, "1 while this node leads"),
    ("aspen_raft_is_learner", Kind::Gauge, "1 while this node has no vote"),
    ("aspen_raft_leader_changes_total", Kind::Counter, "Newly elected leaders that this node has seen"),
    ("aspen_raft_last_log_index", Kind::Gauge, "Last index of the log"),
    ("aspen_raft_committed_index", Kind::Gauge, "Last index known to be committed"),
    ("aspen_raft_applied_index", Kind::Gauge, "Last index applied to the state"),
    ("aspen_raft_snapshot_index", Kind::Gauge, "Last index in the newest snapshot"),
    ("aspen_log_entries_total", Kind::Counter, "Entries written to the log"),
    ("aspen_log_batch_entries", Kind::Histogram, "Entries that shared one fsync of the log"),
    ("aspen_storage_fsync_seconds", Kind::Histogram, "Time to make writes durable, by file"),
    ("aspen_storage_fsync_under_way_seconds", Kind::Gauge, "Time that the sync under way has taken, or 0"),
    ("aspen_storage_slow_fsyncs_total", Kind::Counters, "Syncs that took a second or more, by file"),
    ("aspen_storage_snapshots_put_off_total", Kind::Counter, "Snapshots not made for want of room"),
    ("aspen_disk_free_bytes", Kind::Gauge, "Bytes free on the data directory's file system"),
    ("aspen_disk_reserve_bytes", Kind::Gauge, "Bytes of it that are kept free of data"),
    ("aspen_disk_is_refusing", Kind::Gauge, "1 while writes that add data are refused for want of room"),
    ("aspen_disk_is_stalled", Kind::Gauge, "1 while a sync takes too long to lead, and for a while after"),
    ("aspen_disk_handovers_total", Kind::Counter, "Times that this node handed over because of its disk"),
    ("aspen_scrub_passes_total", Kind::Counter, "Complete searches of everything on disk for damage"),
    (
        "aspen_scrub_last_pass_timestamp_seconds",
        Kind::Gauge,
        "When the last complete search ended, since 1970",
    ),
    ("aspen_scrub_last_pass_seconds", Kind::Gauge, "How long the last complete search took"),
    ("aspen_scrub_records_total", Kind::Counter, "Log entries, rows and snapshot chunks searched for damage"),
    ("aspen_scrub_bytes_total", Kind::Counter, "Bytes searched for damage"),
    ("aspen_snapshot_damaged_total", Kind::Counter, "Damaged snapshots that were made anew"),
    ("aspen_storage_damage_total", Kind::Counter, "Pieces of damage found in the log or the state"),
    ("aspen_state_file_bytes", Kind::Gauge, "Length of the file of the state"),
    ("aspen_state_shrinks_total", Kind::Counter, "Times that the state was copied into a smaller file"),
    ("aspen_store_revision", Kind::Gauge, "Revision of the store on this node"),
    ("aspen_store_compacted_revision", Kind::Gauge, "Revision of the last compaction"),
    ("aspen_store_keys", Kind::Gauge, "Keys in the store"),
    ("aspen_store_leases", Kind::Gauge, "Leases in the store"),
    ("aspen_cluster_version", Kind::Gauge, "Version of the cluster, which says which requests it takes"),
    (
        "aspen_cluster_version_supported",
        Kind::Gauge,
        "Newest cluster version that this node's program supports",
    ),
    (rpc_metrics::DIALS_TOTAL, Kind::Counters, "Connections dialed, by result"),
    ("aspen_relay_connections", Kind::Gauge, "Connections to the relay that this node serves"),
    ("aspen_relay_rejected_total", Kind::Counter, "Connections of unknown keys that the relay turned away"),
    ("aspen_transport_handshakes_dropped_total", Kind::Counter, "Handshakes dropped for too many at a time"),
    ("aspen_joins_refused_total", Kind::Counter, "Callers without a ticket that was taken"),
    ("aspen_transport_strangers_refused_total", Kind::Counter, "Connections refused unseen, as strangers'"),
    ("aspen_transport_hellos_refused_total", Kind::Counter, "Hellos refused, for another node or cluster"),
    ("aspen_transport_panics_total", Kind::Counter, "Answers to peers that failed unexpectedly"),
    ("aspen_transport_rejected_total", Kind::Counter, "Connections of unknown keys turned away"),
    (rpc_metrics::RPCS_TOTAL, Kind::Counters, "Answers of peers to Raft's messages, by kind and result"),
];

/// What the names of the transport's figures begin with. Must stay stable.
const TRANSPORT: &str = "aspen_transport_";

/// Why figures cannot be collected.
#[derive(Debug, thiserror::Error)]
#[error("figures cannot be collected: {0}")]
pub struct MetricsError(#[from] BuildError);

/// The registry of figures.
#[derive(Clone, Debug)]
pub struct Metrics {
    registry: PrometheusHandle,
    load: Arc<Load>,
    started: Instant,
    started_at_s: f64,
}

/// Makes the registry that all macros of the process write to. It works once a process.
///
/// # Errors
/// [`MetricsError`], if the process has one already.
pub fn install() -> Result<Metrics, MetricsError> {
    let registry = builder()?.install_recorder()?;
    describe();
    Ok(Metrics::new(registry))
}

/// The names of all metrics that a node registers, including those that have no series until an event occurs.
pub fn registered_names() -> impl Iterator<Item = &'static str> {
    FIGURES.iter().map(|&(name, ..)| name)
}

fn builder() -> Result<PrometheusBuilder, BuildError> {
    PrometheusBuilder::new()
        .set_buckets_for_metric(Matcher::Suffix("_seconds".to_owned()), SECONDS_BUCKETS)?
        .set_buckets_for_metric(Matcher::Suffix("_entries".to_owned()), ENTRIES_BUCKETS)
}

fn describe() {
    for &(name, kind, help) in FIGURES {
        match kind {
            Kind::Counter => {
                ::metrics::describe_counter!(name, help);
                // It is there before the first event, which would be no increase otherwise.
                ::metrics::counter!(name).increment(0);
            }
            Kind::Counters => ::metrics::describe_counter!(name, help),
            Kind::Gauge => ::metrics::describe_gauge!(name, help),
            Kind::Histogram => ::metrics::describe_histogram!(name, help),
        }
    }
    Traffic::register_all();
    ::metrics::gauge!("aspen_watchers").set(0);
    ::metrics::gauge!("aspen_build_info", "version" => env!("CARGO_PKG_VERSION")).set(1);
}

impl Metrics {
    fn new(registry: PrometheusHandle) -> Self {
        let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        Self {
            registry,
            load: Arc::default(),
            started: Instant::now(),
            started_at_s: since_epoch.as_secs_f64(),
        }
    }

    /// All figures in the text format of Prometheus.
    pub fn render(&self) -> String {
        let mut text = self.registry.render();
        text += &etcd_names::render(&text);
        let process = Process::read().unwrap_or_default();
        process.render(&mut text, self.started_at_s, self.started.elapsed().as_secs_f64());
        text
    }

    /// Those of the transport alone, as [`Self::render`] has them.
    pub fn render_transport(&self) -> String {
        let text = self.registry.render();
        let is_transports = |line: &&str| {
            let name = line.strip_prefix("# HELP ").or_else(|| line.strip_prefix("# TYPE ")).unwrap_or(line);
            name.starts_with(TRANSPORT)
        };
        text.lines().filter(is_transports).flat_map(|line| [line, "\n"]).collect()
    }

    /// The meters for the requests of clients.
    pub fn load(&self) -> &Arc<Load> {
        &self.load
    }

    /// Samples the load and folds the histograms every few seconds. `watchers` counts the open watches.
    pub async fn keep_sampling(&self, watchers: impl Fn() -> u64) -> ! {
        let mut since = Instant::now();
        loop {
            self.load.sample_next(&mut since, &watchers).await;
            self.registry.run_upkeep();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn histograms_have_the_buckets_of_their_unit() {
        let recorder = builder().unwrap().build_recorder();
        let metrics = Metrics::new(recorder.handle());
        ::metrics::with_local_recorder(&recorder, || {
            describe();
            ::metrics::histogram!("aspen_storage_fsync_seconds").record(0.000_2);
            ::metrics::histogram!("aspen_log_batch_entries").record(3.0);
            ::metrics::counter!("aspen_http_requests_total", "path" => "/write").increment(2);
        });
        let text = metrics.render();
        for line in [
            "# HELP aspen_storage_fsync_seconds Time to make writes durable",
            "aspen_storage_fsync_seconds_bucket{le=\"0.00025\"} 1",
            "aspen_log_batch_entries_bucket{le=\"4\"} 1",
            "aspen_http_requests_total{path=\"/write\"} 2",
            "# TYPE process_cpu_seconds_total counter",
        ] {
            assert!(text.contains(line), "no {line} in\n{text}");
        }
    }

    #[test]
    fn series_of_the_transport_are_exported_by_their_names_before_the_first_event() {
        let recorder = builder().unwrap().build_recorder();
        let metrics = Metrics::new(recorder.handle());
        ::metrics::with_local_recorder(&recorder, || {
            describe();
            ::metrics::counter!("aspen_log_entries_total").increment(1);
            Traffic::Dial.count(false);
        });
        let text = metrics.render_transport();
        let exported: BTreeSet<&str> = text.lines().filter(|line| !line.starts_with('#')).collect();
        let count = |series: String| format!("{series} {}", u8::from(series == Traffic::Dial.series(false)));
        let unlabelled = FIGURES
            .iter()
            .filter(|(name, kind, _)| name.starts_with(TRANSPORT) && matches!(kind, Kind::Counter));
        let unlabelled = unlabelled.map(|(name, ..)| (*name).to_owned());
        let expected: BTreeSet<String> = Traffic::all_series().chain(unlabelled).map(count).collect();
        assert_eq!(exported, expected.iter().map(String::as_str).collect());
        assert!(text.contains("# TYPE aspen_transport_dials_total counter\n"), "{text}");
        assert!(text.lines().all(|line| line.contains("aspen_transport_")), "{text}");
    }

    #[test]
    fn names_end_in_a_unit_that_fits_their_kind() {
        for &(name, kind, help) in FIGURES {
            assert!(name.starts_with("aspen_") && !help.ends_with('.'), "{name}: {help}");
            match kind {
                Kind::Counter | Kind::Counters => assert!(name.ends_with("_total"), "{name}"),
                Kind::Gauge => assert!(!name.ends_with("_total"), "{name}"),
                Kind::Histogram => {
                    assert!(name.ends_with("_seconds") || name.ends_with("_entries"), "{name}");
                }
            }
        }
    }
}
