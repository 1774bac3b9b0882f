//! Decodes a backup, and checks it to its end.

use std::io::Read;
use std::path::{Path, PathBuf};

use aspen_model::{BackupTotals, key_count};
use aspen_store::copies::backup::{BackupDecoder, BackupError, BackupHeader, Decoded};
use bytesize::ByteSize;
use indicatif::ProgressBar;

use crate::error::Error;
use crate::progress::{Notes, key_bar};
use crate::source::{Source, read_error};

/// Bytes of a backup that are read from its file at a time.
const READ_BYTES: usize = 256 * 1024;

/// The header and totals of a backup that was read to its end.
#[derive(Clone, Copy, Debug)]
pub struct Whole {
    pub header: BackupHeader,
    pub totals: BackupTotals,
    pub bytes: u64,
}

impl Whole {
    /// Whether the backup was converted from a snapshot of etcd. It then has node ID 0, whereas Aspen's nodes
    /// are numbered from 1.
    pub fn is_of_etcd(&self) -> bool {
        self.header.origin.node_id.0 == 0
    }

    /// Describes the backup's size, revision and cluster in one line.
    pub fn describe(&self) -> String {
        let BackupHeader { origin, revision, keys } = self.header;
        let cluster = match origin.cluster_id {
            Some(id) => format!("cluster {id}"),
            None if self.is_of_etcd() => "etcd".to_owned(),
            None => "no cluster".to_owned(),
        };
        format!("{} at revision {revision} of {cluster}, {}", key_count(keys), ByteSize(self.bytes))
    }
}

/// Verifies a backup by reading it to its end. If the source is an etcd snapshot, warns through `notes` about
/// anything that its conversion to a backup changed or left out.
pub fn check_file(source: &Source, notes: Notes<'_>) -> Result<Whole, Error> {
    let path = source.path();
    let mut reader = BackupReader::open(source)?;
    let bar = key_bar("check");
    while let Some(part) = reader.next_part()? {
        reader.check.note(&part, &bar);
    }
    let bad = |source| Error::BadBackup { path: path.to_owned(), source };
    let verified = reader.check.finish().map_err(bad)?;
    let Some(converted) = source.converted() else { return Ok(verified) };
    converted.warnings.iter().for_each(|warning| notes(&format!("warning: {warning}")));
    Ok(Whole { bytes: converted.bytes, ..verified })
}

/// Verifies a backup chunk by chunk, and collects its header and totals.
#[derive(Default)]
pub(crate) struct Check {
    decoder: BackupDecoder,
    header: Option<BackupHeader>,
    totals: BackupTotals,
    bytes: u64,
}

impl Check {
    pub(crate) fn take(&mut self, chunk: &[u8], bar: &ProgressBar) -> Result<(), BackupError> {
        self.feed(chunk);
        while let Some(part) = self.decoder.next_part()? {
            self.note(&part, bar);
        }
        Ok(())
    }

    fn feed(&mut self, chunk: &[u8]) {
        self.bytes += chunk.len() as u64;
        self.decoder.feed(chunk);
    }

    fn note(&mut self, part: &Decoded, bar: &ProgressBar) {
        match part {
            Decoded::Header(header) => {
                bar.set_length(header.keys);
                self.header = Some(*header);
            }
            Decoded::Chunk { keys, .. } => bar.inc(*keys),
            Decoded::End(totals) => self.totals = *totals,
        }
    }

    pub(crate) fn finish(self) -> Result<Whole, BackupError> {
        self.decoder.finish()?;
        let header = self.header.expect("a whole backup has a header");
        Ok(Whole { header, totals: self.totals, bytes: self.bytes })
    }
}

/// A backup that is read from its file.
pub struct BackupReader {
    path: PathBuf,
    file: Box<dyn Read>,
    chunk: Vec<u8>,
    check: Check,
}

impl BackupReader {
    pub fn open(source: &Source) -> Result<Self, Error> {
        Ok(Self::new(source.path(), source.open()?))
    }

    pub(crate) fn new(path: &Path, file: Box<dyn Read>) -> Self {
        Self { path: path.to_owned(), file, chunk: vec![0; READ_BYTES], check: Check::default() }
    }

    /// Reads the header, which is the first part of the file.
    pub fn header(&mut self) -> Result<BackupHeader, Error> {
        let Some(Decoded::Header(header)) = self.next_part()? else {
            unreachable!("the decoder returns the header first, or an error");
        };
        Ok(header)
    }

    /// Returns the backup's leases, users, roles and clients. It is `None` until the header has been read,
    /// and for backups of formats 1 and 2.
    pub fn catalog(&self) -> Option<&aspen_model::BackupCatalog> {
        self.check.decoder.catalog()
    }

    /// Decodes and returns the next part of the backup: its header, a chunk of keys, or its final totals.
    /// Returns `None` once the entire file is read and verified.
    pub fn next_part(&mut self) -> Result<Option<Decoded>, Error> {
        let bad = |source| Error::BadBackup { path: self.path.clone(), source };
        loop {
            if let Some(part) = self.check.decoder.next_part().map_err(bad)? {
                return Ok(Some(part));
            }
            let read = self.file.read(&mut self.chunk);
            match read.map_err(|error| read_error(&self.path, error))? {
                0 => return self.check.decoder.finish().map(|()| None).map_err(bad),
                count => self.check.feed(&self.chunk[..count]),
            }
        }
    }
}
