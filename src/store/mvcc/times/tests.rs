use proptest::collection::vec;
use proptest::prelude::*;

use super::*;

const YEAR_S: u64 = 365 * 86_400;

#[derive(Default)]
struct State {
    tables: TableWriter,
    head: Head,
}

impl State {
    /// Applies the leader's time, and then some writes.
    fn write(&mut self, second: u64, count: u64) {
        advance(&mut self.tables, self.head.revisions, second * SECOND_MS).unwrap();
        self.head.revisions.current.0 += count;
        self.head.store(&mut self.tables);
    }

    fn compact(&mut self, revision: u64) {
        self.head.revisions.compacted = Revision(revision);
        self.head.store(&mut self.tables);
        follow_compaction(&mut self.tables, self.head.revisions).unwrap();
        while purge(&mut self.tables, Revision(revision), 2).unwrap() {}
    }

    fn spans(&self) -> Vec<(u64, u64, u64)> {
        let spans =
            Times::of(&self.tables).unwrap().spans(Revision(0), Revision(u64::MAX), usize::MAX).unwrap();
        spans.iter().map(|span| (span.first, span.last, span.time_ms / SECOND_MS)).collect()
    }

    fn at(&self, second: u64) -> Result<u64, NoRevision> {
        let found = Times::of(&self.tables).unwrap().revision_at(second * SECOND_MS, 1_000 * SECOND_MS);
        found.unwrap().map(|revision| revision.0)
    }

    fn rows(&self) -> usize {
        self.tables.rows(Table::Meta, (Bound::Included(PREFIX), Bound::Excluded(END))).unwrap().count()
    }
}

#[test]
fn revisions_from_before_the_upgrade_have_no_time_but_the_last_one_can_be_found() {
    let mut state = State::default();
    state.head.revisions.current = Revision(40);
    state.write(5, 0);
    state.write(900, 1);
    assert_eq!(state.spans(), [(41, 41, 900)]);
    let too_old = Err(NoRevision::TooOld { earliest_ms: 6_000 });
    assert_eq!([5, 6, 900, 901].map(|second| state.at(second)), [too_old, Ok(40), Ok(40), Ok(41)]);
}

#[test]
fn wrong_clock_without_a_write_leaves_no_trace() {
    let mut state = State::default();
    for (second, count) in [(YEAR_S, 0), (5, 1), (YEAR_S, 0), (7, 1)] {
        state.write(second, count);
    }
    assert_eq!((state.spans(), state.at(6)), (vec![(2, 2, 5), (3, 3, 7)], Ok(2)));
}

#[test]
fn times_of_a_wrong_clock_hold_until_they_are_compacted() {
    let mut state = State::default();
    for second in [5, 7, YEAR_S, YEAR_S + 1, 9] {
        state.write(second, 1);
    }
    assert_eq!(state.spans()[3], (5, 6, YEAR_S + 1));
    let ahead = Err(NoRevision::TimesAhead { from: Revision(4), until: Revision(5) });
    assert_eq!((state.at(6), state.at(10)), (Ok(2), ahead));
    state.compact(5);
    state.write(11, 1);
    assert_eq!((state.spans(), state.at(10)), (vec![(7, 7, 11)], Ok(6)));
}

#[test]
fn period_that_the_clock_went_back_over_stays_refused_after_it_has_caught_up() {
    let mut state = State::default();
    for second in [5, 500, 501, 10, 300, 600] {
        state.write(second, 1);
    }
    let ahead = Err(NoRevision::TimesAhead { from: Revision(3), until: Revision(4) });
    assert_eq!([6, 400, 502].map(|second| state.at(second)), [Ok(2), ahead, Ok(6)]);
}

proptest! {
    #[test]
    fn times_are_ordered_searchable_and_trimmed_whatever_the_clock_does(
        steps in vec((1..200_u64, 0..3_u64, 0..12_u64), 1..40),
    ) {
        let mut state = State::default();
        let (mut latest, mut has_gone_back) = (0, false);
        for (second, count, kept) in steps {
            latest = second.max(latest);
            has_gone_back |= is_far_ahead(latest * SECOND_MS, second * SECOND_MS);
            state.write(second, count);
            let Revisions { current, compacted } = state.head.revisions;
            state.compact(compacted.0.max(current.0.saturating_sub(kept)));
            let spans = state.spans();
            prop_assert!(spans.is_sorted_by(|a, b| a.1 + 1 == b.0 && a.2 <= b.2), "{spans:?}");
            prop_assert!(state.rows() <= spans.len() + 1);
            for at in [second, second + 1, 100] {
                if let Some(last) = spans.iter().rfind(|span| span.2 < at) {
                    let is_repeated = has_gone_back && matches!(state.at(at), Err(NoRevision::TimesAhead { .. }));
                    prop_assert!(is_repeated || state.at(at) == Ok(last.1));
                }
            }
        }
    }
}
