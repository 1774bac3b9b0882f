use std::collections::BTreeSet;

use aspen_model::request::Op;
use aspen_model::{KeyRange, Request, SortOrder};
use proptest::collection::vec;
use proptest::prelude::*;
use prost::Message;

use super::*;
use crate::apply::compression::encode_compressed;
use crate::apply::tests::{apply, apply_logged};
use crate::mvcc::encoding::decode_request;
use crate::mvcc::head::Head;
use crate::mvcc::logged::LoggedRequest;
use crate::mvcc::tables::TableWriter;

fn name(number: usize) -> String {
    format!("k{number:04}")
}

fn span(from: usize, to: usize) -> KeyRange {
    KeyRange::span(name(from), name(to))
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
            listing.grant_sort_memory(usize::MAX);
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
fn cached_counts_of_a_queue_do_not_grow_with_the_keys_that_have_passed() {
    const LENGTH: usize = 100;
    const STEP: usize = 10;
    let (mut tables, censuses) = (filled(LENGTH), Censuses::default());
    for first in (0..2_000).step_by(STEP) {
        for number in first + LENGTH..first + LENGTH + STEP {
            apply(&mut tables, &Request::put(name(number), "v")).unwrap();
        }
        let revision = apply(&mut tables, &Request::delete(span(first, first + STEP))).unwrap().revision;
        apply(&mut tables, &Request::compact((revision - 30).into())).unwrap();
        for _ in 0..STEP {
            apply(&mut tables, &Request::new(aspen_model::HistoryPurge {})).unwrap();
        }
        let request = RangeRequest { count_only: true, ..span(0, 9_999).into() };
        let (_, listing, rows) = list(&tables, &censuses, request, 1_000);
        assert_eq!(listing.count(), i64::try_from(LENGTH).unwrap());
        assert!(first == 0 || rows < LENGTH, "the cache is not used: {rows} rows after {first} keys");
        assert!(censuses.span_count() < LENGTH, "{} spans after {first} keys", censuses.span_count());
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

fn descending(range: KeyRange) -> RangeRequest {
    RangeRequest { sort_order: SortOrder::Descend.into(), ..range.into() }
}

#[test]
fn descending_list_reads_each_key_once_and_the_last_key_needs_no_scan() {
    let (tables, censuses) = (filled(2_000), Censuses::default());
    let (kvs, _, rows) = list(&tables, &censuses, descending(KeyRange::all()), 1_000);
    let (_, _, rows_upwards) = list(&tables, &censuses, KeyRange::all().into(), 1_000);
    assert_eq!((kvs.len(), rows), (2_000, rows_upwards));
    let last = || list(&tables, &censuses, RangeRequest { limit: 1, ..descending(KeyRange::all()) }, 1_000);
    last();
    let (kvs, listing, rows) = last();
    assert_eq!((&kvs[0].key[..], listing.count(), listing.more()), (name(1_999).as_bytes(), 2_000, true));
    assert!(rows < 40, "{rows} rows");
}

#[test]
fn sorted_list_that_no_pass_holds_is_complete() {
    let request = RangeRequest { sort_target: SortTarget::Mod.into(), ..descending(KeyRange::all()) };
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

#[test]
fn sorted_list_without_a_limit_is_measured_in_one_scan() {
    let tables = filled(50);
    let sorted = RangeRequest { sort_target: SortTarget::Mod.into(), ..descending(KeyRange::all()) };
    let (by_key, _) = measure(&tables, KeyRange::all().into());
    let (listing, steps) = measure(&tables, sorted);
    assert_eq!((listing.measured_bytes(), listing.count()), (by_key.measured_bytes(), 50));
    assert_eq!((steps, listing.needs_sort_memory()), (1, false));
}

/// Measures a range in small steps. Returns the listing, and the number of steps.
fn measure(tables: &Tables, request: RangeRequest) -> (Listing, usize) {
    let source = Source::new(tables, Head::load(tables).unwrap().revisions, None);
    let before = source.point_of(&request).unwrap();
    let (mut listing, mut kvs, mut steps) = (Listing::new(request, before), Vec::new(), 0);
    listing.begin_measuring();
    listing.grant_sort_memory(usize::MAX);
    while !listing.is_done() {
        listing.step(&source, &mut Allowance { bytes: 10_000, rows: 1_000 }, &mut kvs).unwrap();
        steps += 1;
    }
    assert_eq!(kvs, []);
    (listing, steps)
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

/// Encodes a range in steps of `max_bytes`, and checks that no chunk takes more memory.
fn encode(tables: &Tables, request: RangeRequest, max_bytes: usize) -> Vec<u8> {
    let source = Source::new(tables, Head::load(tables).unwrap().revisions, None);
    let before = source.point_of(&request).unwrap();
    let (mut listing, mut all) = (Listing::new(request, before), Vec::new());
    listing.grant_sort_memory(usize::MAX);
    while !listing.is_done() {
        let bytes = listing.needs_bytes().unwrap_or(0).max(max_bytes);
        let chunk = listing.step_encoded(&source, &mut Allowance { bytes, rows: 1_000 }, 2).unwrap();
        assert!(chunk.capacity() <= bytes.min(2 * chunk.len()));
        all.extend(chunk);
    }
    all
}

/// A put of zeros, compressed as the log has it.
fn compressed_put(number: usize, bytes: usize) -> LoggedRequest {
    let put =
        Request { follows_version_2: number.is_multiple_of(2), ..Request::put(name(number), vec![0; bytes]) };
    let proposal = encode_compressed(&put).unwrap();
    assert!(proposal.0.len() < bytes / 150);
    decode_request(&proposal).unwrap()
}

#[test]
fn compressed_values_count_with_their_original_length() {
    const BYTES: usize = 500_000;
    let mut tables = TableWriter::default();
    for number in 0..5 {
        apply_logged(&mut tables, &compressed_put(number, BYTES)).unwrap();
    }
    let source = Source::new(&tables, Head::load(&tables).unwrap().revisions, None);
    let (mut listing, mut kvs) = (Listing::new(KeyRange::all().into(), source.next), Vec::new());
    for (bytes, keys) in [(BYTES, 0), (3 * BYTES, 2), (4 * BYTES, 5)] {
        listing.step(&source, &mut Allowance { bytes, rows: 1_000 }, &mut kvs).unwrap();
        assert_eq!(kvs.len(), keys);
    }
    assert!(kvs.iter().all(|kv| kv.value == vec![0; BYTES]));
    let expected = RangeResponse { kvs, ..RangeResponse::default() }.encode_to_vec();
    assert!(encode(&tables, KeyRange::all().into(), 3 * BYTES) == expected);
    let (measured, _) = measure(&tables, KeyRange::all().into());
    assert!(measured.measured_bytes() == expected.len() && measured.measured_memory_bytes() > 5 * BYTES);
}

#[test]
fn value_is_expanded_only_when_it_is_returned() {
    let (mut tables, mut logged) = (TableWriter::default(), compressed_put(1, 100_000));
    let Some(Op::Put(put)) = &mut logged.request.op else { panic!("it is a put") };
    // Every attempt to expand this value fails.
    put.value.truncate(put.value.len() - 3);
    apply_logged(&mut tables, &logged).unwrap();

    let all = RangeRequest::from(KeyRange::all());
    assert!(measure(&tables, all.clone()).0.measured_bytes() > 100_000);
    let source = Source::new(&tables, Head::load(&tables).unwrap().revisions, None);
    let succeeds = |request: RangeRequest, bytes| {
        let (mut listing, allowance) = (Listing::new(request, source.next), || Allowance { bytes, rows: 9 });
        let encoded = listing.clone().step_encoded(&source, &mut allowance(), 2);
        [encoded.is_ok(), listing.step(&source, &mut allowance(), &mut Vec::new()).is_ok()]
    };
    assert_eq!(succeeds(RangeRequest { keys_only: true, ..all.clone() }, 200_000), [true; 2]);
    assert_eq!(succeeds(RangeRequest { count_only: true, ..all.clone() }, 200_000), [true; 2]);
    assert_eq!(succeeds(all.clone(), 50_000), [true; 2], "it does not fit");
    assert_eq!(succeeds(all, 200_000), [false; 2]);
}

proptest! {
    #[test]
    fn key_with_any_numbers_is_encoded_as_by_prost(key: Vec<u8>, numbers: [u64; 4], shift in 0..64) {
        let [created, changed, version, lease] = numbers.map(|number| number >> shift);
        let changed = ChangeId::after(Revision(changed / 4));
        let live = KeyMeta { create_revision: Revision(created / 4), changed, version, lease };
        let kvs = vec![read::key_value(&key, live, Bytes::new())];
        let expected = RangeResponse { kvs, ..RangeResponse::default() }.encode_to_vec();
        let mut keys = EncodedKeys::new(2, 0);
        keys.push(&key, &live, None).unwrap();
        prop_assert_eq!(encoded::field_bytes(&key, &live, 0), expected.len());
        prop_assert_eq!(keys.finish(), expected);
    }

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
        let (measured, _) = measure(&tables, request.clone());
        prop_assert_eq!(measured.measured_memory_bytes(), page.kvs.iter().map(read::cost).sum::<usize>());
        let expected = RangeResponse { kvs: page.kvs, ..RangeResponse::default() }.encode_to_vec();
        prop_assert_eq!(measured.measured_bytes(), expected.len());
        prop_assert_eq!(encode(&tables, request, 250), expected);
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

proptest! {
    #[test]
    fn descending_list_is_the_ascending_one_reversed_at_any_revision(
        writes in vec((0..200_usize, prop::option::weighted(0.3, 1..9_usize)), 0..60),
        (from, to, at) in (0..200_usize, 0..250_usize, any::<prop::sample::Index>()),
        (limit, rows) in (0..9_usize, 2..90_usize),
    ) {
        let (mut tables, censuses) = (filled(150), Censuses::default());
        let mut newest = 151;
        for (key, deleted) in writes {
            let write = deleted.map_or(Request::put(name(key), "new"), |count| Request::delete(span(key, key + count)));
            newest = apply(&mut tables, &write).unwrap().revision;
        }
        let at = Revision(151 + at.index(usize::try_from(newest - 150).unwrap()) as u64);
        let (mut expected, ..) = list(&tables, &censuses, RangeRequest::from(span(from, to)).at(at), 1_000);
        let count = expected.len();
        expected.reverse();
        expected.truncate(if limit == 0 { count } else { limit });
        let request = RangeRequest { limit: i64::try_from(limit).unwrap(), ..descending(span(from, to)) }.at(at);
        let (kvs, listing, _) = list(&tables, &censuses, request, rows);
        prop_assert_eq!((listing.count(), listing.more()), (i64::try_from(count).unwrap(), kvs.len() < count));
        prop_assert_eq!(kvs, expected);
    }
}
