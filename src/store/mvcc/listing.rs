//! Reads the keys of a range in steps. Each step does a limited amount of work and uses limited memory.
//!
//! All steps read the keys as of the same point in the history of changes, so a reply of any size is
//! consistent. Between steps, the read (a `Listing`) holds no lock and no view of the tables.

mod count;
mod encoded;
mod scan;
pub mod sizes;
mod sort;
#[cfg(test)]
mod tests;

use aspen_model::{KeyValue, KvError, RangeRequest, RangeResponse, Revision, SortTarget, limits};
use bytes::Bytes;
use serde::{Deserialize, Serialize};

pub(crate) use self::count::Censuses;
use self::count::Count;
use self::encoded::EncodedKeys;
pub(crate) use self::scan::{Entries, Pause, Scan};
pub(crate) use self::sort::Order;
pub use self::sort::SORT_GRANT_MAX_BYTES;
use self::sort::Sort;
use super::encoding::{ChangeId, KeyMeta};
use super::error::StateError;
use super::head::{Head, Revisions};
use super::read::{self, ValueRow};
use super::tables::{Direction, Tables};

/// The most rows (keys and their past changes) that one step of a range read scans. That takes a few
/// milliseconds if they are cached, and seconds on a slow disk.
pub(crate) const STEP_MAX_ROWS: usize = 8_192;

/// The view of the state that one step of a range read uses.
pub(crate) struct Source<'t> {
    pub(crate) tables: &'t Tables,
    /// The position just after the last change in `tables`.
    pub(crate) next: ChangeId,
    pub(crate) compacted: Revision,
    pub(crate) censuses: Option<&'t Censuses>,
}

impl<'t> Source<'t> {
    pub(crate) fn new(tables: &'t Tables, revisions: Revisions, censuses: Option<&'t Censuses>) -> Self {
        Self { tables, next: ChangeId::after(revisions.current), compacted: revisions.compacted, censuses }
    }

    /// Returns the position in the history of changes at which `request` reads. That is just after the
    /// requested revision, or after the newest change if no revision is requested. Fails if the revision is
    /// compacted or in the future.
    pub(crate) fn point_of(&self, request: &RangeRequest) -> Result<ChangeId, KvError> {
        let (current, compacted) = (Revision(self.next.revision.0 - 1), self.compacted);
        let Some(requested) = request.at_revision() else { return Ok(self.next) };
        Revisions { current, compacted }.ensure_readable(requested).map(|()| ChangeId::after(requested))
    }
}

/// The remaining budget of one step of a range read: the bytes that it may return, and the rows that it may
/// scan. All ranges of a request share one budget.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Allowance {
    /// The bytes of keys and values that may still be returned, as [`read::cost`] counts them.
    pub(crate) bytes: usize,
    pub(crate) rows: usize,
}

/// A read of a range in progress.
#[derive(Clone, Debug)]
pub struct Listing {
    request: RangeRequest,
    before: ChangeId,
    phase: Phase,
    /// How many more keys the request's limit allows.
    keys_left: usize,
    /// Whether keys beyond the request's limit are included in `count`.
    counts_all: bool,
    count: u64,
    more: bool,
    needs_bytes: Option<usize>,
    /// The encoded length of the keys and values read so far. It is `Some` only in measuring mode, in which
    /// steps add up sizes instead of returning keys.
    measured_bytes: Option<usize>,
    measured_memory_bytes: usize,
}

/// The buffer to which a step of a range read adds its keys, either as `KeyValue`s or encoded as protobuf.
enum Output<'o> {
    Keys(&'o mut Vec<KeyValue>),
    Encoded(&'o mut EncodedKeys),
}

#[derive(Clone, Debug)]
enum Phase {
    Keys(Scan),
    Sorted(Box<Sort>),
    Counting(Count),
    /// Another node reads the range for this node. This listing reads nothing, and only reflects that node's
    /// progress.
    Mirrored,
    Done,
}

/// The progress of a range read that one node runs on behalf of another. It is sent between nodes, so its
/// encoding must stay stable.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct ListingProgress {
    is_done: bool,
    more: bool,
    count: u64,
    needs_bytes: Option<u32>,
    measured_bytes: Option<u64>,
}

