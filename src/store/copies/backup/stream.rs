//! Sends a backup from a temporary file while the backup is still being written to that file.

use std::io::{self, Write};

use bytes::Bytes;
use futures::{Stream, TryStreamExt};

use crate::copies::snapshot::files::TemporaryFile;
use crate::copies::snapshot::growing::{GrowingFile, GrowingWriter};

/// Reads a backup from a temporary file to which it may still be being written.
#[derive(Debug)]
pub struct GrowingBackup {
    file: GrowingFile,
    temporary: TemporaryFile,
}

/// Sets up a backup that can be read while `writer` is still writing it to `temporary`. Returns the writing
/// side and the reading side.
pub(crate) fn growing<W: Write>(temporary: TemporaryFile, writer: W) -> (GrowingWriter<W>, GrowingBackup) {
    let (published, file) = GrowingFile::begin(temporary.reader(), writer);
    (published, GrowingBackup { file, temporary })
}

impl GrowingBackup {
    /// Streams the backup's bytes in order, and reads each chunk only when it is asked for. The stream ends
    /// with an error if writing the backup failed.
    pub fn stream(self) -> impl Stream<Item = io::Result<Bytes>> + Send + 'static {
        let Self { file, temporary } = self;
        file.chunks_from(0).inspect_err(move |error| {
            let _removed_with_the_stream = &temporary;
            log_failure(error);
        })
    }
}

/// Logs why a backup failed, because the client may see only a broken stream.
fn log_failure(error: &io::Error) {
    tracing::warn!("a backup failed: {error}");
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use futures::StreamExt;
    use tempfile::TempDir;

    use super::*;
    use crate::copies::snapshot::files::SnapshotDir;
    use crate::files::disk::{Appender, RealDisk};

    fn sides(dir: &TempDir) -> (GrowingWriter<Appender>, GrowingBackup) {
        let dir = SnapshotDir::open(Arc::new(RealDisk), dir.path().to_owned()).unwrap();
        let file = dir.create_temporary().unwrap();
        let writer = file.writer();
        growing(file, writer)
    }

    #[tokio::test]
    async fn reader_follows_the_writer_and_ends_with_it() {
        let dir = tempfile::tempdir().unwrap();
        let (mut writer, pieces) = sides(&dir);
        let mut stream = std::pin::pin!(pieces.stream());
        writer.write_all(b"abc").unwrap();
        assert_eq!(stream.next().await.unwrap().unwrap(), "abc");
        assert!(futures::poll!(stream.next()).is_pending(), "there is no more yet");
        writer.write_all(b"def").unwrap();
        writer.end(io::Result::Ok(()));
        assert_eq!(stream.try_collect::<Vec<_>>().await.unwrap(), ["def"]);
    }

    #[tokio::test]
    async fn writer_that_fails_or_vanishes_breaks_the_reading_off() {
        let dir = tempfile::tempdir().unwrap();
        let (mut writer, pieces) = sides(&dir);
        writer.write_all(b"abc").unwrap();
        let mut stream = std::pin::pin!(pieces.stream());
        assert_eq!(stream.next().await.unwrap().unwrap(), "abc");
        writer.write_all(b"never sent").unwrap();
        writer.end(Err(io::Error::other("the disk is gone")));
        let error = stream.next().await.unwrap().unwrap_err();
        assert!(error.to_string().contains("the disk is gone"), "{error}");

        let (writer, pieces) = sides(&dir);
        drop(writer);
        assert!(pieces.stream().try_collect::<Vec<_>>().await.is_err());
    }

    #[test]
    fn reader_that_goes_away_ends_the_writing() {
        let dir = tempfile::tempdir().unwrap();
        let (mut writer, pieces) = sides(&dir);
        writer.write_all(b"abc").unwrap();
        drop(pieces);
        assert_eq!(writer.write_all(b"def").unwrap_err().kind(), io::ErrorKind::BrokenPipe);
    }
}
