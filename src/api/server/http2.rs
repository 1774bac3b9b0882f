//! Configures an HTTP/2 connection, and provides the reader through which the `h2` crate gets the client's
//! bytes.
//!
//! h2's default limits against floods would close the connections of ordinary clients, and hyper cannot raise
//! those limits after a connection has authenticated. So the limits are high for every connection. Instead,
//! the reader throttles a connection until it has authenticated.
//!
//! # Invariants
//! * Request bytes that no handler has read take at most [`MemorySizes::stream_window_bytes`] for each
//!   stream, and `CONNECTION_WINDOW_BYTES` for each connection.
//! * An unauthenticated connection is read at about `UNAUTHENTICATED_BURST_BYTES` each
//!   `UNAUTHENTICATED_PAUSE_MS`.

use std::io;
use std::mem::MaybeUninit;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use aspen_store::memory::MemorySizes;
use futures::FutureExt;
use futures::future::BoxFuture;
use hyper::server::conn::http2::Builder;
use hyper_util::rt::TokioTimer;
use tokio::io::{AsyncRead, ReadBuf};
use tokio_util::sync::CancellationToken;

use super::authority::TABLE_MAX_BYTES;
use super::frames::{FRAME_MAX_BYTES, FrameFilter, KEPT_BUFFER_BYTES};
use super::inflow::Inflow;
use crate::HTTP_HEADER_MAX_BYTES;

/// How long an HTTP/2 client may send nothing before the node pings it.
const PING_INTERVAL_MS: u64 = 30_000;

/// Time in which a client must answer a ping. It is long, because the client may be short of CPU and have
/// megabytes of replies to read before it sees the ping. A client may also pause while it downloads a backup.
const PING_TIMEOUT_MS: u64 = aspen_model::limits::BACKUP_PIECE_TIMEOUT_MS;

/// An HTTP/2 connection's limit on concurrent streams is its flow-control window divided by this size. That
/// window is normally the node's memory budget for open calls. Each call reserves more than this size, so the
/// memory runs out before the stream limit is reached. That is intended: a call without memory gets an error,
/// whereas a client at the stream limit would wait silently.
const BYTES_PER_STREAM: usize = 4 * 1024;

/// How many frames are passed to h2 before the connection's task yields. Without this limit, h2 would read
/// thousands of frames before memory is reserved for any of their calls.
const FRAMES_PER_TURN_COUNT: usize = 64;

/// Maximum number of streams that the node may reset over a connection's lifetime because of unusable frames.
/// The limit is high because ordinary clients cause such resets too, for example by sending the body of a
/// call that was already refused.
const LOCAL_RESETS_MAX_COUNT: usize = 1_000_000;

/// The largest flow-control window of a connection, which limits the unread bytes of all its streams. It is
/// the maximum that HTTP/2 allows. A node with little memory lowers the window to its memory budget for open
/// calls.
///
/// The window must be large for two reasons:
///
/// - Request bodies that wait for memory must not fill the window, because that would block other bodies.
///   They cannot fill even the lowered window.
/// - h2 counts each unread small frame as 256 bytes, and closes the connection if such frames take half of
///   the window.
const CONNECTION_WINDOW_BYTES: usize = i32::MAX as usize;

/// How many bytes are read from an unauthenticated connection before reading pauses. This throttling ends as
/// soon as one of the connection's requests is authorized.
pub(super) const UNAUTHENTICATED_BURST_BYTES: usize = 64 * 1024;

/// How long reading from an unauthenticated connection pauses after each `UNAUTHENTICATED_BURST_BYTES`. This
/// limits the connection to less than a megabyte per second. An unauthenticated request's body stays buffered
/// for at most a second, so the connection buffers less than a megabyte of bodies.
pub(super) const UNAUTHENTICATED_PAUSE_MS: u64 = 100;

/// Returns hyper's builder for an HTTP/2 connection, configured with this node's limits. The connection must
/// read its input through a [`Reader`].
pub(super) fn builder<E>(executor: E, memory: &MemorySizes) -> Builder<E> {
    let window_bytes = CONNECTION_WINDOW_BYTES.min(memory.open_bytes);
    let streams_max_count = window_bytes / BYTES_PER_STREAM;
    let mut builder = Builder::new(executor);
    builder
        .timer(TokioTimer::new())
        .auto_date_header(false)
        .keep_alive_interval(Duration::from_millis(PING_INTERVAL_MS))
        .keep_alive_timeout(Duration::from_millis(PING_TIMEOUT_MS))
        .max_concurrent_streams(u32::try_from(streams_max_count).expect("it is less than the window"))
        // Allow as many pending resets as there are streams. A client may reset all its streams while the
        // node is paused, and h2 must not mistake that for a flood and close the connection.
        .max_pending_accept_reset_streams(streams_max_count)
        .max_local_error_reset_streams(LOCAL_RESETS_MAX_COUNT)
        .initial_stream_window_size(u32::try_from(memory.stream_window_bytes).expect("it is some kilobytes"))
        .initial_connection_window_size(u32::try_from(window_bytes).expect("it fits 31 bits"))
        .max_send_buf_size(memory.stream_window_bytes)
        .max_frame_size(FRAME_MAX_BYTES)
        .header_table_size(TABLE_MAX_BYTES)
        .max_header_list_size(u32::try_from(HTTP_HEADER_MAX_BYTES).expect("it is some kilobytes"));
    builder
}