impl Listing {
    /// Creates a listing of the requested range as it was just before the change `before`. The listing's
    /// count also includes the keys beyond the request's limit.
    pub(crate) fn new(request: RangeRequest, before: ChangeId) -> Self {
        let mut listing = Self::of_write(request, before);
        if matches!(listing.phase, Phase::Sorted(_)) && listing.request.sort_target() == SortTarget::Key {
            listing.phase =
                Phase::Keys(Scan::new(listing.request.range(), before).towards(Direction::Descending));
        }
        listing
    }

    /// Like [`Self::new`], for a range that is read while a write is applied. It sorts descending keys
    /// instead of reading them backwards. How far its first step gets decides the reply that a session
    /// stores, so that must stay the same in all builds.
    pub(crate) fn of_write(request: RangeRequest, before: ChangeId) -> Self {
        let scan = Scan::new(request.range(), before);
        let phase = match Order::of(&request) {
            _ if request.count_only => Phase::Counting(Count::new(scan)),
            Some(order) => Phase::Sorted(Box::new(Sort::new(order, scan))),
            None => Phase::Keys(scan),
        };
        let keys_left = usize::try_from(request.limit).ok().filter(|limit| *limit > 0).unwrap_or(usize::MAX);
        Self {
            request,
            before,
            phase,
            keys_left,
            counts_all: true,
            count: 0,
            more: false,
            needs_bytes: None,
            measured_bytes: None,
            measured_memory_bytes: 0,
        }
    }

    /// Creates a listing of one page of at most `RANGE_MAX_KEYS` keys, for Aspen's own API rather than
    /// etcd's. It does not scan beyond the page just to count keys, so the count may be 0 except on the last
    /// page.
    pub(crate) fn page(request: RangeRequest, before: ChangeId) -> Self {
        let listing = Self::new(request, before);
        Self { keys_left: listing.keys_left.min(limits::RANGE_MAX_KEYS), counts_all: false, ..listing }
    }

    /// Returns a listing of the same range that begins again at the first key. The range's bounds are copied,
    /// so that the new listing does not keep the original request, which may be large, in memory.
    pub(crate) fn restarted(&self) -> Self {
        let [key, range_end] =
            [&self.request.key, &self.request.range_end].map(|key| Bytes::copy_from_slice(key));
        let request = RangeRequest { key, range_end, ..self.request };
        let restarted = if self.counts_all { Self::new } else { Self::page };
        Self { needs_bytes: self.needs_bytes, ..restarted(request, self.before) }
    }

    /// Builds a listing that reflects the `progress` of a range read on another node. It reads no keys
    /// itself.
    pub fn mirror(progress: ListingProgress) -> Self {
        let ListingProgress { is_done, more, count, needs_bytes, measured_bytes } = progress;
        Self {
            phase: if is_done { Phase::Done } else { Phase::Mirrored },
            more,
            count,
            needs_bytes: needs_bytes.map(|bytes| bytes as usize),
            measured_bytes: measured_bytes.map(|bytes| u32::try_from(bytes).unwrap_or(u32::MAX) as usize),
            ..Self::new(RangeRequest::default(), ChangeId::after(Revision(0)))
        }
    }

    /// The listing's progress, from which [`Self::mirror`] builds a mirror on another node.
    pub fn progress(&self) -> ListingProgress {
        ListingProgress {
            is_done: self.is_done(),
            more: self.more,
            count: self.count,
            needs_bytes: self.needs_bytes.map(|bytes| u32::try_from(bytes).expect("a key fits a log entry")),
            measured_bytes: self.measured_bytes.map(|bytes| bytes as u64),
        }
    }

