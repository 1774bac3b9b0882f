//! Filters the frames that an HTTP/2 client sends, so that h2 accepts what etcd accepts.
//!
//! Header blocks are collected, passed through the [`AuthorityFilter`], and framed again without padding and
//! priority, which h2 ignores. Empty DATA frames that do not end their stream are dropped: they mean nothing,
//! and h2 closes a connection after 100 of them. All other frames pass unchanged, and h2 validates them.
//!
//! # Invariants
//! * The output does not depend on how the input is split.
//! * At most `BLOCK_MAX_BYTES` are held back.
//! * After a malformed header block nothing more is passed on, and h2 ends the connection with
//!   PROTOCOL_ERROR.

use super::HTTP2_PREFACE;
use super::authority::AuthorityFilter;
use crate::HTTP_HEADER_MAX_BYTES;

/// Maximum payload of an HTTP/2 frame. It is the protocol's default.
pub(super) const FRAME_MAX_BYTES: u32 = 16 * 1024;

/// Maximum total size of the frames that carry one header block, including their frame headers. A larger
/// block ends the connection, as it would in h2. If a request's headers are too large but below this size, h2
/// answers with status 431.
pub(super) const BLOCK_MAX_BYTES: usize = 4 * HTTP_HEADER_MAX_BYTES;

/// Capacity to which the buffers for filtered frames and header blocks shrink after each use. Ordinary
/// requests fit, so they allocate nothing.
pub(super) const KEPT_BUFFER_BYTES: usize = 2 * 1024;

const HEAD_BYTES: usize = 9;
const PRIORITY_BYTES: usize = 5;

pub(super) const DATA: u8 = 0x0;
pub(super) const HEADERS: u8 = 0x1;
pub(super) const CONTINUATION: u8 = 0x9;

pub(super) const END_STREAM: u8 = 0x1;
pub(super) const END_HEADERS: u8 = 0x4;
pub(super) const PADDED: u8 = 0x8;
pub(super) const PRIORITY: u8 = 0x20;

/// The header of an HTTP/2 frame, which is its first nine bytes.
#[derive(Clone, Copy, Debug)]
pub(super) struct Head {
    pub(super) length: usize,
    pub(super) kind: u8,
    pub(super) flags: u8,
    pub(super) stream: u32,
}

impl Head {
    fn parse([a, b, c, kind, flags, stream @ ..]: [u8; HEAD_BYTES]) -> Self {
        let length = (usize::from(a) << 16) | (usize::from(b) << 8) | usize::from(c);
        // Clear the highest bit of the stream ID, which HTTP/2 reserves.
        Self { length, kind, flags, stream: u32::from_be_bytes(stream) & (u32::MAX >> 1) }
    }

    pub(super) fn put(self, output: &mut Vec<u8>) {
        let [.., a, b, c] = self.length.to_be_bytes();
        output.extend_from_slice(&[a, b, c, self.kind, self.flags]);
        output.extend_from_slice(&self.stream.to_be_bytes());
    }
}

/// The state of the frame filter: what it expects the next input bytes to be.
#[derive(Clone, Copy, Debug)]
enum Next {
    /// The next `left` bytes pass unchanged. The header of the next frame follows them.
    Passed { left: usize },
    /// The rest of a frame header, of which the first `filled` bytes have arrived.
    Head { bytes: [u8; HEAD_BYTES], filled: usize },
    /// The rest of the payload of a HEADERS or CONTINUATION frame.
    Fragment { head: Head, left: usize },
    /// The input was malformed, so all further bytes are discarded.
    Discarded,
}

const NEXT_FRAME: Next = Next::Head { bytes: [0; HEAD_BYTES], filled: 0 };

/// Filters the frames that the client sends on one HTTP/2 connection. Its input must begin with the HTTP/2
/// connection preface.
#[derive(Debug)]
pub(super) struct FrameFilter {
    next: Next,
    /// The frame header of the HEADERS frame that opened the current header block. It is `None` between
    /// blocks.
    opening: Option<Head>,
    /// The total size of the current header block's frames so far.
    framed_bytes: usize,
    block: Vec<u8>,
    filtered: Vec<u8>,
    authorities: AuthorityFilter,
    /// The number of frames that the filter has seen, minus those that the connection's reader has passed to
    /// h2 in full batches. The reader uses it to limit the batch size, and yields to other tasks after each
    /// full batch.
    pub(super) frames_count: usize,
}

impl FrameFilter {
    pub(super) fn new() -> Self {
        Self {
            next: Next::Passed { left: HTTP2_PREFACE.len() },
            opening: None,
            framed_bytes: 0,
            block: Vec::new(),
            filtered: Vec::new(),
            authorities: AuthorityFilter::default(),
            frames_count: 0,
        }
    }

