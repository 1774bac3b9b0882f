//! Runs each watch's reads of the history in a separate task.
//!
//! A watch stream is polled only while its client receives events. If a read ran inside the stream's own
//! future, a stalled client could indefinitely hold one of the few permits to read the history. The read
//! would also lose its position in the queue for a permit whenever `WatchStream::next` is cancelled.

use std::io;
use std::sync::Arc;

use aspen_model::ReplyShare;
use futures::FutureExt;
use tokio::task::JoinHandle;

use super::WatchedState;
use super::history::{Changed, History};
use super::reservations::Recipient;
use crate::mvcc::error::StateError;
use crate::runtime;

/// A handle to a spawned task. Dropping the handle aborts the task.
pub(super) struct Task<T>(JoinHandle<Result<T, StateError>>);

impl<T: Send + 'static> Task<T> {
    pub(super) fn spawn(work: impl Future<Output = Result<T, StateError>> + Send + 'static) -> Self {
        Self(tokio::spawn(work))
    }

    /// Waits for the result. Cancelling the wait loses nothing.
    pub(super) async fn result(&mut self) -> Result<T, StateError> {
        (&mut self.0).await.map_err(|error| task_error(io::Error::other(error.to_string())))?
    }
}

impl<T> Drop for Task<T> {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// Reads the history on a thread that may block, and returns the result with a memory reservation for the
/// changes in it.
///
/// If that memory is not available at once, the function drops the result, waits for the memory on behalf of
/// `recipient`, and reads again.
pub(super) async fn read_history<T: Send + 'static>(
    state: &Arc<WatchedState>,
    recipient: Recipient,
    read: impl Fn(&History<'_>) -> Result<T, StateError> + Clone + Send + 'static,
    changes_in: fn(&T) -> &[Changed],
) -> Result<(T, ReplyShare), StateError> {
    let state = state.clone();
    let mut task = Task::spawn(async move {
        let mut reserved = None;
        loop {
            let permit = state.readers.clone().acquire_owned().await.expect("nobody closes the semaphore");
            let source = state.clone();
            let read = read.clone();
            let reading = runtime::blocking(move || {
                (source.read_tables(|tables| read(&source.history(tables))), permit)
            });
            // Keep the read permit until the result has a memory reservation or is dropped. There are few
            // permits, so only a few results at a time take unreserved memory.
            let (result, permit) = reading.await.map_err(task_error)?;
            let result = result?;
            let reservation = reserved.or_else(|| state.reservations.reserve(recipient, changes_in(&result)));
            let Some(reservation) = reservation else { return Ok((result, ReplyShare::default())) };
            if reservation.clone().now_or_never().flatten().is_some() {
                return Ok((result, ReplyShare::new(reservation)));
            }
            drop((result, permit));
            let is_granted = reservation.clone().await.is_some();
            reserved = is_granted.then_some(reservation);
        }
    });
    task.result().await
}

fn task_error(error: io::Error) -> StateError {
    StateError::database(redb::Error::Io(error))
}