    /// The oldest revision that this listing needs. Until the listing ends, the store may be compacted up to
    /// this revision, but not beyond it.
    pub(crate) fn oldest_revision(&self) -> Revision {
        Revision(self.before.revision.0 - 1)
    }

    /// Whether this listing reads the newest value of one key.
    pub(crate) fn is_get(&self) -> bool {
        self.request.range_end.is_empty() && self.request.at_revision().is_none()
    }

    pub fn is_done(&self) -> bool {
        matches!(self.phase, Phase::Done)
    }

    /// Whether the range has more keys than the request's limit allows. Valid only once the listing is done.
    pub fn more(&self) -> bool {
        self.more
    }

    /// The number of keys in the range, ignoring the request's limit and revision filters. Valid only once
    /// the listing is done. For a page that leaves out further keys, it may be 0.
    pub fn count(&self) -> i64 {
        self.count.cast_signed()
    }

    /// If the last step stopped because the next key and value did not fit into its byte budget, returns how
    /// many bytes they need.
    pub fn needs_bytes(&self) -> Option<usize> {
        self.needs_bytes
    }

    /// Whether the request sorts its keys, and the sort is paused until [`Self::grant_sort_memory`] gives it
    /// more memory.
    pub fn needs_sort_memory(&self) -> bool {
        matches!(&self.phase, Phase::Sorted(sort) if sort.needs_memory())
    }

    /// The least memory that [`Self::grant_sort_memory`] must give.
    pub fn sort_min_bytes(&self) -> usize {
        if let Phase::Sorted(sort) = &self.phase { sort.grant_min_bytes() } else { 0 }
    }

    /// Lets a sort use up to `bytes` of memory until the listing is dropped.
    pub fn grant_sort_memory(&mut self, bytes: usize) {
        if let Phase::Sorted(sort) = &mut self.phase {
            sort.grant_memory(bytes);
        }
    }

    /// Makes all further steps add up the size of their keys and values, instead of returning them. Most
    /// large values can be measured without being read.
    pub fn begin_measuring(&mut self) {
        self.measured_bytes = Some(0);
        // Without a limit, the same keys are measured in any order.
        if let Phase::Sorted(sort) = &self.phase
            && self.keys_left == usize::MAX
            && let Some(scan) = sort.unsorted()
        {
            self.phase = Phase::Keys(scan);
        }
    }

    /// The bytes that the keys and values measured so far would take when encoded as a repeated protobuf
    /// field of `KeyValue`s. The field's number must be below 16.
    pub fn measured_bytes(&self) -> usize {
        self.measured_bytes.unwrap_or(0)
    }

    /// The memory that the measured keys and values would take. It is 0 if another node reads the range.
    pub fn measured_memory_bytes(&self) -> usize {
        self.measured_memory_bytes
    }

    /// Ends the listing early, before it reaches its key limit. Afterwards `more` is true and `count` is 0.
    pub fn end_page(&mut self) {
        (self.phase, self.more, self.count) = (Phase::Done, true, 0);
    }

    /// Adds the next keys to `kvs`, until the listing is done or `allowance`, the step's budget of bytes and
    /// rows, is used up.
    pub(crate) fn step(
        &mut self,
        source: &Source<'_>,
        allowance: &mut Allowance,
        kvs: &mut Vec<KeyValue>,
    ) -> Result<(), StateError> {
        self.step_into(source, allowance, &mut Output::Keys(kvs))
    }

    /// Like [`Self::step`], but encodes the keys as the repeated protobuf field number `field`, which must be
    /// below 16.
    pub(crate) fn step_encoded(
        &mut self,
        source: &Source<'_>,
        allowance: &mut Allowance,
        field: u32,
    ) -> Result<Vec<u8>, StateError> {
        let mut encoded = EncodedKeys::new(field, allowance.bytes);
        self.step_into(source, allowance, &mut Output::Encoded(&mut encoded))?;
        Ok(encoded.finish())
    }

