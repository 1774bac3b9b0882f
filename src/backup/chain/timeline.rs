//! Computes which times the backup chains of one cluster can restore, and the holes (the periods that they
//! cannot restore). It uses only the names of the chains' files.
//!
//! # Invariants
//!
//! - A time can be restored only in two cases. Either it is covered by a file that records the times of its
//!   changes. Or it lies between two chains, and the second begins at the revision at which the first ends.
//! - If a file covers an unusually long period, the backup command may have paused, or the clock may have
//!   jumped. Such a file is used only if no other file's times contradict it.

use aspen_model::clock::whole_second_ms;
use aspen_store::copies::backup::{ChainId, Position};

use super::listing::Chain;
use super::mark::Kind;
use super::name::ChangeFile;
use crate::error::chain::Why;

/// The longest time that a change file can cover if the backup command ran without a pause. A running command
/// stores a file at least once a minute.
pub(super) const UNPAUSED_MAX_MS: u64 = 90_000;

/// How much the times that two backup commands record for one revision may differ before they count as a
/// contradiction.
pub(super) const DISAGREEMENT_MAX_MS: u64 = 10_000;

/// A period that one backup chain covers. It starts just after the position `from`, and includes the position
/// `to`.
#[derive(Clone, Copy)]
pub(super) struct Span<'c> {
    pub(super) chain: &'c Chain,
    pub(super) from: Position,
    pub(super) to: Position,
    pub(super) proof: Proof<'c>,
    /// A chain whose times contradict this span, if any. Such a chain has a later revision at an earlier
    /// time, or an earlier revision at a later time.
    pub(super) contradicted_by: Option<ChainId>,
}

#[derive(Clone, Copy)]
pub(super) enum Proof<'c> {
    File(&'c ChangeFile),
    /// The next chain begins at the revision at which this one ends, so no key has changed in between.
    Successor(&'c Chain),
}

impl Span<'_> {
    fn is_paused(&self) -> bool {
        let is_run = matches!(self.proof, Proof::File(file) if file.is_run);
        !is_run && self.to.time_ms > self.from.time_ms + UNPAUSED_MAX_MS
    }

    /// Returns why the complete state cannot be restored to the times in this span, or `None` if it can.
    pub(super) fn flaw(&self) -> Option<Why> {
        match self.proof {
            Proof::File(file) if file.mark.kind() != Kind::Timed => Some(Why::Untimed),
            _ if self.is_paused() && self.contradicted_by.is_some() => Some(Why::Contradicted),
            Proof::File(file) if file.mark.users().may_differ => Some(Why::Users),
            Proof::Successor(next) if self.from != self.to && !keeps_users(self.chain, next) => {
                Some(Why::Users)
            }
            _ => None,
        }
    }

    pub(super) fn has_keys(&self) -> bool {
        matches!(self.flaw(), None | Some(Why::Users))
    }
}

/// Whether the cluster had the same users at the end of `chain` and at the start of `next`. It compares the
/// digests of the users that change files have in their names. Returns true if `chain` was written by release
/// 0.1.3, whose file names have no such digest.
pub(super) fn keeps_users(chain: &Chain, next: &Chain) -> bool {
    let (last, first) = (chain.last_final(), next.changes.iter().find(|file| file.is_final()));
    let digests = [last, first].map(|file| file.and_then(|file| file.mark.users().digest));
    digests[0] == digests[1] || last.is_some_and(|file| file.mark.is_of_layout_1())
}

/// A period to which the backup chains cannot restore the cluster. It begins just after the time of `from`,
/// and includes the time of `to`. Times before the first chain or after the last one do not count as holes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Hole {
    /// The chain in which the hole begins, or after whose end it begins.
    pub chain: ChainId,
    pub from: Position,
    pub to: Position,
    pub why: Why,
}

/// The periods that the backup chains cover, ordered by start time. If a chain has a missing file, the change
/// files after that gap are left out.
pub(super) struct Timeline<'c>(Vec<Span<'c>>);

impl<'c> Timeline<'c> {
    pub(super) fn new(chains: impl Iterator<Item = &'c Chain>) -> Self {
        let chains = Vec::from_iter(chains.filter(|chain| chain.base.is_some()));
        assert!(chains.is_sorted_by_key(|chain| chain.id), "chains are listed in the order of their IDs");
        let mut spans = Vec::new();
        for &chain in &chains {
            let span = |from, to, proof| Span { chain, from, to, proof, contradicted_by: None };
            spans.push(span(chain.id.base, chain.id.base, Proof::Successor(chain)));
            let files = chain.linked().filter(|file| file.mark.kind() != Kind::Seal);
            spans.extend(files.map(|file| span(file.from, file.to, Proof::File(file))));
            // Add a span from this chain's end to the start of a chain that begins at the same revision. Do
            // so only if the end time is reliable: an untimed or provisional file may have an end time before
            // its last change.
            if chain.last().is_none_or(|last| matches!(last.mark.kind(), Kind::Timed | Kind::Seal)) {
                let end = chain.end();
                let next = chains.get(chains.partition_point(|it| it.id.base <= end));
                let next = next.filter(|it| it.id.base.revision == end.revision);
                spans.extend(next.map(|next| span(end, next.id.base, Proof::Successor(next))));
            }
        }
        find_contradictions(&mut spans);
        spans.sort_by_key(|span| (span.from.time_ms, span.to.time_ms));
        Self(spans)
    }

