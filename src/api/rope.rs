//! Encodes a watch message in chunks, so that no watcher needs its own copy of all the message's events.
//!
//! # Invariants
//! The memory of an encoder does not grow with the number of events or the length of their keys and values.

use std::collections::VecDeque;

use aspen_model::Event;
use bytes::Bytes;
use data_encoding::BASE64;
use futures::stream::BoxStream;
use futures::{StreamExt, stream};

/// Encoded output is sent once this many bytes have accumulated, if not earlier. Keys and values of at least
/// this length stay shared instead of being copied.
const CHUNK_BYTES: usize = 48 * 1024;

/// How many bytes of a long value are converted to base64 or escaped text at a time. It is small because each
/// watcher has its own converted chunk, for which no memory is reserved. Only the value itself, which all
/// watchers share, has a reservation. It is a multiple of 3, so that base64 pads only the last chunk of a
/// value.
const TEXT_CHUNK_BYTES: usize = 3 * 1024;

/// The most encoded bytes that an encoder may keep unsent while it waits for more events. If it has more, it
/// sends them before it waits.
const KEPT_TAIL_MAX_BYTES: usize = 4 * 1024;

/// A stream of the events of one watch message, in small batches.
pub(crate) type Events<E> = BoxStream<'static, Result<Vec<Event>, E>>;

/// How a key or a value is encoded in a watch message.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum ByteFormat {
    Raw,
    Base64,
    /// As the content of a JSON string. The bytes must be UTF-8.
    Escaped,
}

impl ByteFormat {
    pub(crate) fn write(self, bytes: &[u8], to: &mut Vec<u8>) {
        match self {
            Self::Raw => to.extend_from_slice(bytes),
            Self::Base64 => {
                let start = to.len();
                to.resize(start + BASE64.encode_len(bytes.len()), 0);
                BASE64.encode_mut(bytes, &mut to[start..]);
            }
            Self::Escaped => {
                let quoted = serde_json::to_vec(&String::from_utf8_lossy(bytes)).expect("a string is JSON");
                to.extend_from_slice(&quoted[1..quoted.len() - 1]);
            }
        }
    }
}

/// A queue of output that waits to be sent. Short keys and values are encoded into it at once. Long ones are
/// held by reference and encoded only as they are sent, so watchers share one copy of them.
#[derive(Default)]
pub(crate) struct Rope {
    parts: VecDeque<(ByteFormat, Bytes)>,
    /// The most recently encoded bytes. They are sent after everything in `parts`.
    pub(crate) tail: Vec<u8>,
}

impl Rope {
    pub(crate) fn text(&mut self, text: &str) {
        self.tail.extend_from_slice(text.as_bytes());
    }

    pub(crate) fn bytes(&mut self, format: ByteFormat, bytes: &Bytes) {
        if bytes.len() < CHUNK_BYTES {
            return format.write(bytes, &mut self.tail);
        }
        if !self.tail.is_empty() {
            self.parts.push_back((ByteFormat::Raw, std::mem::take(&mut self.tail).into()));
        }
        self.parts.push_back((format, bytes.clone()));
    }

    /// Removes and returns the next chunk to send. Returns `None` if only `tail` is left and it is shorter
    /// than `CHUNK_BYTES`.
    fn pop(&mut self) -> Option<Bytes> {
        let Some((format, mut bytes)) = self.parts.pop_front() else {
            return (self.tail.len() >= CHUNK_BYTES).then(|| std::mem::take(&mut self.tail).into());
        };
        let is_inside_character =
            |index: &usize| format == ByteFormat::Escaped && bytes[*index] & 0xc0 == 0x80;
        let chunk_bytes = if format == ByteFormat::Raw { CHUNK_BYTES } else { TEXT_CHUNK_BYTES };
        let length = (chunk_bytes..bytes.len()).find(|index| !is_inside_character(index));
        let first = bytes.split_to(length.unwrap_or(bytes.len()));
        if !bytes.is_empty() {
            self.parts.push_front((format, bytes));
        }
        if format == ByteFormat::Raw {
            return Some(first);
        }
        let mut chunk = Vec::new();
        format.write(&first, &mut chunk);
        Some(chunk.into())
    }
}