    fn step_into(
        &mut self,
        source: &Source<'_>,
        allowance: &mut Allowance,
        output: &mut Output<'_>,
    ) -> Result<(), StateError> {
        assert!(source.compacted <= self.oldest_revision(), "a listing's history is kept");
        self.needs_bytes = None;
        loop {
            let (phase, may_continue) = match std::mem::replace(&mut self.phase, Phase::Done) {
                Phase::Keys(scan) => self.list(scan, source, allowance, output)?,
                Phase::Sorted(sort) => self.list_sorted(sort, source, allowance, output)?,
                Phase::Counting(mut count) => {
                    let is_done = count.run(source, &mut allowance.rows, &mut self.count)?;
                    (if is_done { Phase::Done } else { Phase::Counting(count) }, false)
                }
                Phase::Mirrored => panic!("a mirror of a listing has no steps"),
                Phase::Done => (Phase::Done, false),
            };
            self.phase = phase;
            if !may_continue {
                return Ok(());
            }
        }
    }

    /// Adds keys to `output` in the scan's order, until the range ends, the request's limit is reached, or
    /// the step's budget runs out. Returns the listing's next phase, and whether that phase may start within
    /// the same step.
    fn list(
        &mut self,
        mut scan: Scan,
        source: &Source<'_>,
        Allowance { bytes, rows }: &mut Allowance,
        output: &mut Output<'_>,
    ) -> Result<(Phase, bool), StateError> {
        let pause = scan.run_with_lengths(source.tables, source.next, rows, |key, live, length| {
            let is_wanted = is_within(&self.request, &live);
            self.more = is_wanted && self.keys_left == 0;
            let is_taken = if !is_wanted || self.more {
                !is_wanted
            } else if self.measured_bytes.is_some() {
                self.measure(source.tables, key, live, length, bytes)?
            } else {
                self.take(source.tables, key, live, bytes, output)?
            };
            self.count += u64::from(is_taken);
            Ok(is_taken)
        })?;
        Ok(match pause {
            Pause::Ended => (Phase::Done, false),
            _ if !self.more => (Phase::Keys(scan), false),
            _ if self.counts_all => (Phase::Counting(Count::new(scan)), true),
            _ => {
                self.count = 0;
                (Phase::Done, false)
            }
        })
    }

    /// Like [`Self::list`], but for a request that asks for an order other than by key.
    fn list_sorted(
        &mut self,
        mut sort: Box<Sort>,
        source: &Source<'_>,
        Allowance { bytes, rows }: &mut Allowance,
        output: &mut Output<'_>,
    ) -> Result<(Phase, bool), StateError> {
        if !sort.select(source, &self.request, self.keys_left, rows)? {
            return Ok((Phase::Sorted(sort), false));
        }
        while let Some((key, live)) = sort.peek(source.tables, rows)? {
            let is_taken = if self.measured_bytes.is_some() {
                let length = read::stored_value_length(source.tables, &key, &live)?;
                self.measure(source.tables, &key, live, length, bytes)?
            } else {
                self.take(source.tables, &key, live, bytes, output)?
            };
            if !is_taken {
                break;
            }
            sort.advance();
        }
        if !sort.is_drained() {
            return Ok((Phase::Sorted(sort), false));
        }
        if sort.has_more() && self.keys_left > 0 {
            sort.begin_pass();
            return Ok((Phase::Sorted(sort), true));
        }
        (self.more, self.count) = (sort.has_more(), sort.count);
        Ok((Phase::Done, false))
    }