    /// Skips the next `length` bytes of input if they all pass unchanged, and returns whether it did. The
    /// caller can then give those bytes to h2 without copying them.
    pub(super) fn try_skip(&mut self, length: usize) -> bool {
        let Next::Passed { left } = &mut self.next else { return false };
        left.checked_sub(length).map(|rest| *left = rest).is_some()
    }

    /// Filters the next bytes from the client, and appends the result to `output` for h2 to read.
    pub(super) fn filter(&mut self, input: &[u8], output: &mut Vec<u8>) {
        if self.try_filter(input, output).is_none() {
            tracing::debug!("an HTTP/2 client sent a frame or header block that is malformed or too large");
            self.next = Next::Discarded;
            // Make h2 end the connection, by giving it a CONTINUATION frame without a preceding HEADERS
            // frame. h2 answers that with GOAWAY.
            Head { length: 0, kind: CONTINUATION, flags: END_HEADERS, stream: 1 }.put(output);
        }
    }

    fn try_filter(&mut self, mut input: &[u8], output: &mut Vec<u8>) -> Option<()> {
        loop {
            self.next = match self.next {
                Next::Passed { left: 0 } => NEXT_FRAME,
                Next::Head { bytes, filled: HEAD_BYTES } => self.begin_frame(Head::parse(bytes), output)?,
                Next::Fragment { head, left: 0 } => {
                    self.end_fragment(head, output)?;
                    NEXT_FRAME
                }
                Next::Discarded => return Some(()),
                _ if input.is_empty() => return Some(()),
                Next::Passed { left } => {
                    let taken = take(&mut input, left);
                    output.extend_from_slice(taken);
                    Next::Passed { left: left - taken.len() }
                }
                Next::Head { mut bytes, filled } => {
                    let taken = take(&mut input, HEAD_BYTES - filled);
                    bytes[filled..][..taken.len()].copy_from_slice(taken);
                    Next::Head { bytes, filled: filled + taken.len() }
                }
                Next::Fragment { head, left } => {
                    let taken = take(&mut input, left);
                    self.block.extend_from_slice(taken);
                    Next::Fragment { head, left: left - taken.len() }
                }
            };
        }
    }

    fn begin_frame(&mut self, head: Head, output: &mut Vec<u8>) -> Option<Next> {
        self.frames_count += 1;
        match (self.opening, head.kind) {
            (None, HEADERS) => (self.opening, self.framed_bytes) = (Some(head), 0),
            (Some(opening), CONTINUATION) if opening.stream == head.stream => {}
            (Some(_), _) => return None,
            (None, DATA) if head.length == 0 && head.flags == 0 => return Some(NEXT_FRAME),
            (None, _) => {
                head.put(output);
                return Some(Next::Passed { left: head.length });
            }
        }
        self.framed_bytes += HEAD_BYTES + head.length;
        (self.framed_bytes <= BLOCK_MAX_BYTES).then_some(Next::Fragment { head, left: head.length })
    }

    fn end_fragment(&mut self, head: Head, output: &mut Vec<u8>) -> Option<()> {
        if head.kind == HEADERS {
            let is_padded = head.flags & PADDED != 0;
            let padding = if is_padded { usize::from(*self.block.first()?) } else { 0 };
            let has_priority = head.flags & PRIORITY != 0;
            let start = usize::from(is_padded) + if has_priority { PRIORITY_BYTES } else { 0 };
            let end = self.block.len().checked_sub(padding).filter(|end| *end >= start)?;
            self.block.truncate(end);
            self.block.drain(..start);
        }
        if head.flags & END_HEADERS == 0 {
            return Some(());
        }
        let opening = self.opening.take().expect("a fragment belongs to a block");
        self.authorities.filter(&self.block, &mut self.filtered)?;
        put_block(opening, &self.filtered, output);
        for buffer in [&mut self.block, &mut self.filtered] {
            buffer.clear();
            buffer.shrink_to(KEPT_BUFFER_BYTES);
        }
        Some(())
    }
}

/// Writes a header block in as few frames as possible.
fn put_block(opening: Head, mut block: &[u8], output: &mut Vec<u8>) {
    let (mut kind, mut flags) = (HEADERS, opening.flags & END_STREAM);
    while flags & END_HEADERS == 0 {
        let fragment = take(&mut block, FRAME_MAX_BYTES as usize);
        let end = if block.is_empty() { END_HEADERS } else { 0 };
        Head { length: fragment.len(), kind, flags: flags | end, stream: opening.stream }.put(output);
        output.extend_from_slice(fragment);
        (kind, flags) = (CONTINUATION, end);
    }
}

/// Splits up to `max_bytes` off the front.
fn take<'a>(bytes: &mut &'a [u8], max_bytes: usize) -> &'a [u8] {
    let (taken, rest) = bytes.split_at(max_bytes.min(bytes.len()));
    *bytes = rest;
    taken
}
