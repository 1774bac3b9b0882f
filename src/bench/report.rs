//! The results of a benchmark run, as numbers that can be compared between runs.

use std::io::{self, Write};
use std::time::Duration;

use hdrhistogram::serialization::V2Serializer;
use hdrhistogram::serialization::interval_log::IntervalLogWriterBuilder;
use serde::Serialize;

use super::load::{Measured, Outcome};
use super::plan::{Kind, Plan};

/// The settings and results of one benchmark run.
#[derive(Clone, Debug, Serialize)]
pub struct Report {
    /// The number of clients, each with one request in flight.
    pub clients: usize,
    /// The number of connections that the clients shared.
    pub connections: usize,
    /// The relative share of each kind of operation, such as put or get.
    pub mix: String,
    /// The size of each value in bytes.
    pub value_bytes: usize,
    /// Number of different keys.
    pub keys: u64,
    /// The length of the measurement in seconds.
    pub measured_s: f64,
    /// Successful operations per second, summed over all kinds of operation.
    pub ops_per_s: f64,
    /// Operations that failed, including those of the warm-up.
    pub errors: u64,
    /// Operations that were due at the requested rate, but were still not sent when the run ended. More than
    /// a few mean that the store could not keep up with that rate.
    pub not_sent: u64,
    /// The message of one client's first error, as an example. It need not be the earliest error of the run.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub first_error: Option<String>,
    /// The CPU time of all nodes together per successful operation, in microseconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub server_cpu_us_per_op: Option<f64>,
    /// The results for each kind of operation.
    pub kinds: Vec<KindReport>,
}

/// The results for one kind of operation, such as put or get.
#[derive(Clone, Debug, Serialize)]
pub struct KindReport {
    /// The kind of operation that these results are for.
    pub kind: Kind,
    /// Operations that succeeded.
    pub operations: u64,
    /// Operations that failed, including those of the warm-up.
    pub errors: u64,
    /// Operations that were due, but were still not sent when the run ended. Each counts in the latencies
    /// with the time that it had waited by then.
    pub not_sent: u64,
    /// Operations per second. Only those that were scheduled within the measured period and succeeded are
    /// counted.
    pub ops_per_s: f64,
    /// Latency that half of the operations stay below, in milliseconds.
    pub p50_ms: f64,
    /// The 99th percentile of the latency, in milliseconds.
    pub p99_ms: f64,
    /// The 99.9th percentile of the latency, in milliseconds.
    pub p999_ms: f64,
    /// The highest latency, in milliseconds.
    pub max_ms: f64,
}

impl Report {
    /// Builds the report of a run. `server_cpu_s` is the CPU time that the nodes used during the measurement.
    pub fn new(plan: &Plan, outcome: &Outcome, server_cpu_s: Option<f64>) -> Self {
        let seconds = outcome.measured.as_secs_f64();
        let kinds: Vec<KindReport> =
            outcome.kinds.iter().map(|(kind, measured)| KindReport::new(*kind, measured, seconds)).collect();
        let operations: u64 = kinds.iter().map(|kind| kind.operations).sum();
        Self {
            clients: plan.clients,
            connections: plan.connections,
            mix: plan.mix.to_string(),
            value_bytes: plan.value_bytes,
            keys: plan.keys,
            measured_s: seconds,
            ops_per_s: operations as f64 / seconds,
            errors: kinds.iter().map(|kind| kind.errors).sum(),
            not_sent: kinds.iter().map(|kind| kind.not_sent).sum(),
            first_error: outcome.first_error.as_ref().map(ToString::to_string),
            server_cpu_us_per_op: server_cpu_s
                .filter(|_| operations > 0)
                .map(|cpu_s| cpu_s * 1e6 / operations as f64),
            kinds,
        }
    }
}

impl KindReport {
    fn new(kind: Kind, measured: &Measured, seconds: f64) -> Self {
        let ms = |us: u64| us as f64 / 1_000.0;
        let latency_us = &measured.latency_us;
        Self {
            kind,
            operations: measured.succeeded(),
            errors: measured.errors,
            not_sent: measured.not_sent,
            ops_per_s: measured.succeeded() as f64 / seconds,
            p50_ms: ms(latency_us.value_at_quantile(0.5)),
            p99_ms: ms(latency_us.value_at_quantile(0.99)),
            p999_ms: ms(latency_us.value_at_quantile(0.999)),
            max_ms: ms(latency_us.max()),
        }
    }
}

/// Writes the latencies as an HDR histogram log, in microseconds. The log has one interval for each kind of
/// operation, tagged with that kind.
///
/// # Errors
/// If writing to `out` fails.
pub fn write_histograms(outcome: &Outcome, out: &mut impl Write) -> io::Result<()> {
    let mut serializer = V2Serializer::new();
    let mut log = IntervalLogWriterBuilder::new()
        .add_comment("latencies in microseconds, by kind of operation")
        .begin_log_with(out, &mut serializer)
        .map_err(|error| io::Error::other(error.to_string()))?;
    for (kind, measured) in &outcome.kinds {
        let tag = hdrhistogram::serialization::interval_log::Tag::new(kind.name());
        log.write_histogram(&measured.latency_us, Duration::ZERO, outcome.measured, tag)
            .map_err(|error| io::Error::other(format!("{error:?}")))?;
    }
    Ok(())
}