/// The reader from which h2 gets a client's bytes. It passes them through a [`FrameFilter`], delivers the
/// frames in batches, and throttles an unauthenticated connection.
pub(super) struct Reader<R> {
    inner: R,
    inflow: Arc<Inflow>,
    frames: FrameFilter,
    /// The filter's output for h2. h2 has already read its first `delivered` bytes.
    output: Vec<u8>,
    delivered: usize,
    /// The yield or pause that must end before h2 gets its next batch of frames.
    next_turn: Option<BoxFuture<'static, ()>>,
    throttle: Option<Throttle>,
}

/// The rate limit of an unauthenticated connection.
struct Throttle {
    authenticated: CancellationToken,
    read_bytes: usize,
    pause: Option<BoxFuture<'static, ()>>,
}

impl<R: AsyncRead + Unpin> Reader<R> {
    /// Creates a reader of `inner` that counts the received bytes in `inflow`. If `throttled_until` is given,
    /// reading is rate-limited until that token is cancelled.
    pub(super) fn new(inner: R, inflow: Arc<Inflow>, throttled_until: Option<CancellationToken>) -> Self {
        let throttle =
            throttled_until.map(|authenticated| Throttle { authenticated, read_bytes: 0, pause: None });
        Self {
            inner,
            inflow,
            frames: FrameFilter::new(),
            output: Vec::new(),
            delivered: 0,
            next_turn: None,
            throttle,
        }
    }

    fn poll_input(&mut self, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_throttle(context));
        let start = buffer.filled().len();
        ready!(Pin::new(&mut self.inner).poll_read(context, buffer))?;
        self.inflow.add(buffer.filled().len() - start);
        if let Some(throttle) = &mut self.throttle {
            throttle.read_bytes += buffer.filled().len() - start;
        }
        Poll::Ready(Ok(()))
    }

    /// Reads and filters input into `self.output` until there is some output, or the input ends. The output
    /// needs this buffer of its own, because the filter emits a whole header block at once, and h2's buffer
    /// may have room for only a few bytes.
    fn poll_output(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut space = [MaybeUninit::uninit(); FRAME_MAX_BYTES as usize];
        while self.output.is_empty() {
            let mut input = ReadBuf::uninit(&mut space);
            ready!(self.poll_input(context, &mut input))?;
            if input.filled().is_empty() {
                break;
            }
            self.frames.filter(input.filled(), &mut self.output);
        }
        Poll::Ready(Ok(()))
    }

    fn poll_throttle(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let is_spent = |throttle: &&mut Throttle| throttle.read_bytes >= UNAUTHENTICATED_BURST_BYTES;
        let Some(throttle) = self.throttle.as_mut().filter(is_spent) else { return Poll::Ready(()) };
        let pause = throttle.pause.get_or_insert_with(|| {
            let authenticated = throttle.authenticated.clone().cancelled_owned();
            tokio::time::timeout(Duration::from_millis(UNAUTHENTICATED_PAUSE_MS), authenticated)
                .map(drop)
                .boxed()
        });
        ready!(pause.poll_unpin(context));
        (throttle.read_bytes, throttle.pause) = (0, None);
        self.throttle.take_if(|throttle| throttle.authenticated.is_cancelled());
        Poll::Ready(())
    }
}

impl<R: AsyncRead + Unpin> AsyncRead for Reader<R> {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if let Some(next_turn) = &mut this.next_turn {
            ready!(next_turn.poll_unpin(context));
            this.next_turn = None;
        }
        if this.output.is_empty() {
            let start = buffer.filled().len();
            ready!(this.poll_input(context, buffer))?;
            let input = &buffer.filled()[start..];
            if input.is_empty() || this.frames.try_skip(input.len()) {
                return Poll::Ready(Ok(()));
            }
            this.output.reserve(input.len());
            this.frames.filter(input, &mut this.output);
            buffer.set_filled(start);
        }
        if this.output.is_empty() {
            ready!(this.poll_output(context))?;
        }
        let rest = &this.output[this.delivered..];
        let mut length = rest.len().min(buffer.remaining());
        if this.frames.frames_count > FRAMES_PER_TURN_COUNT {
            length = length.min((rest.len() * FRAMES_PER_TURN_COUNT).div_ceil(this.frames.frames_count));
            this.frames.frames_count -= FRAMES_PER_TURN_COUNT;
            this.next_turn = Some(match this.inflow.take_pause() {
                Some(end) => tokio::time::sleep_until(end).boxed(),
                None => tokio::task::yield_now().boxed(),
            });
        }
        buffer.put_slice(&rest[..length]);
        this.delivered += length;
        if this.delivered == this.output.len() {
            this.delivered = 0;
            this.output.clear();
            this.output.shrink_to(KEPT_BUFFER_BYTES);
        }
        Poll::Ready(Ok(()))
    }
}
