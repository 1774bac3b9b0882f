//! Copies a backup source, such as a backup chain that was merged into one state, to an ordinary single-file
//! backup.

use aspen_model::BackupCatalog;
use aspen_store::copies::backup::{BackupHeader, BackupWriter, Decoded, rows_of};

use crate::destination::Output;
use crate::encryption::{Encryption, Recipients};
use crate::error::Error;
use crate::progress::key_bar;
use crate::reader::BackupReader;
use crate::source::Source;

/// Copies `source` to `output` as an ordinary backup. The output gets its final name only once all of the
/// source is verified. `adjust` receives the source's catalog (its leases, users, roles and clients), and
/// returns the catalog to write.
pub async fn rewrite(
    source: &Source,
    adjust: impl FnOnce(BackupCatalog) -> BackupCatalog,
    recipients: &Recipients,
    output: &mut Output,
) -> Result<BackupHeader, Error> {
    let path = || source.path().to_owned();
    let invalid = |source| Error::BackupInput { path: path(), source };
    let mut reader = BackupReader::open(source)?;
    let header = reader.header()?;
    // Refuse a source that has no catalog of leases and users. Writing an empty catalog instead would claim
    // that the cluster had no users.
    let catalog = adjust(reader.catalog().cloned().ok_or_else(|| Error::NoCatalog { path: path() })?);
    let mut writer = BackupWriter::begin(Vec::new(), header, &catalog).map_err(invalid)?;
    let mut encryption = Encryption::begin(recipients)?;
    let bar = key_bar("write");
    bar.set_length(header.keys);
    while let Some(part) = reader.next_part()? {
        match part {
            Decoded::Chunk { keys, rows, .. } => {
                rows_of(&rows).try_for_each(|row| writer.push(&row)).map_err(invalid)?;
                bar.inc(keys);
            }
            Decoded::End(_) => writer.finish().map_err(invalid)?,
            Decoded::Header(_) => unreachable!("a backup has one header"),
        }
        output.write(&encryption.convert(std::mem::take(writer.get_mut()).into())).await?;
    }
    output.write(&encryption.finish()).await?;
    output.keep().await?;
    Ok(header)
}
