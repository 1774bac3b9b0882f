//! Encodes and decodes a backup's catalog: its leases, users, roles and clients.
//!
//! The catalog follows the file's magic bytes and format number. It consists of its length (u32), its CRC32C
//! (u32) and the message [`BackupCatalog`]. The secret key for users' login tokens is never in a backup.

use std::io::{self, Write};

use aspen_model::json::CatalogForm;
use aspen_model::{BackupCatalog, BackupLease};
use prost::Message;

use crate::files::format::blocks::{BLOCK_HEAD_BYTES, BlockError, Part};
use crate::mvcc::error::StateError;
use crate::mvcc::head::Head;
use crate::mvcc::leases::{Lease, lease_id};
use crate::mvcc::table::Table;
use crate::mvcc::tables::Tables;
use crate::mvcc::{auth, encoding};

/// The size limit of a backup's catalog (its leases, users, roles and clients), which is held in memory. As
/// many leases as a cluster can hold take a third of this, and the rest is enough for 100,000 users.
pub(super) const CATALOG_MAX_BYTES: usize = 32 * 1024 * 1024;

/// Collects the leases, users, roles and clients of a state. Leases that are being revoked are left out. A
/// backup records such a lease only in the rows of the keys that are still attached to it.
pub(crate) fn of(tables: &Tables) -> Result<BackupCatalog, StateError> {
    let mut leases = Vec::new();
    for row in tables.all_rows(Table::Leases)? {
        let (key, sealed) = row?;
        let (Lease { ttl_s, is_ending }, _) = encoding::verify_and_decode(Table::Leases, &key, &sealed)?;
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

/// Builds the API response with a state's leases, users, roles and clients. `known` is the checksum of the
/// copy that the caller already has. If it matches, the response holds only the checksum.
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

/// Reads how many bytes the catalog takes in the file, including its length and checksum fields. `first` must
/// hold at least the catalog's first four bytes.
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
