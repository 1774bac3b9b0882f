//! Takes a full backup from a node.

use aspen_client::{BackupBody, KvClient};
use bytes::Bytes;

use crate::destination::Destination;
use crate::encryption::{Encryption, Recipients};
use crate::error::Error;
use crate::progress::key_bar;
use crate::reader::{Check, Whole};

/// Verifies the backup that a node sends in `body`, encrypts it if there are recipients, and passes it to
/// `write` in chunks. Returns the backup's header and totals.
pub async fn download<E: From<Error>>(
    body: BackupBody,
    recipients: &Recipients,
    write: impl AsyncFnMut(&[u8]) -> Result<(), E>,
) -> Result<Whole, E> {
    download_after(Bytes::new(), body, recipients, write).await
}

/// Like [`download`], but for a response that the caller has begun to read. `front` has the bytes already
/// read from `body`. Verifies the backup, encrypts it if there are recipients, and passes it to `write`.
pub(crate) async fn download_after<E: From<Error>>(
    front: Bytes,
    mut body: BackupBody,
    recipients: &Recipients,
    mut write: impl AsyncFnMut(&[u8]) -> Result<(), E>,
) -> Result<Whole, E> {
    let address = body.address().clone();
    let bad = |source| Error::BadTransfer { address: address.clone(), source };
    let mut check = Check::default();
    let mut encryption = Encryption::begin(recipients).map_err(Error::from)?;
    let bar = key_bar("backup");
    let mut next = Some(front);
    while let Some(chunk) = next {
        check.take(&chunk, &bar).map_err(bad)?;
        write(&encryption.convert(chunk)).await?;
        next = body.next_piece().await.map_err(Error::from)?;
    }
    let verified = check.finish().map_err(bad)?;
    write(&encryption.finish()).await?;
    Ok(verified)
}

/// Tells the cluster that a backup was stored at `stored`, so that its metrics show the backup. Returns a
/// warning text if that fails.
pub async fn report(client: &KvClient, stored: &Destination) -> Option<String> {
    let path = stored.path();
    let location = match stored {
        Destination::File(_) => std::path::absolute(&path).unwrap_or(path),
        Destination::Object(_) => path,
    };
    let error = client.admin().report_stored_backup(&location.to_string_lossy()).await.err()?;
    Some(format!("the backup is stored, but the cluster's metrics may not show it: {error}"))
}
