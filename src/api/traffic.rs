//! Attributes requests to clients: measures the load by client and by key prefix, and logs slow and denied
//! requests.
//!
//! Each request has a trace, in which handlers record its user, key and size. Traces are counted only while a
//! measurement is in progress, so that each measurement can choose its own key prefix.
//!
//! # Invariants
//! No value, password or token is passed to this module, and nothing in it becomes the label of a metric.

mod log;
mod measurement;
mod origin;
pub(crate) mod ranking;
pub(crate) mod trace;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, Weak};

use aspen_model::json::{LoadForm, TopForm, TopReplyForm};
use aspen_store::mutex::lock_anyway;
use bytes::Bytes;

use self::log::RequestLog;
use self::measurement::Measurement;
use self::origin::Origin;
use self::trace::Trace;

/// The most measurements that may run on one node at a time. It is enough for all measurements that the
/// clients of a five-member cluster can start.
const MEASUREMENTS_MAX_COUNT: usize = 32;

/// How many open watches a load measurement counts before it yields to other tasks.
const WATCHES_STEP_COUNT: usize = 1_000;

/// The load measurements in progress, the open watches, and the logs of slow and denied requests, for the
/// clients of one node.
#[derive(Debug, Default)]
pub struct Traffic {
    measurements: Mutex<Vec<Weak<Mutex<Measurement>>>>,
    /// The open watches by ID, each with its request's trace and the first key of its range.
    watches: Mutex<BTreeMap<u64, (Arc<Trace>, Bytes)>>,
    next_watch_id: AtomicU64,
    slow: RequestLog,
    denied: RequestLog,
}

/// A guard that keeps a watch in the list of open watches until the guard is dropped.
pub(crate) struct OpenWatch {
    traffic: Arc<Traffic>,
    id: u64,
}

impl Traffic {
    /// Measures this node's client load for the key prefix and the duration in `form`. Returns `None` if too
    /// many measurements are in progress.
    pub async fn measure(&self, form: TopForm) -> Option<TopReplyForm> {
        let measurement = Arc::new(Mutex::new(Measurement::new(form.prefix.clone())));
        {
            let mut all = lock_anyway(&self.measurements);
            all.retain(|other| other.strong_count() > 0);
            if all.len() >= MEASUREMENTS_MAX_COUNT {
                return None;
            }
            all.push(Arc::downgrade(&measurement));
        }
        tokio::time::sleep(form.duration()).await;
        // Take the result out, and leave an empty measurement in its place. Requests that end while the open
        // watches are counted below go into that one, and are discarded.
        let mut ended = std::mem::replace(&mut *lock_anyway(&measurement), Measurement::new(form.prefix));
        self.count_watches(&mut ended).await;
        Some(ended.finish())
    }

    async fn count_watches(&self, measurement: &mut Measurement) {
        let mut ids = 0..self.next_watch_id.load(Ordering::Relaxed);
        let mut load = LoadForm::default();
        load.watches = 1;
        while !ids.is_empty() {
            let rest = ids.clone();
            ids.start = ids.end;
            for (id, (trace, key)) in lock_anyway(&self.watches).range(rest).take(WATCHES_STEP_COUNT) {
                measurement.count(&trace.facts().origin, Some(key), load);
                ids.start = id + 1;
            }
            tokio::task::yield_now().await;
        }
    }

    fn count(&self, origin: &Origin, key: Option<&[u8]>, load: LoadForm) {
        lock_anyway(&self.measurements).retain(|measurement| {
            let Some(measurement) = measurement.upgrade() else { return false };
            lock_anyway(&measurement).count(origin, key, load);
            true
        });
    }

    fn open_watch(self: &Arc<Self>, trace: Arc<Trace>, key: Bytes) -> OpenWatch {
        let id = self.next_watch_id.fetch_add(1, Ordering::Relaxed);
        lock_anyway(&self.watches).insert(id, (trace, key));
        OpenWatch { traffic: self.clone(), id }
    }
}

impl Drop for OpenWatch {
    fn drop(&mut self) {
        lock_anyway(&self.traffic.watches).remove(&self.id);
    }
}
