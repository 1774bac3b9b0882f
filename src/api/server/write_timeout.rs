//! Closes a connection whose client has stopped reading its reply.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll};
use std::time::Duration;

use aspen_model::limits;
use tokio::io::AsyncWrite;
use tokio_io_timeout::TimeoutWriter;

use super::connection::Connection;

/// How long a write may stay blocked because the client is not reading. After that, the connection is closed.
const HTTP_WRITE_TIMEOUT_MS: u64 = 10_000;

/// A writer that fails if the client reads nothing for too long. The timeout is longer once the connection
/// carries a backup download. A backup is sent from a file, so a paused download holds no memory.
pub(super) struct WriteTimeout<W> {
    writer: Pin<Box<TimeoutWriter<W>>>,
    connection: Arc<Connection>,
}

impl<W: AsyncWrite> WriteTimeout<W> {
    pub(super) fn new(writer: W, connection: Arc<Connection>) -> Self {
        Self { writer: Box::pin(TimeoutWriter::new(writer)), connection }
    }

    fn writer(&mut self) -> Pin<&mut TimeoutWriter<W>> {
        let has_backup = self.connection.has_backup.load(Ordering::Relaxed);
        let timeout_ms = if has_backup { limits::BACKUP_PIECE_TIMEOUT_MS } else { HTTP_WRITE_TIMEOUT_MS };
        let timeout = Some(Duration::from_millis(timeout_ms));
        // Set the timeout only if it has changed, because setting it also restarts it.
        if self.writer.timeout() != timeout {
            self.writer.as_mut().set_timeout_pinned(timeout);
        }
        self.writer.as_mut()
    }
}

impl<W: AsyncWrite> AsyncWrite for WriteTimeout<W> {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.get_mut().writer().poll_write(context, bytes)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.get_mut().writer().poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.writer.is_write_vectored()
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.get_mut().writer().poll_flush(context)
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.get_mut().writer().poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncWriteExt;
    use tokio::time::Instant;

    use super::*;
    use crate::server::peer_uid::SocketOwner;

    #[tokio::test(start_paused = true)]
    async fn only_a_connection_with_a_backup_may_pause_for_minutes() {
        for (has_backup, pause_s) in [(false, 10), (true, 150)] {
            let connection = Arc::new(Connection::new(SocketOwner::default(), None, false));
            let (socket, _client) = tokio::io::duplex(10);
            let mut writer = WriteTimeout::new(socket, connection.clone());
            writer.write_all(b"head").await.unwrap();
            connection.has_backup.store(has_backup, Ordering::Relaxed);
            let began = Instant::now();
            let error = writer.write_all(&[0; 100]).await.unwrap_err();
            assert_eq!((error.kind(), began.elapsed().as_secs()), (io::ErrorKind::TimedOut, pause_s));
        }
    }
}
