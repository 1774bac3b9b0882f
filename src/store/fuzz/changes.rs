//! The fuzz target for change files, which hold the incremental changes that follow a full backup.

use aspen_model::{BackupCatalog, BackupLease, Revision};

use super::checksums::mend;
use super::{Seeds, a_cluster};
use crate::copies::backup::changes::MAGIC;
use crate::copies::backup::{
    BackupRow, ChainId, ChangeError, ChangeReader, ChangeRow, ChangeWriter, Position,
};

/// Fuzzes a change file, which is an incremental backup. If the reader accepts the input, the writer must
/// accept its rows too, and the written copy must have the same content.
pub fn change_file(input: &[u8]) -> bool {
    take(&mend(input, MAGIC, |rows| {
        let mut rest = &rows[..];
        std::iter::from_fn(|| ChangeRow::take(&mut rest).ok()).count() as u64
    }));
    take(input)
}

fn take(input: &[u8]) -> bool {
    let Ok(first) = copy(input) else { return false };
    assert_eq!(copy(&first).expect("a written file can be read"), first, "a copy has other content");
    true
}

fn copy(input: &[u8]) -> Result<Vec<u8>, ChangeError> {
    const ACCEPTED: &str = "the writer accepts what the reader accepts";
    let (mut reader, mut end) = (ChangeReader::open(input)?, None);
    let mut writer = ChangeWriter::begin_with_authors(Vec::new(), reader.chain, reader.from).expect(ACCEPTED);
    while let Some(row) = reader.next_row()? {
        match row {
            ChangeRow::Revision(at) => writer.revision(at).expect(ACCEPTED),
            ChangeRow::Author(author) => writer.author(author).expect(ACCEPTED),
            ChangeRow::Put(row) => writer.put(&row).expect(ACCEPTED),
            ChangeRow::Delete(key) => writer.delete(key).expect(ACCEPTED),
            ChangeRow::Catalog(_) => {}
            ChangeRow::End(to) => end = Some(to),
        }
    }
    let end = end.expect("an intact file has an end");
    assert_eq!(writer.finish(end, reader.into_catalog().as_ref()).expect(ACCEPTED), end);
    Ok(std::mem::take(writer.get_mut()))
}

pub fn change_seeds() -> Seeds {
    let seed = |author: Option<&[u8]>| seed(author).expect("the changes are valid");
    vec![("some", seed(None)), ("authors", seed(Some(b"\x01web")))]
}

fn seed(author: Option<&[u8]>) -> std::io::Result<Vec<u8>> {
    let at = |revision| Position { revision: Revision(revision), time_ms: 1_700_000_000_000 + revision };
    let chain = ChainId { base: at(1), cluster_id: a_cluster(), tag: 7 };
    let mut writer = match author {
        Some(_) => ChangeWriter::begin_with_authors(Vec::new(), chain, at(2))?,
        None => ChangeWriter::begin(Vec::new(), chain, at(2))?,
    };
    writer.revision(at(3))?;
    author.map(|author| writer.author(author)).transpose()?;
    let (create_revision, mod_revision) = (Revision(2), Revision(3));
    writer.put(&BackupRow {
        key: b"k",
        create_revision,
        mod_revision,
        version: 2,
        lease: 9,
        lease_ttl_s: 0,
        value: b"v",
    })?;
    writer.revision(at(4))?;
    writer.delete(b"k")?;
    let leases = vec![BackupLease { id: 9, ttl_s: 60 }];
    writer.finish(at(4), Some(&BackupCatalog { leases, ..BackupCatalog::default() }))?;
    Ok(std::mem::take(writer.get_mut()))
}
