//! An index that finds, among thousands of watches, those that cover a changed key.
//!
//! Watches of one key are found by looking up the changed key. Watches of prefixes and of other ranges are in
//! an interval tree. So a change never visits the watches that it does not concern, however many there are.

use std::collections::{BTreeSet, HashMap};
use std::ops::Bound;

use aspen_model::KeyRange;
use bytes::Bytes;
use rb_interval_map::{Interval, IntervalMap};

/// Maps key ranges to their watches, each identified by a number `N`. The numbers are kept in sets, so that
/// removing one watch does not scan the many others that may have the same range.
#[derive(Default)]
pub(super) struct Index<N> {
    keys: HashMap<Bytes, BTreeSet<N>>,
    ranges: IntervalMap<Edge, BTreeSet<N>>,
}

/// Where an interval of keys begins or ends.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Edge {
    At(Bytes, Side),
    AfterAllKeys,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Side {
    Before,
    After,
}

impl<N: Copy + Ord> Index<N> {
    pub(super) fn add(&mut self, range: &KeyRange, number: N) {
        if range.is_key() {
            self.keys.entry(range.key.clone()).or_default().insert(number);
        } else if let Some(interval) = interval_of(range) {
            self.ranges.entry(interval).or_insert(BTreeSet::new()).insert(number);
        }
    }

    pub(super) fn remove(&mut self, range: &KeyRange, number: N) {
        let was_last = |numbers: &mut BTreeSet<N>| numbers.remove(&number) && numbers.is_empty();
        if range.is_key() {
            if self.keys.get_mut(&range.key).is_some_and(was_last) {
                self.keys.remove(&range.key);
            }
        } else if let Some(interval) = interval_of(range)
            && self.ranges.get_mut(&interval).is_some_and(was_last)
        {
            self.ranges.remove(&interval);
        }
    }

    /// Returns the numbers of the watches whose ranges contain `key`.
    pub(super) fn of(&self, key: &[u8]) -> impl Iterator<Item = N> {
        let ranges = (!self.ranges.is_empty()).then(|| {
            let key = Bytes::copy_from_slice(key);
            let point = Interval::new(Edge::At(key.clone(), Side::Before), Edge::At(key, Side::After));
            self.ranges.find_all_overlap(&point)
        });
        let of_ranges = ranges.into_iter().flatten().map(|(_, numbers)| numbers);
        self.keys.get(key).into_iter().chain(of_ranges).flatten().copied()
    }
}

/// The interval of a range that is not a single key. It is `None` if no key can lie in the range.
fn interval_of(range: &KeyRange) -> Option<Interval<Edge>> {
    let end = match range.bounds() {
        (_, Bound::Unbounded) => Edge::AfterAllKeys,
        _ => Edge::At(range.range_end.clone(), Side::Before),
    };
    (!range.is_empty()).then(|| Interval::new(Edge::At(range.key.clone(), Side::Before), end))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn key() -> impl Strategy<Value = Bytes> {
        prop::collection::vec(prop::sample::select(vec![0_u8, 1, 7, 0xff]), 1..4).prop_map(Bytes::from)
    }

    fn range() -> impl Strategy<Value = KeyRange> {
        prop_oneof![
            key().prop_map(KeyRange::key),
            key().prop_map(KeyRange::prefix),
            (key(), prop::option::of(key())).prop_map(|(from, to)| KeyRange::owned_span(from, to)),
            Just(KeyRange::all()),
        ]
    }

    proptest! {
        #[test]
        fn it_finds_the_ranges_that_have_the_key_and_were_not_removed(
            ranges in prop::collection::vec((range(), any::<bool>()), 0..100),
            key in key(),
        ) {
            let mut index = Index::default();
            let numbered: Vec<_> = (0_u64..).zip(&ranges).collect();
            numbered.iter().for_each(|(number, (range, _))| index.add(range, *number));
            for (number, (range, _)) in numbered.iter().filter(|(_, (_, stays))| !stays) {
                index.remove(range, *number);
            }
            let mut found: Vec<u64> = index.of(&key).collect();
            found.sort_unstable();
            let has = |(_, (range, stays)): &&(u64, &(KeyRange, bool))| *stays && range.contains(&key);
            let expected: Vec<u64> = numbered.iter().filter(has).map(|(number, _)| *number).collect();
            prop_assert_eq!(found, expected);
        }
    }
}
