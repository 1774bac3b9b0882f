//! Writes log lines on a dedicated thread, so that a full pipe or a hanging journald does not stop the node.
//!
//! Normally a caller waits until its line is written, so a crash loses no lines. While the output is slow or
//! stalled, callers queue their lines and do not wait. Lines that do not fit into the queue are counted and
//! dropped.

use std::io::{self, Write};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};
use std::time::{Duration, Instant};

use aspen_store::mutex::lock;

/// The total time per second that logging callers may spend blocked, waiting for their lines to be written.
/// It is far below an election timeout.
const WAIT_PER_SECOND: Duration = Duration::from_millis(200);

/// How long an exiting process waits for the queued lines to be written.
const FLUSH_WAIT: Duration = Duration::from_secs(3);

/// The pause before `flush` retries if the log queue is full.
const FLUSH_RETRY_INTERVAL: Duration = Duration::from_millis(10);

/// The most lines that can be queued while the output is stalled.
const QUEUE_MAX_LINES: usize = 4_096;

/// The queue of log lines for the writer thread. It is global so that `flush` can reach it.
static QUEUE: OnceLock<SyncSender<Line>> = OnceLock::new();

/// Blocks until the queued log lines are written, but for at most `FLUSH_WAIT`.
pub fn flush() {
    let Some(queue) = QUEUE.get() else { return };
    let deadline = Instant::now() + FLUSH_WAIT;
    while let Some(left) = deadline.checked_duration_since(Instant::now()) {
        if let Some(written) = enqueue(queue, || {}) {
            written.recv_timeout(left).ok();
            return;
        }
        std::thread::sleep(FLUSH_RETRY_INTERVAL);
    }
}

struct Line {
    write: Box<dyn FnOnce() + Send>,
    written: SyncSender<()>,
}

/// Queues a line. Returns a receiver that is notified when the line is written, or `None` if the queue is
/// full.
fn enqueue(queue: &SyncSender<Line>, write: impl FnOnce() + Send + 'static) -> Option<Receiver<()>> {
    let (written, wait) = sync_channel(1);
    queue.try_send(Line { write: Box::new(write), written }).ok().map(|()| wait)
}

#[derive(Default)]
struct Backlog {
    is_stalled: AtomicBool,
    dropped_lines: AtomicU64,
}

/// How long callers have been blocked on log writes in the current one-second window. `WAIT_PER_SECOND`
/// limits this time.
struct Waited {
    since: Instant,
    time: Duration,
}

/// A handle that passes log lines to the writer thread. Its [`Write`] implementation sends them to stderr,
/// and treats each write as one line.
pub(super) struct Writer {
    queue: SyncSender<Line>,
    backlog: Arc<Backlog>,
    waited: Mutex<Waited>,
}

impl Writer {
    pub(super) fn start() -> io::Result<Arc<Self>> {
        let (queue, lines) = sync_channel(QUEUE_MAX_LINES);
        QUEUE.get_or_init(|| queue.clone());
        let backlog = Arc::<Backlog>::default();
        let waited = Mutex::new(Waited { since: Instant::now(), time: Duration::ZERO });
        let writer = Self { queue, backlog: backlog.clone(), waited };
        std::thread::Builder::new().name("aspen-lines".to_owned()).spawn(move || drain(&lines, &backlog))?;
        Ok(Arc::new(writer))
    }

    /// Runs `write`, a function that writes one log line, on the writer thread. This waits for the write,
    /// unless the output is stalled or `WAIT_PER_SECOND` is used up. If the queue is full, the line is
    /// dropped and counted.
    pub(super) fn line(&self, write: impl FnOnce() + Send + 'static) {
        let Some(written) = enqueue(&self.queue, write) else {
            self.backlog.dropped_lines.fetch_add(1, Relaxed);
            return;
        };
        if self.backlog.is_stalled.load(Relaxed) {
            return;
        }
        let began = Instant::now();
        let left = WAIT_PER_SECOND.saturating_sub(self.waited().time);
        if written.recv_timeout(left).is_err() {
            self.backlog.is_stalled.store(true, Relaxed);
        }
        self.waited().time += began.elapsed();
    }

    fn waited(&self) -> MutexGuard<'_, Waited> {
        let mut waited = lock(&self.waited);
        if waited.since.elapsed() >= Duration::from_secs(1) {
            *waited = Waited { since: Instant::now(), time: Duration::ZERO };
        }
        waited
    }
}

impl Write for &Writer {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let line = bytes.to_vec();
        // Ignore a failed write to stderr, because there is nowhere to report it.
        self.line(move || drop(io::stderr().write_all(&line)));
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn drain(lines: &Receiver<Line>, backlog: &Backlog) {
    for first in lines {
        for Line { write, written } in std::iter::once(first).chain(lines.try_iter()) {
            write();
            written.send(()).ok();
        }
        let dropped = backlog.dropped_lines.swap(0, Relaxed);
        if dropped > 0 {
            // Mark the output as stalled, so that logging the warning below does not block. The warning is
            // queued for this very thread, which would otherwise wait for itself.
            backlog.is_stalled.store(true, Relaxed);
            tracing::warn!(
                "dropped {dropped} log lines because the log output was blocked: check the process or file that receives the log"
            );
        }
        backlog.is_stalled.store(false, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn callers_do_not_wait_for_each_line_of_a_slow_output() {
        let (writer, written) = (Writer::start().unwrap(), Arc::new(AtomicU64::new(0)));
        for written in std::iter::repeat_n(written.clone(), 40) {
            writer.line(move || {
                std::thread::sleep(WAIT_PER_SECOND / 3);
                written.fetch_add(1, Relaxed);
            });
        }
        assert!(written.load(Relaxed) < 30);
    }
}
