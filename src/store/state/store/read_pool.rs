//! Runs reads of the store for async tasks. A task reads a single key itself if the key is in memory, because
//! it was written or read recently. All other reads may block on the disk, so they are queued for separate
//! threads, and never run on the runtime's worker threads. There are two queues, so that no get
//! waits behind a scan.
//!
//! Normally one thread answers all reads of a queue, because waking a thread for each read costs more than
//! the read itself. If a read is not answered within `READ_HELP_AFTER_MS`, the disk is slow or hangs, and
//! another thread starts.
//!
//! # Invariants
//!
//! - At most `READ_THREADS_MAX_COUNT` threads serve a queue, however many reads hang. A read whose task was
//!   cancelled is skipped.
//! - On a machine with several cores, the threads of a queue together leave about one core to the node's
//!   tasks, so a flood of scans cannot starve writes and heartbeats. The queue of short reads is filled by
//!   those tasks, which spend more time on a get than its thread does.

use std::borrow::Borrow;
use std::collections::VecDeque;
use std::sync::{Arc, LazyLock, Mutex, Weak};
use std::time::Duration;

use aspen_model::KvError;
use rustix::time::{ClockId, clock_gettime};
use tokio::sync::oneshot;

use super::{OpenStore, Store, View};
use crate::mutex::lock;
use crate::mvcc::error::StateError;
use crate::mvcc::head::Head;
use crate::mvcc::listing::{Allowance, Listing, STEP_MAX_ROWS, Source};
use crate::mvcc::tables::Tables;
use crate::runtime;
use crate::state::query::{PartialResponse, Query};

/// The most threads that may serve one queue at once. More threads would not make a disk faster, and all of
/// them hang if the disk hangs.
const READ_THREADS_MAX_COUNT: usize = 16;

/// If a read is still unanswered after this long and any read is still queued, one more reading thread is
/// started, up to `READ_THREADS_MAX_COUNT`. For comparison, a read from memory takes some microseconds, and
/// one from a good disk less than a millisecond.
const READ_HELP_AFTER_MS: u64 = 2;

/// The longest time that a reading thread sleeps between two reads to limit its CPU use. The time is limited
/// because a sleeping thread can delay closing the store.
const REST_MAX_MS: u64 = 500;

/// The number of cores that the threads of one queue may keep busy: all but one, and at least one.
static READ_CORES_COUNT: LazyLock<usize> =
    LazyLock::new(|| std::thread::available_parallelism().map_or(1, |cores| cores.get().max(2) - 1));

/// The queue of reads that wait for a thread, and the number of threads that serve the queue.
#[derive(Default)]
pub(super) struct Reads(Mutex<Queue>);

#[derive(Default)]
struct Queue {
    waiting: VecDeque<Read>,
    threads: usize,
}

/// Which queue a read joins, and at which end.
#[derive(Clone, Copy)]
pub(crate) enum ReadPriority {
    /// The front of the queue of short reads. It is for urgent ones, such as the read that a lease renewal
    /// needs.
    First,
    /// The back of the queue of short reads.
    Get,
    /// The back of the queue of scans.
    Last,
}

struct Read {
    /// Shows whether the read is still wanted: the task that asked for it holds the strong reference for as
    /// long as it waits.
    task: Weak<()>,
    answer: Box<dyn FnOnce(&OpenStore) + Send>,
}

impl Read {
    fn is_wanted(&self) -> bool {
        self.task.strong_count() > 0
    }
}

impl OpenStore {
    /// Runs a query, and returns as much of the response as one step can read. If keys remain to be read, it
    /// also returns a `View`, which keeps them readable for later calls of `step`. The caller must set a
    /// timeout, because the disk may hang.
    pub(crate) async fn find(
        self: &Arc<Self>,
        query: impl Borrow<Query> + Send + 'static,
    ) -> Result<Result<(PartialResponse, Option<View>), KvError>, StateError> {
        if query.borrow().is_of_one_key() {
            let in_memory = self.store.with_alarm(|| {
                let (tables, revisions) = self.store.tables_in_memory()?;
                query.borrow().run(&Source::new(&tables, revisions, Some(&self.store.censuses)), &|| true)
            });
            match in_memory {
                Err(StateError::NotInMemory) => {}
                Ok(Ok(found)) if !found.missing.is_empty() => {}
                found => return Ok(found?.map(|found| (found, None))),
            }
        }
        let store = self.store.clone();
        let is_get = query.borrow().is_of_one_key();
        let priority = if is_get { ReadPriority::Get } else { ReadPriority::Last };
        self.read_on_pool(priority, move |tables, is_wanted| {
            let caching = is_get.then(|| tables.clone().with_row_cache(&store.row_cache));
            let source = store.source(caching.as_ref().unwrap_or(tables))?;
            Ok(query.borrow().run(&source, is_wanted)?.map(|found| {
                let oldest = found.missing.iter().map(|(_, listing)| listing.oldest_revision()).min();
                (found, oldest.map(|oldest| store.views.open(tables.clone(), oldest, None)))
            }))
        })
        .await
    }