/// The format of a message: what is written around and between its events, and how an event is written.
pub(crate) struct Layout {
    pub(crate) opening: Vec<u8>,
    pub(crate) separator: &'static str,
    pub(crate) closing: &'static str,
    pub(crate) event: fn(&Event, &mut Rope),
}

struct Encoder<E> {
    layout: Layout,
    rope: Rope,
    is_first: bool,
    read: std::vec::IntoIter<Event>,
    /// The stream of the events that were not fetched yet, or `None` once it has ended.
    unread: Option<Events<E>>,
}

/// Encodes `events` as one message in the format `layout`, and returns that message as a stream of chunks. A
/// short message is one chunk.
pub(crate) fn encode<E: Send + 'static>(
    mut layout: Layout,
    events: Events<E>,
) -> BoxStream<'static, Result<Bytes, E>> {
    let rope = Rope { tail: std::mem::take(&mut layout.opening), ..Rope::default() };
    let encoder =
        Encoder { layout, rope, is_first: true, read: Vec::new().into_iter(), unread: Some(events) };
    let chunks = stream::try_unfold(encoder, |mut encoder| async move {
        Ok(encoder.next().await?.map(|chunk| (chunk, encoder)))
    });
    chunks.boxed()
}

impl<E> Encoder<E> {
    async fn next(&mut self) -> Result<Option<Bytes>, E> {
        loop {
            if let Some(chunk) = self.rope.pop() {
                // Yield after each chunk. Otherwise a client that reads as fast as chunks are encoded would
                // keep other tasks from running on this thread.
                tokio::task::yield_now().await;
                return Ok(Some(chunk));
            }
            if let Some(event) = self.read.next() {
                if !std::mem::take(&mut self.is_first) {
                    self.rope.text(self.layout.separator);
                }
                (self.layout.event)(&event, &mut self.rope);
                continue;
            }
            let Some(unread) = &mut self.unread else { return Ok(None) };
            // Fetching more events releases the memory that was reserved for the earlier ones. So if much of
            // their encoded output is still in `tail`, send it first.
            self.read = Vec::new().into_iter();
            if self.rope.tail.len() > KEPT_TAIL_MAX_BYTES {
                return Ok(Some(std::mem::take(&mut self.rope.tail).into()));
            }
            if let Some(events) = unread.next().await {
                self.read = events?.into_iter();
                continue;
            }
            self.unread = None;
            self.rope.text(self.layout.closing);
            let last = std::mem::take(&mut self.rope.tail);
            return Ok((!last.is_empty()).then(|| last.into()));
        }
    }
}

/// Returns test events of every shape, with keys and values that are shorter and longer than a chunk.
#[cfg(test)]
pub(crate) fn sample_events() -> Vec<Event> {
    use aspen_model::{EventType, KeyValue};

    let kv = |key: &str, value: &str, lease| KeyValue {
        key: key.to_owned().into(),
        value: value.to_owned().into(),
        create_revision: 3,
        mod_revision: 9,
        version: 2,
        lease,
    };
    let long = "a\"\n€🌳".repeat(CHUNK_BYTES / 4);
    let put = |kv, prev_kv| Event { r#type: EventType::Put.into(), kv: Some(kv), prev_kv };
    let deleted = KeyValue { key: "gone".into(), mod_revision: 9, ..KeyValue::default() };
    let delete = |prev_kv| Event { r#type: EventType::Delete.into(), kv: Some(deleted.clone()), prev_kv };
    let mut events = vec![
        put(kv("empty", "", 0), None),
        put(kv(&long, &long[1..], -7), Some(kv(&long, &long[2..], 7))),
        delete(Some(kv("gone", &long, 0))),
        delete(None),
    ];
    events.extend((0..3_000).map(|number| put(kv(&format!("k{number}"), "\\value\t", number), None)));
    events
}
