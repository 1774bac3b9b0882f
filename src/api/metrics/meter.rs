//! Counts and times the writes or the reads of clients.
//!
//! A `Meter` holds the handles of its metrics, because a request must never look a metric up in the registry.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use aspen_model::KvError;
use metrics::{Counter, Gauge, Histogram, counter, gauge, histogram};

/// The metrics of one kind of request.
#[derive(Debug)]
pub(crate) struct Meter {
    ended: Counter,
    failed: Counter,
    pending: Gauge,
    seconds: Histogram,
    // The number and total duration of requests since the last load sample. They repeat what the metrics
    // above count, because metric values cannot be read back from the registry.
    count: AtomicU64,
    sum_us: AtomicU64,
}

/// The number and total duration of the requests that ended in one sample interval.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Tally {
    pub count: u64,
    pub sum_us: u64,
}

impl Meter {
    /// Creates a meter and registers its metrics. `kind` is `put` or `get`, and becomes part of the metric
    /// names.
    pub(crate) fn new(kind: &str) -> Self {
        Self {
            ended: counter!(format!("aspen_{kind}s_total")),
            failed: counter!(format!("aspen_{kind}s_failed_total")),
            pending: gauge!(format!("aspen_{kind}s_pending")),
            seconds: histogram!(format!("aspen_{kind}_seconds")),
            count: AtomicU64::new(0),
            sum_us: AtomicU64::new(0),
        }
    }

    /// Starts to time a request.
    pub(crate) fn begin(&self) -> Timer<'_> {
        self.pending.increment(1);
        Timer { meter: self, began: Instant::now(), has_failed: true }
    }

    /// Returns the number and the total duration of the requests that have ended since the last call, and
    /// resets both.
    pub(crate) fn take(&self) -> Tally {
        Tally { count: self.count.swap(0, Ordering::Relaxed), sum_us: self.sum_us.swap(0, Ordering::Relaxed) }
    }
}

/// Times a request in progress, and counts it when dropped. If `end` was not called, the client has stopped
/// waiting, and the request counts as failed.
pub(crate) struct Timer<'a> {
    meter: &'a Meter,
    began: Instant,
    has_failed: bool,
}

impl Timer<'_> {
    /// Counts the request as ended, and returns `outcome` unchanged. The request counts as failed only if its
    /// error is the cluster's fault.
    pub(crate) fn end<T>(mut self, outcome: Result<T, KvError>) -> Result<T, KvError> {
        self.has_failed = outcome.as_ref().is_err_and(is_fault_of_cluster);
        outcome
    }
}

impl Drop for Timer<'_> {
    fn drop(&mut self) {
        let meter = self.meter;
        let elapsed = self.began.elapsed();
        meter.pending.decrement(1);
        meter.ended.increment(1);
        if self.has_failed {
            meter.failed.increment(1);
        }
        meter.seconds.record(elapsed);
        meter.count.fetch_add(1, Ordering::Relaxed);
        meter.sum_us.fetch_add(u64::try_from(elapsed.as_micros()).unwrap_or(u64::MAX), Ordering::Relaxed);
    }
}

/// Whether an error is the cluster's fault. A client's own mistake, such as an unknown lease, is not, and
/// must not raise an alert.
fn is_fault_of_cluster(error: &KvError) -> bool {
    error.is_transient() || matches!(error, KvError::DiskFull { .. } | KvError::Storage { .. })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn outages_and_abandoned_requests_are_failures_and_mistakes_of_clients_are_not() {
        let recorder = metrics_exporter_prometheus::PrometheusBuilder::new().build_recorder();
        let meter = metrics::with_local_recorder(&recorder, || Meter::new("put"));
        let no_quorum = KvError::NoQuorum { waited_ms: 1, reason: String::new() };
        for outcome in [Ok(()), Err(KvError::LeaseNotFound), Err(no_quorum)] {
            meter.begin().end(outcome).ok();
        }
        drop(meter.begin());
        let _pending = meter.begin();
        let page = recorder.handle().render();
        for line in ["puts_total 4", "puts_failed_total 2", "puts_pending 1", "put_seconds_count 4"] {
            assert!(page.contains(&format!("aspen_{line}\n")), "no {line} in\n{page}");
        }
        assert_eq!((meter.take().count, meter.take().count), (4, 0));
    }
}
