//! The catalog of a backup in its file: the leases, users, roles and clients.
//!
//! It follows the file's start, as its length (u32), its CRC32C (u32) and the message [`BackupCatalog`]. No other part
//! refers to it, so a backup without it is one of format 2. The key for users' tokens is never in a backup.

use std::io::{self, Write};

use aspen_model::json::CatalogForm;
use aspen_model::{BackupCatalog, BackupLease};
use bytes::Bytes;
use prost::Message;

use crate::format::blocks::{BLOCK_HEAD_BYTES, BlockError, Magic, Part, START_BYTES};
use crate::mvcc::error::StateError;
use crate::mvcc::head::Head;
use crate::mvcc::leases::{Lease, lease_id};
use crate::mvcc::table::Table;
use crate::mvcc::tables::Tables;
use crate::mvcc::{auth, encoding};

/// Longest catalog. It is held in memory. The most leases that a cluster can have take a third of it, and the rest is
/// enough for 100,000 users.
pub(super) const CATALOG_MAX_BYTES: usize = 32 * 1024 * 1024;

/// The catalog of a state. A lease that is ending comes with its remaining keys, not with the catalog.
pub(crate) fn of(tables: &Tables) -> Result<BackupCatalog, StateError> {
    let mut leases = Vec::new();
    for row in tables.all_rows(Table::Leases)? {
        let (key, sealed) = row?;
        let (Lease { ttl_s, is_ending }, _) = encoding::unseal_open(Table::Leases, &key, &sealed)?;
        if !is_ending {
            leases.push(BackupLease { id: lease_id(&key)?, ttl_s });
        }
    }
    Ok(BackupCatalog {
        keeps_revisions: false,
        leases,
        users: auth::all_users(tables)?,
        roles: auth::all_roles(tables)?,
        clients: auth::all_clients(tables)?,
        auth_enabled: Head::load(tables)?.auth.is_enabled,
    })
}

/// The catalog of a state, for a client that has the one with the checksum `known`.
pub(crate) fn form(tables: &Tables, known: Option<u32>) -> Result<CatalogForm, StateError> {
    let encoded = of(tables)?.encode_to_vec();
    Ok(CatalogForm::new(&encoded, crc32c::crc32c(&encoded), known))
}

pub(super) fn write(out: &mut impl Write, catalog: &BackupCatalog) -> io::Result<()> {
    let invalid = |reason| io::Error::new(io::ErrorKind::InvalidData, reason);
    catalog.validate().map_err(invalid)?;
    let encoded = catalog.encode_to_vec();
    let length = u32::try_from(encoded.len()).ok().filter(|_| encoded.len() <= CATALOG_MAX_BYTES);
    let length = length.ok_or_else(|| {
        let bytes = encoded.len();
        invalid(format!(
            "the leases, users and roles take {bytes} bytes, and the limit is {CATALOG_MAX_BYTES}"
        ))
    })?;
    out.write_all(&length.to_le_bytes())?;
    out.write_all(&crc32c::crc32c(&encoded).to_le_bytes())?;
    out.write_all(&encoded)
}

/// The bytes that a catalog takes in its file, from at least the first four of them.
pub(super) fn length(first: &[u8]) -> Result<usize, BlockError> {
    match u32::from_le_bytes(*first.first_chunk().ok_or(BlockError::Truncated)?) as usize {
        length if length <= CATALOG_MAX_BYTES => Ok(BLOCK_HEAD_BYTES + length),
        length => Err(BlockError::malformed(Part::Catalog, format!("invalid length of {length} bytes"))),
    }
}

/// Takes the catalog from the front of `rest`, and checks it.
pub(super) fn take(rest: &mut &[u8]) -> Result<BackupCatalog, BlockError> {
    let block = rest.split_off(..length(rest)?).ok_or(BlockError::Truncated)?;
    let (head, encoded) = block.split_at(BLOCK_HEAD_BYTES);
    if head[size_of::<u32>()..] != crc32c::crc32c(encoded).to_le_bytes() {
        return Err(BlockError::Checksum(Part::Catalog));
    }
    let malformed = |reason| BlockError::malformed(Part::Catalog, reason);
    let catalog = BackupCatalog::decode(encoded).map_err(|error| malformed(error.to_string()))?;
    catalog.validate().map_err(malformed)?;
    Ok(catalog)
}

/// Returns a function that turns the consecutive pieces of a backup into those of format 2. A result may be empty.
pub fn to_format_2() -> impl FnMut(Bytes) -> Bytes + Send + 'static {
    const FRONT_BYTES: usize = START_BYTES + size_of::<u32>();
    let (mut front, mut to_skip) = (Vec::new(), 0);
    move |mut piece| {
        let mut start = Vec::new();
        if front.len() < FRONT_BYTES {
            front.extend_from_slice(&piece.split_to(piece.len().min(FRONT_BYTES - front.len())));
            let Some(length) = front.get(START_BYTES..).and_then(<[u8]>::first_chunk) else { return piece };
            to_skip = size_of::<u32>() + u32::from_le_bytes(*length) as usize;
            start = [&front[..size_of::<Magic>()], &2_u32.to_le_bytes()].concat();
        }
        to_skip -= piece.split_to(to_skip.min(piece.len())).len();
        if start.is_empty() { piece } else { [&start[..], &piece].concat().into() }
    }
}
