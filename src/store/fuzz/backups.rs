//! The fuzz target for backup files.

use aspen_model::{BackupTotals, KvError, Request, RestoreId, RestoreStep, Revision};
use bytes::Bytes;
use uuid::Uuid;

use super::Seeds;
use super::checksums::mend;
use super::store::Store;
use crate::copies::backup::{self, BackupDecoder, Decoded};
use crate::files::format::blocks::{self, START_BYTES};
use crate::mvcc::tables::TableWriter;

/// Fuzzes a backup file, both as the command line reads it and as a cluster restores it. Returns whether the
/// unmodified input was accepted.
///
/// Decoding must give the same result however the input is split into pieces. An accepted backup must be
/// restorable unless its revision is too high, and the restored store must produce a valid backup again.
pub fn backup_file(input: &[u8]) -> bool {
    let is_taken = take_backup(input);
    take_backup(&mend(input, *b"ASPENBAK", |rows| {
        let mut rest = &rows[..];
        let mut count = 0;
        while !rest.is_empty() && backup::take_row(&mut rest).is_ok() {
            count += 1;
        }
        count
    }));
    restore_catalog(input);
    is_taken
}

/// Decodes the catalog (leases, users, roles and clients) of the backup in `input`, ignoring its checksum. If
/// the catalog is valid, checks that it can be restored and then backed up again.
fn restore_catalog(input: &[u8]) {
    let encoded = input.get(START_BYTES + blocks::BLOCK_HEAD_BYTES..).unwrap_or_default();
    let Ok(catalog) = <aspen_model::BackupCatalog as prost::Message>::decode(encoded) else { return };
    let (mut store, id) = (Store::seeded(), RestoreId(Uuid::from_u128(12)));
    let mut step = RestoreStep::catalog(id, catalog.clone());
    if let (Some(aspen_model::restore_step::Step::Catalog(step)), true) =
        (&mut step.step, catalog.auth_enabled)
    {
        step.token_key = vec![7; 32].into();
    }
    if catalog.validate().is_err() {
        return;
    }
    for step in
        [RestoreStep::begin(id, Revision(5), true), step, RestoreStep::commit(id, BackupTotals::default())]
    {
        store.apply(Request::new(step)).expect("a valid catalog can be restored");
    }
    store.check();
    assert_eq!(decode_backup(&store.backup(), usize::MAX).1, None, "a restored catalog can be backed up");
}

pub(super) fn take_backup(input: &[u8]) -> bool {
    let (parts, failure) = decode_backup(input, input.len().max(1));
    assert_eq!(
        decode_backup(input, 13),
        (parts.clone(), failure.clone()),
        "pieces change what a backup says"
    );
    match failure {
        None => {
            restore(&parts);
            true
        }
        Some(_) => false,
    }
}

/// Decodes a backup by feeding it to the decoder `piece_bytes` at a time. Returns the decoded parts, and the
/// error that ended the decoding, if any.
fn decode_backup(input: &[u8], piece_bytes: usize) -> (Vec<Decoded>, Option<String>) {
    let mut decoder = BackupDecoder::default();
    let mut parts = Vec::new();
    for piece in input.chunks(piece_bytes) {
        decoder.feed(piece);
        loop {
            match decoder.next_part() {
                Ok(Some(part)) => parts.push(part),
                Ok(None) => break,
                Err(error) => return (parts, Some(error.to_string())),
            }
        }
    }
    let failure = decoder.finish().err().map(|error| error.to_string());
    (parts, failure)
}

fn restore(parts: &[Decoded]) {
    let (mut store, id) = (Store::seeded(), RestoreId(Uuid::from_u128(11)));
    let mut step = |step| store.apply(Request::new(step));
    let mut expected: Vec<(Bytes, Bytes)> = Vec::new();
    for part in parts {
        let taken = match part.clone() {
            Decoded::Header(header) => step(RestoreStep::begin(id, header.revision, true)),
            Decoded::Chunk { number, checksum, rows, .. } => {
                let mut rest = &rows[..];
                while let Ok(row) = backup::take_row(&mut rest) {
                    expected.push((Bytes::copy_from_slice(row.key), Bytes::copy_from_slice(row.value)));
                }
                step(RestoreStep::chunk(id, number, checksum, rows.clone()))
            }
            Decoded::End(totals) => step(RestoreStep::commit(id, totals)),
        };
        match taken {
            Ok(_) => {}
            // A restore may refuse the header of a valid backup. A restore must raise the store's revision
            // above the backup's, which is impossible if the backup's revision is too high.
            Err(KvError::BadRestore { .. }) if matches!(part, Decoded::Header(_)) => return,
            Err(error) => panic!("a backup that is whole cannot be restored: {error}"),
        }
    }
    store.check();
    expected.truncate(aspen_model::limits::RANGE_MAX_KEYS);
    assert!(expected.starts_with(&store.live()), "other keys are restored than the backup has");
    let (_, failure) = decode_backup(&store.backup(), usize::MAX);
    assert_eq!(failure, None, "what was restored can be backed up");
}

pub fn backup_seeds() -> Seeds {
    let empty = Store { tables: TableWriter::default(), index: 0 };
    vec![("some", Store::seeded().backup()), ("empty", empty.backup())]
}
