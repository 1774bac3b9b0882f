//! Applies log entries with authors, and compares what the state records with a list of them.

use std::collections::BTreeMap;

use aspen_model::{AuthorKind, HistoryPurge, KeyRange, NodeId, Request, RestoreId, RestoreStep};
use openraft::EntryPayload;
use openraft::entry::RaftEntry;
use openraft::vote::RaftLeaderId;
use proptest::collection::vec;
use proptest::prelude::*;

use super::*;
use crate::apply::batch;
use crate::mvcc::head::Head;
use crate::mvcc::logged::LoggedRequest;
use crate::mvcc::tables::dump;
use crate::state::author_listing::page;
use crate::types::{Entry, LogId, TypeConfig};

fn client(number: u64) -> Author {
    Author::new(AuthorKind::Client, format!("client-{number:07}"))
}

fn entry(index: u64, request: Request, author: Option<&Author>) -> Entry {
    let logged = LoggedRequest::from(request).by(author.map(Author::to_bytes).unwrap_or_default().into());
    let proposal = encoding::encode_with(&logged.request, &logged.trailer).unwrap();
    let log_id = LogId::new(openraft::alias::LeaderIdOf::<TypeConfig>::new(1, NodeId(1)), index);
    Entry::new(log_id, EntryPayload::Normal(proposal))
}

fn revisions(tables: &Tables) -> Revisions {
    Head::load(tables).unwrap().revisions
}

fn rows(tables: &Tables) -> Vec<(Vec<u8>, Vec<u8>)> {
    let all = dump(tables).unwrap().into_iter();
    all.filter(|(table, key, _)| *table == Table::Meta && key.starts_with(NEWEST))
        .map(|(_, key, row)| (key, row))
        .collect()
}

fn listed(tables: &Tables) -> BTreeMap<u64, Author> {
    let (mut all, mut next) = (BTreeMap::new(), Some(0));
    while let Some(from) = next {
        let (found, _) = page(tables, Revision(from), Revision(u64::MAX)).unwrap();
        for span in &found.spans {
            for revision in span.first..=span.last {
                assert_eq!(all.insert(revision, span.author.clone()), None);
            }
        }
        next = found.next;
    }
    all
}

#[test]
fn the_row_is_stable() {
    let mut tables = TableWriter::default();
    let (a, expiry) = (Author::new(AuthorKind::Client, "a"), Author::from(AuthorKind::Expiry));
    let authors = (1..).zip([Some(&a), Some(&a), None, Some(&expiry), None]);
    batch::replay(&mut tables, authors.map(|(index, by)| entry(index, Request::put("k", "v"), by)).collect())
        .unwrap();
    let [(key, row)] = &rows(&tables)[..] else { panic!("there is one row") };
    assert_eq!((&key[..], &row[4..]), (&b"who"[..], &[2, 5, 6, 0, 2, 1, b'a', 2, 0, 3, 1, 6][..]));
}

#[test]
fn entries_without_authors_store_nothing() {
    let mut tables = TableWriter::default();
    let put = || Request::put("k", "v");
    let requests = [put(), put(), Request::compact(Revision(3)), Request::new(HistoryPurge {})];
    batch::replay(&mut tables, (1..).zip(requests).map(|(index, it)| entry(index, it, None)).collect())
        .unwrap();
    assert_eq!(rows(&tables), []);
}

#[test]
fn a_restore_forgets_the_earlier_authors_and_names_itself() {
    let mut tables = TableWriter::default();
    let restore = Author::from(AuthorKind::Restore);
    let raise = Request::new(RestoreStep::raise_revision(RestoreId(uuid::Uuid::from_u128(1))));
    let entries = vec![entry(1, Request::put("k", "v"), Some(&client(1))), entry(2, raise, Some(&restore))];
    batch::replay(&mut tables, entries).unwrap();
    assert_eq!(listed(&tables), [(revisions(&tables).current.0, restore)].into());
}

#[test]
fn distinct_names_take_little_more_than_their_bytes_and_leave_nothing_behind() {
    const COUNT: u64 = 30_000;
    let mut tables = TableWriter::default();
    let puts = (1..=COUNT).map(|index| entry(index, Request::put("k", "v"), Some(&client(index))));
    batch::replay(&mut tables, puts.collect()).unwrap();
    let stored_bytes: usize = rows(&tables).iter().map(|(key, row)| key.len() + row.len()).sum();
    assert!(stored_bytes as u64 <= COUNT * (client(1).name.len() as u64 + 5), "{stored_bytes}");
    assert_eq!(listed(&tables), (1..=COUNT).map(|index| (index + 1, client(index))).collect());

    let requests = [Request::put("k", "v"), Request::compact(Revision(COUNT + 2))];
    let entries = (COUNT + 1..).zip(requests).map(|(index, request)| entry(index, request, None));
    batch::replay(&mut tables, entries.collect()).unwrap();
    assert!(purge(&mut tables, Revision(COUNT + 2), 1_000).unwrap());
    assert!(!purge(&mut tables, Revision(COUNT + 2), 1_000).unwrap());
    assert_eq!(rows(&tables), []);
}

#[derive(Clone, Debug)]
enum Step {
    Put,
    DeleteNothing,
    /// Keeps this many revisions before the newest.
    Compact(u64),
    Purge,
}

fn steps() -> impl Strategy<Value = Vec<(Step, Option<u64>)>> {
    let step = prop_oneof![
        60 => Just(Step::Put),
        4 => Just(Step::DeleteNothing),
        1 => (0..80_u64).prop_map(Step::Compact),
        1 => Just(Step::Purge),
    ];
    vec((step, proptest::option::weighted(0.85, 0..3_u64)), 0..200)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn each_revision_has_the_author_of_its_entry_in_any_batches(steps in steps(), batch_count in 1..50_usize) {
        let mut tables = TableWriter::default();
        let (mut entries, mut expected) = (Vec::new(), BTreeMap::new());
        for (index, (step, author)) in (1..).zip(steps.into_iter().chain([(Step::Purge, None)])) {
            let (current, author) = (revisions(&tables).current.0, author.map(client));
            let request = match step {
                Step::Put => {
                    expected.extend(author.clone().map(|author| (current + 1, author)));
                    Request::put("k", "v")
                }
                Step::DeleteNothing => Request::delete(KeyRange::key("none")),
                Step::Compact(kept) => Request::compact(Revision(current.saturating_sub(kept))),
                Step::Purge => Request::new(HistoryPurge {}),
            };
            let entry = entry(index, request, author.as_ref());
            entries.push(entry.clone());
            batch::replay(&mut tables, vec![entry]).unwrap();
        }
        let compacted = revisions(&tables).compacted;
        prop_assert_eq!(listed(&tables), expected.split_off(&compacted.0));
        for (key, row) in rows(&tables) {
            check(&key, &row).unwrap();
            prop_assert!(Row::decode(&key, &row).unwrap().extent.first >= compacted.0);
        }
        let mut batched = TableWriter::default();
        for entries in entries.chunks(batch_count) {
            batch::replay(&mut batched, entries.to_vec()).unwrap();
        }
        prop_assert_eq!(dump(&batched).unwrap(), dump(&tables).unwrap());
    }
}