    /// Adds a key and its value to `output` if they fit into `bytes_left`, and returns whether they did. A
    /// compressed value counts with its uncompressed length, and is decompressed only if it fits.
    fn take(
        &mut self,
        tables: &Tables,
        key: &[u8],
        live: KeyMeta,
        bytes_left: &mut usize,
        output: &mut Output<'_>,
    ) -> Result<bool, StateError> {
        let row = match output {
            _ if self.request.keys_only => None,
            Output::Keys(_) => Some(ValueRow::find(tables, key, &live)?),
            Output::Encoded(encoded) => Some(ValueRow::find_in(&mut encoded.row_buffer, tables, key, &live)?),
        };
        let most = row.as_ref().map_or(key.len(), ValueRow::bytes) + limits::KV_OVERHEAD_BYTES;
        if most > *bytes_left {
            self.needs_bytes = Some(most);
            return Ok(false);
        }
        let value_bytes = match output {
            Output::Keys(kvs) => {
                let value = row.map_or(Ok(Bytes::new()), |row| row.open(key, &live))?;
                let value_bytes = value.len();
                kvs.push(read::key_value(key, live, value));
                value_bytes
            }
            Output::Encoded(encoded) => encoded.push(key, &live, row.as_ref())?,
        };
        *bytes_left -= key.len() + value_bytes + limits::KV_OVERHEAD_BYTES;
        self.keys_left -= 1;
        Ok(true)
    }

    /// Adds the size of a key and its value to the measured totals, without decompressing the value. If
    /// `bytes_left` is already 0, adds nothing and returns false.
    fn measure(
        &mut self,
        tables: &Tables,
        key: &[u8],
        live: KeyMeta,
        stored_length: Option<usize>,
        bytes_left: &mut usize,
    ) -> Result<bool, StateError> {
        if *bytes_left == 0 {
            return Ok(false);
        }
        let (value_bytes, row_bytes) = match stored_length {
            _ if self.request.keys_only => (0, 0),
            Some(length) => (length, 0),
            None => {
                let row = ValueRow::find(tables, key, &live)?;
                (row.verify(key, &live)?.len(), row.bytes())
            }
        };
        let key_bytes = key.len() + limits::KV_OVERHEAD_BYTES;
        self.measured_bytes = Some(self.measured_bytes() + encoded::field_bytes(key, &live, value_bytes));
        self.measured_memory_bytes += key_bytes + value_bytes;
        *bytes_left = bytes_left.saturating_sub(key_bytes + row_bytes);
        self.keys_left -= 1;
        Ok(true)
    }
}

/// Whether a key passes the request's filters on its creation and modification revisions.
pub(crate) fn is_within(request: &RangeRequest, live: &KeyMeta) -> bool {
    let is_within = |revision: Revision, min: i64, max: i64| {
        let revision = i64::from(revision);
        (min <= 0 || revision >= min) && (max <= 0 || revision <= max)
    };
    is_within(live.changed.revision, request.min_mod_revision, request.max_mod_revision)
        && is_within(live.create_revision, request.min_create_revision, request.max_create_revision)
}

/// Reads one page of a range in a single call, and returns it with the store's current revision. The page
/// ends at [`limits::RANGE_MAX_KEYS`] keys or [`limits::RANGE_MAX_BYTES`]. Its first key is included even if
/// that key alone exceeds the byte limit.
pub(crate) fn read(
    tables: &Tables,
    request: &RangeRequest,
) -> Result<Result<(Revision, RangeResponse), KvError>, StateError> {
    let revisions = Head::load(tables)?.revisions;
    let source = Source::new(tables, revisions, None);
    let mut listing = match source.point_of(request) {
        Ok(before) => Listing::page(request.clone(), before),
        Err(refused) => return Ok(Err(refused)),
    };
    listing.grant_sort_memory(usize::MAX);
    let mut allowance = Allowance { bytes: limits::RANGE_MAX_BYTES, rows: usize::MAX };
    let mut kvs = Vec::new();
    while !listing.is_done() {
        listing.step(&source, &mut allowance, &mut kvs)?;
        match listing.needs_bytes() {
            Some(bytes) if kvs.is_empty() => allowance.bytes = bytes,
            Some(_) => listing.end_page(),
            None => {}
        }
    }
    Ok(Ok((
        revisions.current,
        RangeResponse { header: None, kvs, more: listing.more(), count: listing.count() },
    )))
}
