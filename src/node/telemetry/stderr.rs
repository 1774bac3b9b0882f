//! Writes log lines on a thread of their own, so that a full pipe or a hanging disk behind stderr does not stop the node.
//!
//! A caller waits for its line, so a crash loses none while stderr works. After one wait has timed out, callers only
//! queue their lines until the output has caught up. Lines that do not fit into the queue are counted and dropped.

use std::io::{self, Write};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

/// Time that a caller waits for its line. It is far below an election timeout.
const LINE_WAIT: Duration = Duration::from_millis(100);

/// Time for the queued lines when the process ends.
const FLUSH_WAIT: Duration = Duration::from_secs(3);

/// Lines that wait for a stalled output.
const QUEUE_MAX_LINES: usize = 4_096;

/// The queue of this process's log.
static QUEUE: OnceLock<SyncSender<Line>> = OnceLock::new();

/// Waits for the queued lines. The last one says why the node ends.
pub fn flush() {
    let (written, wait) = sync_channel(1);
    if QUEUE.get().is_some_and(|queue| queue.try_send(Line { bytes: Vec::new(), written }).is_ok()) {
        wait.recv_timeout(FLUSH_WAIT).ok();
    }
}

struct Line {
    bytes: Vec<u8>,
    written: SyncSender<()>,
}

#[derive(Default)]
struct Backlog {
    is_stalled: AtomicBool,
    dropped_lines: AtomicU64,
}

/// The callers' end. Each write is one line.
pub(super) struct Stderr {
    queue: SyncSender<Line>,
    backlog: Arc<Backlog>,
}

impl Stderr {
    pub(super) fn start() -> io::Result<Arc<Self>> {
        let (queue, lines) = sync_channel(QUEUE_MAX_LINES);
        QUEUE.get_or_init(|| queue.clone());
        let backlog = Arc::<Backlog>::default();
        let stderr = Self { queue, backlog: backlog.clone() };
        std::thread::Builder::new().name("aspen-stderr".to_owned()).spawn(move || drain(&lines, &backlog))?;
        Ok(Arc::new(stderr))
    }
}

impl Write for &Stderr {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let Backlog { is_stalled, dropped_lines } = &*self.backlog;
        let (written, wait) = sync_channel(1);
        if self.queue.try_send(Line { bytes: bytes.to_vec(), written }).is_err() {
            dropped_lines.fetch_add(1, Relaxed);
        } else if !is_stalled.load(Relaxed) && wait.recv_timeout(LINE_WAIT) == Err(RecvTimeoutError::Timeout)
        {
            is_stalled.store(true, Relaxed);
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn drain(lines: &Receiver<Line>, backlog: &Backlog) {
    for first in lines {
        for Line { bytes, written } in std::iter::once(first).chain(lines.try_iter()) {
            // A failure of stderr cannot be reported anywhere.
            io::stderr().write_all(&bytes).ok();
            written.send(()).ok();
        }
        let dropped = backlog.dropped_lines.swap(0, Relaxed);
        if dropped > 0 {
            // This line is queued like any other, and this thread must not wait for itself.
            backlog.is_stalled.store(true, Relaxed);
            tracing::warn!(
                "{dropped} log lines were dropped because stderr stalled: check its reader or its disk"
            );
        }
        backlog.is_stalled.store(false, Relaxed);
    }
}
