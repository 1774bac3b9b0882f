//! Lets an HTTP/2 client send all of a large body at once, as soon as that body has its memory.
//!
//! A stream's window is small, because thousands of requests may wait, and h2 cannot enlarge that of one stream. So the node
//! sends a WINDOW_UPDATE of its own, and the frame filter diverts the stream's further DATA into an [`Upload`]. h2 sees only
//! the start of the body and its end. hyper hides the stream's ID, so the filter adds it to each request as a header.
//!
//! # Invariants
//! - An upload holds no more than its credit. h2 enforces its windows on all other data.
//! - The bytes that h2 has of a body precede the diverted ones, and its end follows them.
//! - The client gets the diverted bytes back for the connection's window.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::Waker;

use hyper::header::{AGE, CONTENT_LENGTH};
use hyper::{Request, Version};
use tokio_util::sync::CancellationToken;

/// HPACK for a field `age` of eight bytes that does not enter the table. That name is cheap to decode, and means nothing in
/// a request.
const STREAM_FIELD: [u8; 3] = [0x0f, 0x06, 8];

/// The length, type and flags of a WINDOW_UPDATE frame.
const WINDOW_UPDATE: [u8; 5] = [0, 0, 4, 0x8, 0];

/// The stream ID of a frame that concerns the whole connection.
const CONNECTION: u32 = 0;

/// Diverted bytes that one update returns to the connection's window, which is a thousand times as large.
const RETURNED_MIN_BYTES: usize = 1024 * 1024;

/// The uploads of one connection. Clones share them.
#[derive(Clone, Debug, Default)]
pub(crate) struct Uploads(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    open: BTreeMap<u32, Diverted>,
    /// Bytes by which each stream's window is yet to be raised.
    updates: BTreeMap<u32, usize>,
    unreturned_bytes: usize,
    writer: Option<Waker>,
}

#[derive(Debug)]
struct Diverted {
    bytes: Vec<u8>,
    credit_bytes: usize,
    exceeded: CancellationToken,
}

/// The stream of a request whose body can be diverted.
#[derive(Clone, Copy, Debug)]
pub(crate) struct StreamId(u32);

/// The rest of a body. Once this is dropped, the stream's data goes to h2 again.
pub(crate) struct Upload<'u> {
    uploads: &'u Uploads,
    stream: u32,
    exceeded: CancellationToken,
}

impl StreamId {
    /// Appends a stream's ID to its header block.
    pub(super) fn put(stream: u32, block: &mut Vec<u8>) {
        block.extend_from_slice(&STREAM_FIELD);
        block.extend((0..8).rev().map(|digit| b"0123456789abcdef"[(stream >> (4 * digit)) as usize % 16]));
    }

    /// There is none with a `content-length`, which h2 compares with the data that it sees. gRPC clients send none.
    pub(crate) fn of<B>(request: &Request<B>) -> Option<Self> {
        if request.version() != Version::HTTP_2 || request.headers().contains_key(CONTENT_LENGTH) {
            return None;
        }
        // Earlier fields of that name are the client's.
        let field = request.headers().get_all(AGE).iter().next_back()?;
        u32::from_str_radix(field.to_str().ok()?, 16).ok().map(Self)
    }
}

impl Uploads {
    /// Lets the client send so many more bytes.
    pub(crate) fn open(&self, StreamId(stream): StreamId, credit_bytes: usize) -> Upload<'_> {
        let (mut state, exceeded) = (self.lock(), CancellationToken::new());
        state.open.insert(stream, Diverted { bytes: Vec::new(), credit_bytes, exceeded: exceeded.clone() });
        state.raise(stream, credit_bytes);
        Upload { uploads: self, stream, exceeded }
    }

    /// Whether the next DATA frame of a stream is to be diverted.
    pub(super) fn is_open(&self, stream: u32) -> bool {
        self.lock().open.get(&stream).is_some_and(|diverted| !diverted.exceeded.is_cancelled())
    }

    /// Takes the data of a diverted frame. `frame_bytes` includes its padding.
    pub(super) fn receive(&self, stream: u32, data: &[u8], frame_bytes: usize) {
        let mut state = self.lock();
        state.unreturned_bytes += frame_bytes;
        if state.unreturned_bytes >= RETURNED_MIN_BYTES {
            let bytes = std::mem::take(&mut state.unreturned_bytes);
            state.raise(CONNECTION, bytes);
        }
        let Some(diverted) = state.open.get_mut(&stream) else { return };
        if diverted.bytes.len() + data.len() > diverted.credit_bytes {
            return diverted.exceeded.cancel();
        }
        diverted.bytes.extend_from_slice(data);
        state.raise(stream, frame_bytes - data.len());
    }

    /// Returns the frames that are to be sent, between two of h2's. `writer` is woken when there are more.
    pub(super) fn take_updates(&self, writer: &Waker) -> Vec<u8> {
        let (mut state, mut frames) = (self.lock(), Vec::new());
        state.writer.get_or_insert_with(|| writer.clone()).clone_from(writer);
        while let Some((stream, bytes)) = state.updates.pop_first() {
            frames.extend(WINDOW_UPDATE);
            frames.extend(stream.to_be_bytes());
            frames.extend(i32::try_from(bytes).unwrap_or(i32::MAX).to_be_bytes());
        }
        frames
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().expect("no code panics while it holds this lock")
    }
}

impl State {
    fn raise(&mut self, stream: u32, bytes: usize) {
        // An update by zero is a protocol error.
        if bytes == 0 {
            return;
        }
        *self.updates.entry(stream).or_default() += bytes;
        if let Some(writer) = self.writer.take() {
            writer.wake();
        }
    }
}

impl Upload<'_> {
    /// Returns once the client has sent more than its credit.
    pub(crate) async fn exceeded(&self) {
        self.exceeded.cancelled().await;
    }

    /// Returns the diverted bytes after the body has ended, or none if they exceeded the credit.
    pub(crate) fn finish(self) -> Option<Vec<u8>> {
        let diverted = self.uploads.lock().open.remove(&self.stream)?;
        (!self.exceeded.is_cancelled()).then_some(diverted.bytes)
    }
}

impl Drop for Upload<'_> {
    fn drop(&mut self) {
        let mut state = self.uploads.lock();
        state.open.remove(&self.stream);
        state.updates.remove(&self.stream);
    }
}
