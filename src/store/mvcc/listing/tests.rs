use std::collections::BTreeSet;

use aspen_model::{KeyRange, Request, SortOrder};
use proptest::collection::vec;
use proptest::prelude::*;

use super::*;
use crate::apply::tests::apply;
use crate::mvcc::head::Head;
use crate::mvcc::tables::TableWriter;

fn name(number: usize) -> String {
    format!("k{number:04}")
}

fn span(from: usize, to: usize) -> KeyRange {
    KeyRange::span(name(from), Some(name(to).into()))
}

fn filled(keys: usize) -> TableWriter {
    let mut tables = TableWriter::default();
    for number in 0..keys {
        apply(&mut tables, &Request::put(name(number), "v")).unwrap();
    }
    tables
}

/// Runs a listing in steps of so many rows. Returns its keys, the listing, and the rows that it took.
fn list(
    tables: &Tables,
    censuses: &Censuses,
    request: RangeRequest,
    rows: usize,
) -> (Vec<KeyValue>, Listing, usize) {
    let source = Source::new(tables, Head::load(tables).unwrap().revisions, Some(censuses));
    let before = source.point_of(&request).unwrap();
    let (mut listing, mut kvs, mut taken) = (Listing::new(request, before), Vec::new(), 0);
    while !listing.is_done() {
        if listing.needs_sort_memory() {
            listing.grant_sort_memory();
        }
        let mut allowance = Allowance { bytes: 300, rows };
        listing.step(&source, &mut allowance, &mut kvs).unwrap();
        taken += rows - allowance.rows;
    }
    (kvs, listing, taken)
}

#[test]
fn page_costs_about_the_same_wherever_it_begins_and_at_later_revisions() {
    let (mut tables, censuses) = (filled(2_000), Censuses::default());
    let page = |tables: &Tables, from, revision| {
        let request = RangeRequest { limit: 3, revision, ..span(from, 9_999).into() };
        let (kvs, listing, rows) = list(tables, &censuses, request, 1_000);
        assert_eq!((&kvs[0].key[..], listing.more()), (name(from).as_bytes(), true));
        (listing.count(), rows)
    };
    let (count, rows) = page(&tables, 0, 0);
    assert!(count == 2_000 && rows >= 2_000, "the first count scans the range");
    apply(&mut tables, &Request::delete(span(1_500, 1_510))).unwrap();
    apply(&mut tables, &Request::put("k1700a", "")).unwrap();
    for (from, revision, expected) in
        [(1, 2_001, 1_999), (1_002, 2_001, 998), (7, 0, 1_984), (1_990, 2_001, 10), (9, 1_900, 1_890)]
    {
        let (count, rows) = page(&tables, from, revision);
        assert_eq!(count, expected);
        assert!(rows < 40, "{rows} rows for a page from {from} at revision {revision}");
    }
}

#[test]
fn key_with_a_long_history_is_read_in_short_steps() {
    let mut tables = filled(3);
    for _ in 0..500 {
        apply(&mut tables, &Request::put(name(1), "new")).unwrap();
    }
    let (kvs, _, rows) =
        list(&tables, &Censuses::default(), RangeRequest::from(KeyRange::all()).at(Revision(4)), 5);
    assert!(kvs.len() == 3 && kvs.iter().all(|kv| kv.value == "v"), "{kvs:?}");
    assert!((500..700).contains(&rows), "no step begins the history again: {rows} rows");
}

#[test]
fn sorted_list_that_no_pass_holds_is_complete() {
    let request = RangeRequest { sort_order: SortOrder::Descend.into(), ..KeyRange::all().into() };
    let (kvs, listing, _) = list(&filled(50), &Censuses::default(), request, 7);
    assert!(
        kvs.iter().map(|kv| &kv.key[..]).eq((0..50)
            .rev()
            .map(name)
            .collect::<Vec<_>>()
            .iter()
            .map(String::as_bytes))
    );
    assert_eq!((listing.count(), listing.more()), (50, false));
}

