//! Lists the changes of selected keys, the oldest first. They come from the cluster, a backup chain or a
//! single backup.
//!
//! # Invariants
//!
//! If some of the requested revisions are missing, the listing ends with an error.

mod by_author;
mod previous;
mod queue;

use std::path::Path;

use aspen_client::{ClientError, KvClient};
use aspen_model::json::{AuthorsShown, ChangeKind, Encoding, FormError, HistoryForm, PastChangeForm};
use aspen_model::{Author, KeyRange, KeyValue, Revision, signed};
use bytes::Bytes;

pub use self::by_author::{AuthorName, ByAuthor, Count};
pub use self::previous::{Change, PreviousValues};
pub use self::queue::Queue;
use crate::access::Access;
use crate::chain::{self, Entry, Query};
use crate::error::Error;
use crate::rows::{Rows, key_value};
use crate::selection::Selection;
use crate::spool::Spool;

const ENCODING: Encoding = Encoding::Base64;

/// The range of revisions whose changes are read. A bound that is `None` extends the range as far as the
/// source has revisions.
#[derive(Clone, Copy, Debug)]
pub struct Window {
    pub after: Option<Revision>,
    pub through: Option<Revision>,
}

pub enum Event {
    /// The history available from the source starts at this revision. Earlier changes may be missing.
    Start(Revision),
    /// A change of one key: a delete if `row.version` is 0, and a put otherwise. Its time or its author may
    /// be unknown.
    Change { row: KeyValue, time_ms: Option<u64>, author: Option<Author> },
}

/// Passes each change of a key or prefix in the cluster's history to `visit`. The changes are fetched in
/// pages. Unless `window` sets an end, they end at the revision that the cluster had when it sent the first
/// page. Returns which authors the last page showed, or `None` if the cluster records none.
pub async fn of_cluster<E: From<ClientError>>(
    client: &KvClient,
    range: &KeyRange,
    window: Window,
    keys_only: bool,
    mut visit: impl FnMut(Event) -> Result<(), E>,
) -> Result<Option<AuthorsShown>, E> {
    let name = if *range == KeyRange::all() { &[] } else { &range.key[..] };
    let name = Some(ENCODING.encode(name, &"key").map_err(ClientError::from)?);
    let (key, prefix) = if range.is_key() { (name, None) } else { (None, name) };
    let (from, to) = (window.after.map(|it| it.0.saturating_add(1)), window.through.map(|it| it.0));
    let mut form =
        HistoryForm { key, prefix, from, to, keys_only, encoding: ENCODING, ..HistoryForm::default() };
    loop {
        let page = client.history(&form).await?;
        if from.is_none() && form.resume.is_none() {
            visit(Event::Start(Revision(page.compacted_revision)))?;
        }
        for change in page.changes {
            visit(decode(change).map_err(ClientError::from)?)?;
        }
        (form.to, form.resume) = (form.to.or(Some(page.revision)), page.next);
        if page.next.is_none() {
            return Ok(page.authors);
        }
    }
}

fn decode(change: PastChangeForm) -> Result<Event, FormError> {
    let row = KeyValue {
        key: ENCODING.decode(change.key, &"key")?,
        value: ENCODING.decode(change.value.unwrap_or_default(), &"value")?,
        create_revision: 0,
        mod_revision: signed(change.revision),
        version: (change.kind == ChangeKind::Put).into(),
        lease: change.lease.map_or(0, u64::cast_signed),
    };
    Ok(Event::Change { row, time_ms: change.time_ms, author: change.author })
}

/// Passes each key of a single backup to `visit` as a put, in revision order. Such a backup has no history,
/// only the last put of each key.
pub async fn of_backup<E: From<Error>>(
    mut rows: Rows<'_>,
    mut visit: impl FnMut(Event) -> Result<(), E>,
) -> Result<(), E> {
    let mut puts = Spool::default();
    while let Some(row) = rows.pop().await? {
        puts.push(row.mod_revision.cast_unsigned(), &row)?;
    }
    visit(Event::Start(rows.revision()))?;
    list_puts(puts, &mut visit)
}

/// Reads the backup chains at `path`, and passes each change of the selected keys to `visit`. Returns the
/// last revision that was read. If some revisions are missing, it still lists the changes after them, and
/// then returns an error.
pub fn of_chain<E: From<Error>>(
    path: &Path,
    access: &Access,
    selection: &Selection,
    window: Window,
    mut visit: impl FnMut(Event) -> Result<(), E>,
) -> Result<Revision, E> {
    let query = Query {
        is_wanted: &|key| selection.contains(key),
        after: window.after.unwrap_or_default(),
        through: window.through.unwrap_or(Revision(u64::MAX)),
    };
    let mut listing = Listing { listed: query.after, puts: Spool::default(), gap: None, base: Revision(0) };
    let mut visited = Ok(());
    let reached = chain::changes(path, access, query, &mut |entry| {
        visited = listing.add(entry, &mut visit);
        visited.is_ok().ok_or(Error::Stopped)
    });
    visited?;
    let reached = reached?;
    list_puts(listing.puts, &mut visit)?;
    match (listing.gap, window.through) {
        (Some(gap), _) => Err(gap.into()),
        (None, Some(through)) if reached < through => Err(Error::RevisionNotReached { through }.into()),
        (None, _) => Ok(reached),
    }
}

struct Listing {
    /// All changes up to this revision have been listed.
    listed: Revision,
    /// Collects the rows of a full backup. They arrive in key order, and must be sorted by revision before
    /// they are listed.
    puts: Spool,
    gap: Option<Error>,
    /// The revision of the full backup whose rows are being read.
    base: Revision,
}

impl Listing {
    fn add<E: From<Error>>(
        &mut self,
        entry: Entry<'_>,
        visit: &mut impl FnMut(Event) -> Result<(), E>,
    ) -> Result<(), E> {
        if !matches!(entry, Entry::Row(_)) {
            list_puts(std::mem::take(&mut self.puts), visit)?;
            self.listed = self.listed.max(self.base);
        }
        match entry {
            Entry::Base { revision, fault } => {
                if self.listed > Revision(0) || fault.is_some() {
                    self.gap = Some(Error::RevisionsMissing { through: revision, fault });
                }
                self.base = revision;
                visit(Event::Start(revision))
            }
            Entry::Row(row) if row.mod_revision <= self.listed => Ok(()),
            Entry::Row(row) => Ok(self.puts.push(row.mod_revision.0, &key_value(row))?),
            Entry::Change(change) => {
                self.listed = change.revision;
                let row = KeyValue {
                    key: Bytes::copy_from_slice(change.key),
                    mod_revision: change.revision.into(),
                    ..change.put.map(key_value).unwrap_or_default()
                };
                let time_ms = change.time_ms.map(aspen_model::clock::whole_second_ms);
                visit(Event::Change { row, time_ms, author: Author::from_bytes(change.author) })
            }
        }
    }
}

fn list_puts<E: From<Error>>(puts: Spool, visit: &mut impl FnMut(Event) -> Result<(), E>) -> Result<(), E> {
    let mut puts = puts.finish()?;
    while let Some(row) = puts.pop()? {
        visit(Event::Change { row, time_ms: None, author: None })?;
    }
    Ok(())
}
