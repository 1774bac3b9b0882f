//! Runs the log's writer on its own thread. In the simulation, which has one thread and virtual time, the
//! writer is a task.

use std::io;

use super::queue::Changes;
use super::writer::Writer;

/// The handle of a running writer.
#[derive(Debug)]
pub(super) struct Running {
    #[cfg(not(madsim))]
    thread: Option<std::thread::JoinHandle<()>>,
}

impl Running {
    /// Starts a thread that runs `writer` until the log is dropped, a write fails or the writer panics.
    #[cfg(not(madsim))]
    pub(super) fn start(mut writer: Writer, mut changes: Changes) -> io::Result<Self> {
        let thread = crate::runtime::threads::spawn("aspen-log", move || {
            let run = std::panic::AssertUnwindSafe(|| {
                loop {
                    let next = changes.next_batch(writer.max_wait());
                    if writer.turn(next, &mut changes).is_break() {
                        return;
                    }
                }
            });
            if let Err(panic) = std::panic::catch_unwind(run) {
                writer.report_panic(&crate::runtime::panic_message(&*panic));
            }
        })?;
        Ok(Self { thread: Some(thread) })
    }

    /// Starts a task that runs `writer` until the log is dropped or a write fails. Before each step that
    /// syncs, the task sleeps for the simulated disk's sync time.
    #[cfg(madsim)]
    pub(super) fn start(
        mut writer: Writer,
        mut changes: Changes,
        disk: std::sync::Arc<dyn crate::files::disk::Disk>,
    ) -> io::Result<Self> {
        tokio::spawn(async move {
            loop {
                let next = changes.next_batch(writer.max_wait()).await;
                if writer.will_sync(&next) {
                    tokio::time::sleep(disk.sync_time()).await;
                }
                if writer.turn(next, &mut changes).is_break() {
                    return;
                }
            }
        });
        Ok(Self {})
    }

    /// Blocks until the writer thread has exited. The caller must first drop the sending end of the writer's
    /// queue, or the thread keeps running.
    pub(super) fn join(&mut self) {
        #[cfg(not(madsim))]
        if let Some(thread) = self.thread.take() {
            // The thread has reported any panic itself.
            thread.join().ok();
        }
    }
}