/// Measures a range in small steps. Returns its length, and the number of steps.
fn measure(tables: &Tables, request: RangeRequest) -> (usize, usize) {
    let source = Source::new(tables, Head::load(tables).unwrap().revisions, None);
    let before = source.point_of(&request).unwrap();
    let (mut listing, mut kvs, mut steps) = (Listing::new(request, before), Vec::new(), 0);
    listing.begin_measuring();
    listing.grant_sort_memory();
    while !listing.is_done() {
        listing.step(&source, &mut Allowance { bytes: 10_000, rows: 1_000 }, &mut kvs).unwrap();
        steps += 1;
    }
    assert_eq!(kvs, []);
    (listing.measured_bytes(), steps)
}

#[test]
fn large_values_are_measured_without_being_read() {
    let steps = |follows_version_2| {
        let mut tables = TableWriter::default();
        for number in 0..20 {
            let put = Request { follows_version_2, ..Request::put(name(number), vec![7; 20_000]) };
            apply(&mut tables, &put).unwrap();
        }
        measure(&tables, KeyRange::all().into()).1
    };
    assert_eq!((steps(false), steps(true)), (20, 1));
}

proptest! {
    #[test]
    fn measured_length_is_that_of_the_encoded_keys(
        puts in vec((0..8_usize, 0..200_usize, any::<bool>()), 1..20),
        at in any::<prop::sample::Index>(),
        (limit, keys_only, is_descending) in (0..9_i64, any::<bool>(), any::<bool>()),
    ) {
        let mut tables = TableWriter::default();
        for &(key, bytes, follows_version_2) in &puts {
            apply(&mut tables, &Request { follows_version_2, ..Request::put(name(key), vec![7; bytes]) }).unwrap();
        }
        let revision = i64::try_from(at.index(puts.len()) + 2).unwrap();
        let sort_order = if is_descending { SortOrder::Descend.into() } else { 0 };
        let request = RangeRequest { revision, limit, keys_only, sort_order, ..KeyRange::all().into() };
        let (_, page) = super::read(&tables, &request).unwrap().unwrap();
        prop_assert_eq!(measure(&tables, request).0, prost::encoding::message::encoded_len_repeated(2, &page.kvs));
    }
}

#[derive(Clone, Debug)]
enum Step {
    Put(usize),
    Delete(usize, usize),
    Compact(prop::sample::Index),
    Count(usize, usize, prop::sample::Index, usize),
}

fn any_step() -> impl Strategy<Value = Step> {
    let (key, revision) = (|| 0..120_usize, any::<prop::sample::Index>);
    prop_oneof![
        8 => key().prop_map(Step::Put),
        3 => (key(), 1..9_usize).prop_map(|(from, keys)| Step::Delete(from, from + keys)),
        1 => revision().prop_map(Step::Compact),
        8 => (key(), 0..200_usize, revision(), 1..50_usize).prop_map(|(from, to, at, rows)| Step::Count(from, to, at, rows)),
    ]
}

proptest! {
    #[test]
    fn count_is_exact_at_every_revision_whatever_was_counted_before(steps in vec(any_step(), 1..60)) {
        let (mut tables, censuses) = (filled(80), Censuses::default());
        let mut history: Vec<(i64, BTreeSet<usize>)> = vec![(81, (0..80).collect())];
        for step in steps {
            let mut keys = history.last().unwrap().1.clone();
            let request = match step {
                Step::Put(key) => {
                    keys.insert(key);
                    Request::put(name(key), "")
                }
                Step::Delete(from, to) => {
                    keys.retain(|key| !(from..to).contains(key));
                    Request::delete(span(from, to))
                }
                Step::Compact(at) => {
                    history.drain(..at.index(history.len()));
                    apply(&mut tables, &Request::compact(history[0].0.into())).ok();
                    Request::new(aspen_model::HistoryPurge {})
                }
                Step::Count(from, to, at, rows) => {
                    let (revision, keys) = at.get(&history);
                    let request = RangeRequest { count_only: true, revision: *revision, ..span(from, to).into() };
                    let expected = keys.iter().filter(|key| (from..to).contains(key)).count();
                    prop_assert_eq!(list(&tables, &censuses, request, rows).1.count(), i64::try_from(expected).unwrap());
                    continue;
                }
            };
            history.push((apply(&mut tables, &request).unwrap().revision, keys));
        }
    }
}
