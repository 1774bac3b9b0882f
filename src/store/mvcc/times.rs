//! Records when each revision was made. The table `meta` has a row for each second in which a key changed.
//!
//! Some requests carry the leader's time. That time applies to all revisions until a request carries a later
//! one. A run of revisions with the same time is called a span. If revisions 2 to 4 were made in second 7,
//! and those from 5 on in second 9, the rows are:
//!
//! ```text
//! "times"                           Newest { first: 5, time_ms: 9000, .. }
//! "times/" 00 00 00 00 00 00 00 04  (2, 4, 7000)
//! ```
//!
//! # Invariants
//! - Among the revisions that are not compacted, those without a time come first, and times never decrease.
//! - There are no rows below cluster version 4.

#[cfg(test)]
mod tests;

use std::ops::Bound;

use aspen_model::Revision;
use aspen_model::clock::SECOND_MS;
use aspen_model::json::TimeSpan;
use serde::{Deserialize, Serialize};

use super::encoding;
use super::error::StateError;
use super::head::{self, Head, Revisions};
use super::table::Table;
use super::tables::{TableWriter, Tables};

/// If a recorded time is further than this ahead of the clock, either that time or the clock is considered
/// wrong. Some tolerance is needed, because leaders' clocks may differ by a second or two.
const AHEAD_MAX_MS: u64 = 60_000;

// The keys of the rows that record revision times. They must stay stable. Consecutive revisions with the same
// time share one row. `NEWEST` is the key of the newest such row. An older row's key is `PREFIX` followed by
// the row's last revision.
const NEWEST: &[u8] = b"times";
const PREFIX: &[u8] = b"times/";
const END: &[u8] = b"times0";

/// The newest span, a run of consecutive revisions that have the same recorded time. New revisions are added
/// to this span. It is stored on disk, and must stay stable.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct Newest {
    /// The span's first revision, which may not exist yet.
    first: Revision,
    time_ms: u64,
    /// The time of the previous span, or 0 if there is none.
    previous_ms: u64,
    /// The last reading of the leader's clock that a logged request carried. It is below `time_ms` if the
    /// clock has gone back.
    clock_ms: u64,
    /// The first revision whose time was recorded.
    timed_from: Revision,
    /// When the cluster began to record the times of revisions. Revisions before `timed_from` have no
    /// recorded time, but were made no later than this second.
    timed_since_ms: u64,
    repeated: Option<Repeated>,
}

/// A period of time that occurs twice, because the leader's clock was set back. A time in this period cannot
/// be mapped to a single revision, even after the clock has caught up.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct Repeated {
    from_ms: u64,
    to_ms: u64,
    /// A revision whose recorded time is `to_ms`. Once this revision is compacted, the repeated period no
    /// longer matters.
    until: Revision,
}

impl Newest {
    fn load(tables: &Tables) -> Result<Option<Self>, StateError> {
        head::load(tables, NEWEST)
    }

    /// Whether to discard the newest recorded time and restart recording from the leader's clock, `clock_ms`.
    /// Two conditions must hold: that time is far ahead of the clock, and no readable revision has an earlier
    /// recorded time. Recorded times never decrease, so without a restart, a clock that was once years ahead
    /// would freeze them for years.
    fn is_obsolete(&self, Revisions { current, compacted }: Revisions, clock_ms: u64) -> bool {
        let is_unused = self.timed_from > current || self.first.min(current) <= compacted;
        is_unused && is_far_ahead(self.time_ms, clock_ms)
    }
}

fn is_far_ahead(time_ms: u64, clock_ms: u64) -> bool {
    time_ms.saturating_sub(clock_ms) > AHEAD_MAX_MS
}

fn span_key(last: Revision) -> Vec<u8> {
    [PREFIX, &last.0.to_be_bytes()].concat()
}

/// Records the leader's time `clock_ms` as the time of the revisions that follow. If the clock has gone back,
/// those revisions normally keep the last recorded time instead, because recorded times never decrease.
pub(crate) fn advance(
    tables: &mut TableWriter,
    revisions: Revisions,
    clock_ms: u64,
) -> Result<(), StateError> {
    let (current, first) = (revisions.current, revisions.current.next());
    let initial = Newest {
        first,
        time_ms: clock_ms,
        previous_ms: 0,
        clock_ms,
        timed_from: first,
        timed_since_ms: clock_ms,
        repeated: None,
    };
    let mut newest =
        Newest::load(tables)?.filter(|newest| !newest.is_obsolete(revisions, clock_ms)).unwrap_or(initial);
    if clock_ms > newest.time_ms {
        if newest.first <= current {
            tables.put_header(Table::Meta, &span_key(current), &(newest.first.0, current.0, newest.time_ms));
            newest.previous_ms = newest.time_ms;
        }
        (newest.first, newest.time_ms) = (first, clock_ms);
    } else if newest.first > current && is_far_ahead(newest.time_ms, clock_ms) {
        // The newest recorded time is far ahead of the clock, but no revision has that time yet, so it can
        // still be lowered.
        newest.time_ms = clock_ms.max(newest.previous_ms);
    }
    // If the clock was set back, record the period that now occurs twice. Skip this if the clock is earlier
    // than all recorded times, as on a machine without a clock battery. Such a clock does not make the
    // recorded times ambiguous.
    if is_far_ahead(newest.time_ms, clock_ms) && clock_ms >= newest.timed_since_ms {
        let earlier = newest.repeated.filter(|earlier| earlier.until > revisions.compacted);
        let from_ms = earlier.map_or(clock_ms, |earlier| earlier.from_ms.min(clock_ms));
        newest.repeated = Some(Repeated { from_ms, to_ms: newest.time_ms, until: newest.first.min(current) });
    }
    tables.put_header(Table::Meta, NEWEST, &Some(Newest { clock_ms, ..newest }));
    Ok(())
}