    /// Continues a `Listing`, which reads a range of keys in several steps. Runs `step` with `view`'s tables
    /// on a thread that may block, and allows it to read `max_bytes`. Returns `KvError::RepliesFull` if
    /// `view` was closed to free its memory.
    pub(crate) async fn step<T: Send + 'static>(
        self: &Arc<Self>,
        view: View,
        mut listing: Box<Listing>,
        max_bytes: usize,
        step: impl FnOnce(&mut Listing, &Source<'_>, &mut Allowance) -> Result<T, StateError> + Send + 'static,
    ) -> Result<Result<(Box<Listing>, T), KvError>, StateError> {
        let store = self.store.clone();
        let priority = if listing.is_get() { ReadPriority::Get } else { ReadPriority::Last };
        self.read_on_pool(priority, move |_, _| {
            let Some(tables) = view.tables() else {
                return Ok(Err(KvError::RepliesFull { max_bytes: store.options.changes_max_bytes() }));
            };
            let mut allowance = Allowance { bytes: max_bytes, rows: STEP_MAX_ROWS };
            let keys = step(&mut listing, &store.source(&tables)?, &mut allowance)?;
            Ok(Ok((listing, keys)))
        })
        .await
    }

    /// The async form of [`Store::read_tables`]: runs `read` on one of the reading threads. The second
    /// argument of `read` returns whether the caller still waits for the result.
    pub(crate) async fn read_on_pool<T: Send + 'static>(
        self: &Arc<Self>,
        priority: ReadPriority,
        read: impl FnOnce(&Tables, &dyn Fn() -> bool) -> Result<T, StateError> + Send + 'static,
    ) -> Result<T, StateError> {
        const ANSWERED: &str = "each read that is waited for is answered";
        let task = Arc::new(());
        let (sender, mut answered) = oneshot::channel();
        let answer = Box::new(move |state: &Self| {
            let found = state.read_tables(|tables| read(tables, &|| !sender.is_closed()));
            sender.send(found).ok();
        });
        let read = Read { task: Arc::downgrade(&task), answer };
        let queue = &self.reads(priority).0;
        match priority {
            ReadPriority::First => lock(queue).waiting.push_front(read),
            ReadPriority::Get | ReadPriority::Last => lock(queue).waiting.push_back(read),
        }
        self.start_reading(priority, 1);
        let help_after = Duration::from_millis(READ_HELP_AFTER_MS);
        if let Ok(answer) = tokio::time::timeout(help_after, &mut answered).await {
            return answer.expect(ANSWERED);
        }
        self.start_reading(priority, READ_THREADS_MAX_COUNT);
        answered.await.expect(ANSWERED)
    }

    fn reads(&self, priority: ReadPriority) -> &Reads {
        match priority {
            ReadPriority::First | ReadPriority::Get => &self.lookups,
            ReadPriority::Last => &self.scans,
        }
    }

    /// Starts another thread for the queue of `priority`, unless the queue is empty or `threads_max_count`
    /// threads are already running.
    fn start_reading(self: &Arc<Self>, priority: ReadPriority, threads_max_count: usize) {
        let mut queue = lock(&self.reads(priority).0);
        if queue.waiting.len() == queue.waiting.capacity() {
            // Remove the reads of cancelled tasks before the queue grows. The reading threads would skip
            // them, but all of those threads may be stuck on the disk.
            queue.waiting.retain(Read::is_wanted);
        }
        if queue.threads >= threads_max_count || queue.waiting.is_empty() {
            return;
        }
        queue.threads += 1;
        drop(queue);
        let state = Arc::clone(self);
        runtime::hand_off(move || {
            let reads = state.reads(priority);
            while let Some((read, threads_count)) = reads.next() {
                let began = (threads_count > 1).then(cpu_time);
                if read.is_wanted() {
                    (read.answer)(&state);
                }
                if let Some(began) = began.filter(|_| !lock(&reads.0).waiting.is_empty()) {
                    std::thread::sleep(rest_after(
                        cpu_time().saturating_sub(began),
                        threads_count,
                        *READ_CORES_COUNT,
                    ));
                }
            }
        });
    }
}

/// The CPU time that this thread has used.
fn cpu_time() -> Duration {
    clock_gettime(ClockId::ThreadCPUTime).try_into().unwrap_or_default()
}

/// How long a thread sleeps after a read that took `cpu_time`, so that the threads of its queue together use
/// about `cores_count` cores at most. A wait for the disk takes no CPU time, so it causes no sleep.
fn rest_after(cpu_time: Duration, threads_count: usize, cores_count: usize) -> Duration {
    let [threads, cores] = [threads_count, cores_count].map(|count| u32::try_from(count).unwrap_or(u32::MAX));
    (cpu_time * threads.saturating_sub(cores) / cores).min(Duration::from_millis(REST_MAX_MS))
}

impl Store {
    fn source<'t>(&'t self, tables: &'t Tables) -> Result<Source<'t>, StateError> {
        Ok(Source::new(tables, Head::load(tables)?.revisions, Some(&self.censuses)))
    }
}

impl Reads {
    /// Takes the next queued read, and returns it with the number of running threads. If the queue is empty,
    /// it returns `None` and stops counting the calling thread, which must then exit.
    fn next(&self) -> Option<(Read, usize)> {
        let mut queue = lock(&self.0);
        let next = queue.waiting.pop_front();
        if next.is_none() {
            queue.threads -= 1;
        }
        next.map(|read| (read, queue.threads))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn threads_rest_only_as_long_as_they_exceed_their_cores() {
        for (cpu_ms, threads, cores, rest_ms) in [
            (2, 16, 1, 30),
            (2, 16, 4, 6),
            (2, 4, 4, 0),
            (2, 2, 63, 0),
            (0, 16, 1, 0),
            (900, 16, 1, REST_MAX_MS),
        ] {
            let rest = rest_after(Duration::from_millis(cpu_ms), threads, cores);
            assert_eq!(rest, Duration::from_millis(rest_ms), "{threads} threads on {cores} cores");
        }
    }
}
