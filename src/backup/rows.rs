//! Reads the keys of a range in ascending order, from the cluster or from a backup. One page or chunk is in memory.

use std::collections::VecDeque;

use aspen_client::KvClient;
use aspen_model::{KeyRange, KeyValue, RangeRequest, Revision, next_key};
use aspen_store::backup::{Decoded, rows_of};

use crate::error::Error;
use crate::reader::BackupReader;
use crate::source::Source;

/// Keys of one page. The node also limits its bytes.
const PAGE_MAX_KEYS: i64 = 2_000;

/// The keys to restore.
pub enum OldKeys<'c> {
    History(ClusterKeys<'c>),
    Backup(Box<BackupKeys>),
}

impl OldKeys<'_> {
    /// The keys that come next; empty only at the end. `on_skipped` gets the number of keys outside the range.
    pub async fn page(&mut self, on_skipped: impl Fn(u64)) -> Result<&mut VecDeque<KeyValue>, Error> {
        match self {
            Self::History(keys) => keys.page().await,
            Self::Backup(keys) => keys.page(on_skipped),
        }
    }
}

/// The keys of the cluster.
pub struct ClusterKeys<'c> {
    client: &'c KvClient,
    /// None for the newest revision at the time of each page, which no compaction can overtake.
    at: Option<Revision>,
    first_revision: Revision,
    /// None after the last page.
    rest: Option<KeyRange>,
    page: VecDeque<KeyValue>,
}

impl<'c> ClusterKeys<'c> {
    pub async fn open(client: &'c KvClient, range: KeyRange, at: Option<Revision>) -> Result<Self, Error> {
        let mut keys = Self { client, at, first_revision: Revision(0), rest: None, page: VecDeque::new() };
        keys.first_revision = keys.read(range).await?;
        Ok(keys)
    }

    /// The revision in the reply with the first page.
    pub fn first_revision(&self) -> Revision {
        self.first_revision
    }

    /// The keys that come next; empty only at the end.
    pub async fn page(&mut self) -> Result<&mut VecDeque<KeyValue>, Error> {
        if self.page.is_empty()
            && let Some(rest) = self.rest.take()
        {
            self.read(rest).await?;
        }
        Ok(&mut self.page)
    }

    async fn read(&mut self, range: KeyRange) -> Result<Revision, Error> {
        let request = RangeRequest { limit: PAGE_MAX_KEYS, ..range.clone().into() };
        let reply = match self.at {
            None => self.client.read(request).await?,
            Some(revision) => match self.client.read_at(request, revision).await {
                Err(error) if error.code() == "compacted" => {
                    return Err(Error::HistoryGone(Box::new(error)));
                }
                reply => reply?,
            },
        };
        let last = reply.range.kvs.last().filter(|_| reply.range.more);
        self.rest = last.map(|last| KeyRange { key: next_key(&last.key), ..range });
        self.page = reply.range.kvs.into();
        Ok(reply.revision)
    }
}

/// The keys of a backup. They end only once the whole file is verified.
pub struct BackupKeys {
    /// None at the end of the file.
    reader: Option<BackupReader>,
    range: KeyRange,
    page: VecDeque<KeyValue>,
}

impl BackupKeys {
    /// Also returns the revision of the backup.
    pub fn open(source: &Source, range: KeyRange) -> Result<(Self, Revision), Error> {
        let mut reader = BackupReader::open(source)?;
        let header = reader.header()?;
        Ok((Self { reader: Some(reader), range, page: VecDeque::new() }, header.revision))
    }

    fn page(&mut self, on_skipped: impl Fn(u64)) -> Result<&mut VecDeque<KeyValue>, Error> {
        while self.page.is_empty()
            && let Some(reader) = &mut self.reader
        {
            match reader.next_part()? {
                Some(Decoded::Chunk { keys, rows, .. }) => {
                    let wanted = rows_of(&rows).filter(|row| self.range.contains(row.key));
                    self.page.extend(wanted.map(|row| KeyValue {
                        key: rows.slice_ref(row.key),
                        value: rows.slice_ref(row.value),
                        lease: row.lease.cast_signed(),
                        ..KeyValue::default()
                    }));
                    on_skipped(keys - self.page.len() as u64);
                }
                Some(_) => {}
                None => self.reader = None,
            }
        }
        Ok(&mut self.page)
    }
}