/// Corrects the time that new revisions get, after a compaction. That time can be stuck far ahead of the
/// leader's clock, because recorded times never decrease. Once a compaction has discarded the times that were
/// recorded too far ahead, this resets it to the leader's last logged clock reading.
pub(crate) fn follow_compaction(tables: &mut TableWriter, revisions: Revisions) -> Result<(), StateError> {
    Newest::load(tables)?.map_or(Ok(()), |newest| advance(tables, revisions, newest.clock_ms))
}

/// Deletes up to `max_count` rows of revision times. Only rows whose revisions are all below `compacted` are
/// deleted. Returns whether more such rows are left.
pub(crate) fn purge(
    tables: &mut TableWriter,
    compacted: Revision,
    max_count: usize,
) -> Result<bool, StateError> {
    let end = span_key(compacted);
    let rows = tables.rows(Table::Meta, (Bound::Included(PREFIX), Bound::Excluded(&end[..])))?;
    let keys = rows
        .take(max_count + 1)
        .map(|row| row.map(|(key, _)| key.to_vec()))
        .collect::<Result<Vec<_>, _>>()?;
    keys.iter().take(max_count).for_each(|key| tables.remove(Table::Meta, key));
    Ok(keys.len() > max_count)
}

/// Why no revision can be found for a requested time. All times are milliseconds since 1970.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NoRevision {
    /// The requested time is before the oldest readable revision, or before times were first recorded.
    TooOld { earliest_ms: u64 },
    /// The requested time is in the future.
    Future { now_ms: u64 },
    /// The lookup is unreliable, because it depends on revision times that were recorded far ahead of the
    /// clock. The clock may have caught up since. Compacting at the revision `until` discards those times.
    TimesAhead { from: Revision, until: Revision },
}

/// Looks up when revisions were made, in one view of the state.
pub(crate) struct Times<'t> {
    tables: &'t Tables,
    pub(crate) revisions: Revisions,
    newest: Option<Newest>,
}

impl<'t> Times<'t> {
    pub(crate) fn of(tables: &'t Tables) -> Result<Self, StateError> {
        Ok(Self { tables, revisions: Head::load(tables)?.revisions, newest: Newest::load(tables)? })
    }

    /// Returns the recorded times of the revisions from `from` to `to`, inclusive. Each `TimeSpan` covers
    /// consecutive revisions with the same time. Only the first `max_count` spans are returned.
    pub(crate) fn spans(
        &self,
        from: Revision,
        to: Revision,
        max_count: usize,
    ) -> Result<Vec<TimeSpan>, StateError> {
        let mut spans = Vec::new();
        let Some(newest) = self.newest else { return Ok(spans) };
        let (mut from, to) =
            (from.max(self.revisions.compacted).max(newest.timed_from), to.min(self.revisions.current));
        let start = span_key(from);
        let mut rows = self.tables.rows(Table::Meta, (Bound::Included(&start[..]), Bound::Excluded(END)))?;
        while from <= to && spans.len() < max_count {
            let (first, last, time_ms): (u64, u64, u64) = match rows.next().transpose()? {
                Some((key, sealed)) => encoding::verify_and_decode(Table::Meta, &key, &sealed)?.0,
                None => (newest.first.0, to.0, newest.time_ms),
            };
            let last = last.min(to.0);
            spans.push(TimeSpan { first: first.max(from.0), last, time_ms });
            from = Revision(last).next();
        }
        Ok(spans)
    }

    /// When `revision` was made, or `None` if no time is recorded for it.
    pub(crate) fn time_ms(&self, revision: Revision) -> Result<Option<u64>, StateError> {
        Ok(self.spans(revision, revision, 1)?.first().map(|span| span.time_ms))
    }

    /// The last revision that was made before the second that starts at `at_ms`.
    pub(crate) fn revision_at(
        &self,
        at_ms: u64,
        now_ms: u64,
    ) -> Result<Result<Revision, NoRevision>, StateError> {
        let Some(newest) = self.newest else { return Ok(Err(NoRevision::TooOld { earliest_ms: now_ms })) };
        let Revisions { current, compacted } = self.revisions;
        let ahead = |from| NoRevision::TimesAhead { from, until: newest.first.min(current) };
        let oldest = compacted.max(Revision(newest.timed_from.0.saturating_sub(1)));
        let oldest_ms = self.time_ms(oldest)?.unwrap_or(newest.timed_since_ms);
        if is_far_ahead(oldest_ms, now_ms) {
            return Ok(Err(ahead(oldest)));
        }
        if at_ms <= oldest_ms {
            return Ok(Err(NoRevision::TooOld { earliest_ms: oldest_ms.saturating_add(SECOND_MS) }));
        }
        let (mut before, mut after) = (oldest, current.next());
        while before.next() < after {
            let middle = Revision(before.0.midpoint(after.0));
            match self.time_ms(middle)? < Some(at_ms) {
                true => before = middle,
                false => after = middle,
            }
        }
        if let Some(Repeated { from_ms, to_ms, until }) = newest.repeated
            && (from_ms..=to_ms).contains(&at_ms)
        {
            return Ok(Err(NoRevision::TimesAhead { from: after, until }));
        }
        let is_uncertain = self.time_ms(after)?.is_some_and(|time_ms| is_far_ahead(time_ms, now_ms));
        Ok(if is_uncertain { Err(ahead(after)) } else { Ok(before) })
    }
}