    /// Returns the spans (periods that a backup chain covers) that contain `time_ms`, including spans that
    /// cannot be restored.
    pub(super) fn at(&self, time_ms: u64) -> impl Iterator<Item = &Span<'c>> {
        self.0.iter().filter(move |span| span.from.time_ms < time_ms && time_ms <= span.to.time_ms)
    }

    /// Returns the times with which other files are compared, to find out whether they contradict an
    /// unusually long span.
    pub(super) fn pause_limits_ms(&self) -> impl Iterator<Item = u64> {
        let pauses = self.0.iter().filter(|span| span.is_paused());
        pauses
            .flat_map(|span| [span.from.time_ms + DISAGREEMENT_MAX_MS, span.to.time_ms - DISAGREEMENT_MAX_MS])
    }

    /// For a time that cannot be restored, returns the nearest positions before and after it whose keys can
    /// be restored.
    pub(super) fn around(&self, time_ms: u64) -> (Option<Position>, Option<Position>) {
        let usable = || self.0.iter().filter(|span| span.has_keys());
        let before = usable().map(|span| span.to).filter(|at| at.time_ms < time_ms);
        let after = usable().map(|span| span.from).find(|at| at.time_ms >= time_ms);
        (before.max_by_key(|at| at.time_ms), after)
    }

    /// Returns the gaps between the spans (periods that a backup chain covers) for which `is_usable` returns
    /// true. A gap is reported only if a full-second time, such as 12:00:01.000, falls within it.
    fn gaps(&self, is_usable: impl Fn(&Span<'_>) -> bool) -> Vec<Hole> {
        let Some(last) = self.0.iter().max_by_key(|span| span.to.time_ms) else { return Vec::new() };
        let end = Span { from: last.to, ..*last };
        let mut reached = &self.0[0];
        let mut holes = Vec::new();
        for span in self.0.iter().filter(|span| is_usable(span)).chain([&end]) {
            let second_ms = whole_second_ms(span.from.time_ms);
            if second_ms > reached.to.time_ms {
                holes.push(Hole {
                    chain: reached.chain.id,
                    from: reached.to,
                    to: span.from,
                    why: self.why(second_ms),
                });
            }
            if span.to.time_ms >= reached.to.time_ms {
                reached = span;
            }
        }
        holes
    }

    pub(super) fn why(&self, time_ms: u64) -> Why {
        self.at(time_ms).filter_map(Span::flaw).max().unwrap_or(Why::Unwritten)
    }
}

fn find_contradictions(spans: &mut [Span<'_>]) {
    let timed = spans.iter().filter(|span| span.has_keys());
    let mut points: Vec<_> = timed.map(|span| (span.to, span.chain.id)).collect();
    points.sort_unstable();
    // `points` is ordered by revision. Compute `latest[i]` as the latest time in `points[..=i]`, and
    // `earliest[i]` as the earliest time in `points[i..]`.
    let mut latest: Vec<_> = points.iter().map(|(at, chain)| (at.time_ms, *chain)).collect();
    let mut earliest = latest.clone();
    for index in 1..points.len() {
        let mirrored = points.len() - 1 - index;
        latest[index] = latest[index].max(latest[index - 1]);
        earliest[mirrored] = earliest[mirrored].min(earliest[mirrored + 1]);
    }
    for span in spans {
        let lower = latest[..points.partition_point(|(at, _)| at.revision < span.from.revision)].last();
        let higher = earliest.get(points.partition_point(|(at, _)| at.revision <= span.to.revision));
        let lower = lower.filter(|(ms, _)| *ms > span.from.time_ms + DISAGREEMENT_MAX_MS);
        let higher = higher.filter(|(ms, _)| ms + DISAGREEMENT_MAX_MS < span.to.time_ms);
        span.contradicted_by = lower.or(higher).map(|(_, chain)| *chain);
    }
}

/// Returns the periods that the chains cannot restore, the earliest first. The chains of each cluster are
/// considered separately.
pub fn holes(chains: &[Chain]) -> Vec<Hole> {
    let mut all = Vec::new();
    for cluster_id in std::collections::BTreeSet::from_iter(chains.iter().map(|chain| chain.id.cluster_id)) {
        let timeline = Timeline::new(chains.iter().filter(|chain| chain.id.cluster_id == cluster_id));
        let of_keys = timeline.gaps(|span| span.has_keys());
        let wider =
            timeline.gaps(|span| span.flaw().is_none()).into_iter().filter(|hole| !of_keys.contains(hole));
        all.extend(wider.map(|hole| Hole { why: Why::Users, ..hole }));
        all.extend(of_keys);
    }
    all.sort_by_key(|hole| hole.from.time_ms);
    all
}
