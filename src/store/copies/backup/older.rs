//! Converts a backup to the uncompressed format 3 while it is sent, so that a member's disk never has to
//! hold the decompressed values.
//!
//! # Invariants
//! One chunk is decompressed at a time, on a blocking thread, and only when the receiver asks for it.

use std::{io, iter, mem};

use bytes::Bytes;
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};

use super::compressed::EXPANDED_MAX_BYTES;
use super::format::{BackupDecoder, Decoded, PLAIN_VERSION, VERSION};
use super::row::rows_of;
use super::writer::BackupWriter;
use crate::runtime;

type Pieces = BoxStream<'static, io::Result<Bytes>>;

/// Turns a backup of the newest format into one of `format`, which is [`PLAIN_VERSION`] or [`VERSION`].
pub fn in_format(format: u32, pieces: Pieces) -> Pieces {
    if format == VERSION {
        return pieces;
    }
    assert_eq!(format, PLAIN_VERSION, "earlier formats are only read");
    let parts = stream::try_unfold((Conversion::default(), pieces), next_part);
    parts.map_ok(|part| stream::iter(split(part).map(Ok))).try_flatten().boxed()
}

async fn next_part(
    (mut conversion, mut pieces): (Conversion, Pieces),
) -> io::Result<Option<(Bytes, (Conversion, Pieces))>> {
    loop {
        let part;
        (part, conversion) = runtime::blocking(move || (conversion.next_part(), conversion)).await?;
        if let Some(part) = part.inspect_err(|error| tracing::warn!("a backup failed: {error}"))? {
            return Ok(Some((part, (conversion, pieces))));
        }
        match pieces.try_next().await? {
            Some(piece) => conversion.decoder.feed(&piece),
            None => return conversion.decoder.finish().map(|()| None).map_err(io::Error::other),
        }
    }
}

/// Splits a large block of converted bytes into smaller chunks for sending, because the receiver times out if
/// a single chunk takes too long to arrive.
fn split(mut part: Bytes) -> impl Iterator<Item = Bytes> {
    iter::from_fn(move || (!part.is_empty()).then(|| part.split_to(part.len().min(EXPANDED_MAX_BYTES))))
}

#[derive(Default)]
struct Conversion {
    decoder: BackupDecoder,
    writer: Option<BackupWriter<Vec<u8>>>,
}

impl Conversion {
    /// Converts the backup's next part (header, chunk or trailer), and returns the resulting bytes, which may
    /// be empty. Returns `None` if the decoder needs more input.
    fn next_part(&mut self) -> io::Result<Option<Bytes>> {
        let Some(part) = self.decoder.next_part().map_err(io::Error::other)? else { return Ok(None) };
        if let Decoded::Header(header) = part {
            let catalog = self.decoder.catalog().expect("the newest format has a catalog");
            self.writer = Some(BackupWriter::begin(Vec::new(), header, catalog)?);
        }
        let writer = self.writer.as_mut().expect("the decoder returns the header first");
        match part {
            Decoded::Header(_) => {}
            Decoded::Chunk { rows, .. } => rows_of(&rows).try_for_each(|row| writer.push(&row))?,
            Decoded::End(_) => writer.finish()?,
        }
        Ok(Some(mem::take(writer.get_mut()).into()))
    }
}

/// Writes a backup of `tables`, converts it to format 3, and appends the result to
/// `out`.
#[cfg(any(test, feature = "fuzzing"))]
pub(crate) fn write(
    tables: &crate::mvcc::tables::Tables,
    origin: aspen_model::BackupOrigin,
    out: &mut Vec<u8>,
) -> io::Result<()> {
    let (mut compressed, mut conversion) = (Vec::new(), Conversion::default());
    super::BackupPlan::from(origin).write(tables, None, &mut compressed)?;
    conversion.decoder.feed(&compressed);
    while let Some(part) = conversion.next_part()? {
        out.extend_from_slice(&part);
    }
    Ok(())
}
