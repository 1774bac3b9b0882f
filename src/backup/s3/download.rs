//! Downloads an S3 object from start to end. An interrupted download resumes where it stopped.
//!
//! The code that reads backups uses blocking I/O, so `Download::start` runs the download on a separate thread
//! with its own async runtime.
//!
//! # Invariants
//!
//! All bytes come from one version of the object, and at most `CHUNKS_AHEAD_MAX_COUNT` chunks are queued for
//! the reader.

use std::cell::Cell;
use std::io::{self, Read};
use std::sync::mpsc;
use std::thread;

use bytes::{Buf, Bytes};
use reqwest::Response;
use reqwest::header::{ETAG, IF_MATCH, RANGE};

use super::object::Object;
use super::response::{self, in_time};
use crate::error::storage::{Failure, StorageError};

/// The most chunks that are downloaded ahead of the reader. Each has up to 400 kB.
const CHUNKS_AHEAD_MAX_COUNT: usize = 16;

/// A blocking reader of an object. Its errors wrap a [`StorageError`].
pub struct Download {
    /// Receives the chunks from the download thread. That thread closes the channel after the last chunk or
    /// an error, and exits if this receiver is dropped.
    chunks: mpsc::Receiver<Result<Bytes, StorageError>>,
    chunk: Bytes,
}

impl Download {
    /// Reads an object into memory on the caller's runtime. Returns `None` if it has more than `max_bytes`.
    pub async fn at_most(object: Object, max_bytes: u64) -> Result<Option<Vec<u8>>, StorageError> {
        let stream = Stream { object, state: Cell::default() };
        let mut content = Vec::new();
        while let Some(chunk) = stream.next().await? {
            content.extend_from_slice(&chunk);
            if content.len() as u64 > max_bytes {
                return Ok(None);
            }
        }
        Ok(Some(content))
    }

    /// Downloads an object on the caller's runtime, and passes each chunk to `visit`.
    pub async fn visit(object: Object, mut visit: impl AsyncFnMut(&[u8])) -> Result<(), StorageError> {
        let stream = Stream { object, state: Cell::default() };
        while let Some(chunk) = stream.next().await? {
            visit(&chunk).await;
        }
        Ok(())
    }

    /// Starts the download on a new thread, with its own runtime. `object` must not have connections that the
    /// caller's runtime has opened. That runtime is blocked while the caller reads the download, so those
    /// connections would hang.
    pub fn start(object: Object) -> io::Result<Self> {
        let (sender, chunks) = mpsc::sync_channel(CHUNKS_AHEAD_MAX_COUNT);
        thread::Builder::new().name("download".to_owned()).spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            let runtime = runtime.expect("the process has one such runtime already");
            let stream = Stream { object, state: Cell::default() };
            while let Some(chunk) = runtime.block_on(stream.next()).transpose() {
                let has_failed = chunk.is_err();
                if sender.send(chunk).is_err() || has_failed {
                    break;
                }
            }
            // Do not drop the runtime, because that would wait for DNS lookups that have timed out.
            runtime.shutdown_background();
        })?;
        Ok(Self { chunks, chunk: Bytes::new() })
    }
}

impl Read for Download {
    /// Fills all of `buffer`, as reading a regular file does. A short read happens only at the end of the
    /// object.
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let mut filled = 0;
        while filled < buffer.len() {
            if self.chunk.is_empty() {
                let Ok(chunk) = self.chunks.recv() else { break };
                self.chunk = chunk.map_err(io::Error::other)?;
            }
            let count = self.chunk.len().min(buffer.len() - filled);
            self.chunk.copy_to_slice(&mut buffer[filled..filled + count]);
            filled += count;
        }
        Ok(filled)
    }
}

/// Fetches an object chunk by chunk. After a failure, it requests the rest of the object from where it
/// stopped.
struct Stream {
    object: Object,
    /// The progress of the download. Each attempt to fetch a chunk takes it out of the cell, and puts it back
    /// when the attempt ends.
    state: Cell<State>,
}

#[derive(Default)]
struct State {
    /// The ETag and the size of the object, from the first response.
    version: Option<(Option<String>, u64)>,
    position: u64,
    open: Option<Response>,
}

impl State {
    fn is_at_end(&self) -> bool {
        self.version.as_ref().is_some_and(|(_, size)| self.position >= *size)
    }
}

impl Stream {
    /// Returns the next chunk, or `None` at the object's end. The time limit for retries starts again for
    /// each chunk.
    async fn next(&self) -> Result<Option<Bytes>, StorageError> {
        let attempt = || async {
            let mut state = self.state.take();
            let chunk = in_time(self.attempt(&mut state)).await;
            self.state.set(state);
            chunk
        };
        self.object.retry("download", attempt).await
    }

    async fn attempt(&self, state: &mut State) -> Result<Option<Bytes>, Failure> {
        if state.is_at_end() {
            return Ok(None);
        }
        let mut response = match state.open.take() {
            Some(response) => response,
            None => self.request(state).await?,
        };
        match response.chunk().await.map_err(response::network)? {
            Some(chunk) => {
                state.position += chunk.len() as u64;
                state.open = Some(response);
                Ok(Some(chunk))
            }
            None if state.is_at_end() => Ok(None),
            None => Err(Failure::Network("the response ended early".to_owned())),
        }
    }

    async fn request(&self, state: &mut State) -> Result<Response, Failure> {
        let position = state.position;
        let (bucket, credentials, key) = self.object.address();
        let mut request = self.object.sign(&bucket.get_object(credentials, key));
        if position > 0 {
            request = request.header(RANGE, format!("bytes={position}-"));
        }
        if let Some((Some(etag), _)) = &state.version {
            request = request.header(IF_MATCH, etag);
        }
        let response = self.object.send(request).await?;
        let (start, size) = response::extent(&response)?;
        let version = (response::header(&response, ETAG).map(str::to_owned), size);
        if start != position || *state.version.get_or_insert_with(|| version.clone()) != version {
            return Err(Failure::Invalid("it is not the requested range of the same object".to_owned()));
        }
        Ok(response)
    }
}
