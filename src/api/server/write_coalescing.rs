//! Combines the writes of an HTTP/2 connection, so that responses which are ready at the same time are sent
//! in one write.
//!
//! A connection's task is woken by the first of its streams that has something to send. Without this module,
//! the task would write at once, and again for each other stream: a thousand times for an event that a
//! thousand watches share.
//!
//! The task would also write and flush each data frame of 256 bytes or more separately. So short writes are
//! joined into larger ones.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Buf, BytesMut};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// The payload size of a full HTTP/2 frame, unless the client has allowed larger frames.
const FRAME_BYTES: usize = 16 * 1024;

/// The most bytes that are joined into one write. A connection holds this memory only while it sends.
const JOINED_MAX_BYTES: usize = 128 * 1024;

/// A stream that combines short writes in a buffer. Before it sends the buffer, it yields to other tasks, so
/// that they can add their responses.
///
/// A flush right after a buffered write may return without sending. It then wakes the task, and h2 flushes
/// again in its next poll. Full-size frames may stay buffered for several polls, and shorter frames only
/// until the next poll.
pub(crate) struct CoalescingStream<T> {
    stream: T,
    /// Whether the task has let other tasks run since the last flush.
    has_yielded: bool,
    joined: BytesMut,
    joined_max_bytes: usize,
    /// The length that `joined` last reached. The next buffer begins with that capacity, instead of growing
    /// in steps.
    last_joined_bytes: usize,
    /// Whether the last write was buffered in `joined` and no flush has followed. The next flush may then
    /// wait for another frame.
    expects_frame: bool,
    /// Whether the last frame in `joined` is shorter than `FRAME_BYTES`.
    ends_short: bool,
    /// Whether a short frame has waited for one poll, so that the next flush must write it.
    is_due: bool,
}

impl<T> CoalescingStream<T> {
    pub(crate) fn new(stream: T, buffer_max_bytes: usize) -> Self {
        Self {
            stream,
            has_yielded: false,
            joined: BytesMut::new(),
            joined_max_bytes: buffer_max_bytes.min(JOINED_MAX_BYTES),
            last_joined_bytes: 0,
            expects_frame: false,
            ends_short: false,
            is_due: false,
        }
    }

    /// Yields to other tasks, unless this task has already done so since the last flush. It yields by waking
    /// itself, which makes it run after all tasks that are ready.
    fn poll_turn(&mut self, context: &Context<'_>) -> Poll<()> {
        if self.has_yielded {
            return Poll::Ready(());
        }
        self.has_yielded = true;
        context.waker().wake_by_ref();
        Poll::Pending
    }
}

impl<T: AsyncWrite + Unpin> CoalescingStream<T> {
    fn poll_write_joined(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.joined.is_empty() {
            ready!(self.poll_turn(context));
            match ready!(Pin::new(&mut self.stream).poll_write(context, &self.joined))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                written => self.joined.advance(written),
            }
        }
        Poll::Ready(Ok(()))
    }
}

impl<T: AsyncRead + Unpin> AsyncRead for CoalescingStream<T> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.is_due |= self.ends_short;
        Pin::new(&mut self.stream).poll_read(context, buffer)
    }
}

impl<T: AsyncWrite + Unpin> AsyncWrite for CoalescingStream<T> {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(context, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let bytes: usize = slices.iter().map(|slice| slice.len()).sum();
        self.expects_frame = false;
        if self.joined.len() + bytes > self.joined_max_bytes {
            ready!(self.poll_write_joined(context))?;
        }
        if bytes < self.joined_max_bytes / 2 || !self.joined.is_empty() {
            // A full-size frame is likely to be followed by more frames, so in that case reserve the maximum
            // buffer size at once.
            let expected = if bytes >= FRAME_BYTES { self.joined_max_bytes } else { self.last_joined_bytes };
            let room = bytes.max(expected.saturating_sub(self.joined.len()));
            self.joined.reserve(room);
            slices.iter().for_each(|slice| self.joined.extend_from_slice(slice));
            self.last_joined_bytes = self.joined.len();
            (self.expects_frame, self.ends_short) = (true, bytes < FRAME_BYTES);
            return Poll::Ready(Ok(bytes));
        }
        ready!(self.poll_turn(context));
        Pin::new(&mut self.stream).poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if std::mem::take(&mut self.expects_frame) && !self.is_due {
            self.has_yielded |= self.ends_short;
            context.waker().wake_by_ref();
            return Poll::Ready(Ok(()));
        }
        ready!(self.poll_write_joined(context))?;
        ready!(Pin::new(&mut self.stream).poll_flush(context))?;
        (self.has_yielded, self.ends_short, self.is_due, self.joined) =
            (false, false, false, BytesMut::new());
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_write_joined(context))?;
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    #[tokio::test]
    async fn responses_are_joined_and_tasks_that_are_ready_run_before_a_long_write() {
        static READY: AtomicUsize = AtomicUsize::new(0);
        for _ in 0..10 {
            tokio::spawn(async { READY.fetch_add(1, Ordering::Relaxed) });
        }
        let mut stream = CoalescingStream::new(Vec::new(), usize::MAX);
        for response in ["first", ", second"] {
            stream.write_all(response.as_bytes()).await.unwrap();
            stream.flush().await.unwrap();
        }
        assert!(stream.stream.is_empty());
        stream.flush().await.unwrap();
        assert_eq!(stream.stream, b"first, second");
        stream.write_all(&[0; JOINED_MAX_BYTES]).await.unwrap();
        assert_eq!(READY.load(Ordering::Relaxed), 10);
    }

    #[tokio::test]
    async fn a_short_frame_waits_for_one_poll_even_if_more_follow() {
        let mut stream = CoalescingStream::new(tokio::io::join(tokio::io::repeat(0), Vec::new()), usize::MAX);
        for written in [0, 10, 10, 20] {
            stream.read_u8().await.unwrap();
            stream.write_all(b"event").await.unwrap();
            stream.flush().await.unwrap();
            assert_eq!(stream.stream.writer().len(), written);
        }
    }

    #[tokio::test]
    async fn full_frames_leave_together_and_in_order() {
        let (mut stream, mut expected) = (CoalescingStream::new(Vec::new(), usize::MAX), Vec::new());
        for (number, bytes) in
            (0..).zip([FRAME_BYTES; 9].into_iter().chain([5, JOINED_MAX_BYTES * 2, FRAME_BYTES]))
        {
            expected.extend(vec![number; bytes]);
            stream.write_all(&vec![number; bytes]).await.unwrap();
            stream.flush().await.unwrap();
            let written = match number {
                0..8 => 0,
                8 | 9 => JOINED_MAX_BYTES,
                10 => expected.len(),
                _ => expected.len() - FRAME_BYTES,
            };
            assert_eq!(stream.stream.len(), written, "after write {number}");
        }
        stream.flush().await.unwrap();
        assert_eq!((&stream.stream, stream.joined.capacity()), (&expected, 0));
    }
}
