//! Runs the reads of watches as tasks of their own.
//!
//! A stream is polled only while its client takes events. A read inside the stream could therefore hold a turn at the
//! history for ever, and would lose its place in the queue whenever the stream is interrupted.

use std::io;
use std::sync::Arc;

use tokio::task::JoinHandle;

use super::WatchedState;
use super::history::History;
use crate::mvcc::error::StateError;
use crate::runtime;

/// A task that ends when this is dropped.
pub(super) struct Task<T>(JoinHandle<Result<T, StateError>>);

impl<T: Send + 'static> Task<T> {
    pub(super) fn spawn(work: impl Future<Output = Result<T, StateError>> + Send + 'static) -> Self {
        Self(tokio::spawn(work))
    }

    /// Waits for the result. The wait can be dropped and begun again.
    pub(super) async fn result(&mut self) -> Result<T, StateError> {
        (&mut self.0).await.map_err(|error| ended(io::Error::other(error.to_string())))?
    }
}

impl<T> Drop for Task<T> {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// Waits for a turn, and reads the history on a thread that may block.
pub(super) async fn read_history<T: Send + 'static>(
    state: &Arc<WatchedState>,
    read: impl FnOnce(&History<'_>) -> Result<T, StateError> + Send + 'static,
) -> Result<T, StateError> {
    let state = state.clone();
    let mut task = Task::spawn(async move {
        let turn =
            state.watches().readers.clone().acquire_owned().await.expect("nobody closes the semaphore");
        let read = runtime::blocking(move || {
            let _turn = turn;
            state.look(|tables| read(&state.watches().history(tables)))
        });
        read.await.map_err(ended)?
    });
    task.result().await
}

fn ended(error: io::Error) -> StateError {
    StateError::database(redb::Error::Io(error))
}
