//! Restores that continue another store's revisions, and the changes that are mirrored after them.

use aspen_model::{BackupCatalog, Event, EventType, HistoryPurge, KeyValue};

use super::catalogs::{catalog_step, report_of, restore};
use super::*;
use crate::mvcc::check::check_row;

fn keeping() -> BackupCatalog {
    BackupCatalog { keeps_revisions: true, ..BackupCatalog::default() }
}

/// At revision 7. The keys were created in another order than they sort.
fn source() -> TableWriter {
    store(&[("c", "1"), ("a", "2"), ("b", "3")])
}

fn kvs(tables: &Tables) -> Vec<KeyValue> {
    let head = Head::load(tables).unwrap();
    for table in Table::ALL {
        for row in tables.all_rows(table).unwrap() {
            let (key, value) = row.unwrap();
            check_row(tables, &head, table, &key, &value).unwrap();
        }
    }
    crate::mvcc::listing::read(tables, &KeyRange::all().into()).unwrap().unwrap().1.kvs
}

fn delete(tables: &mut TableWriter, name: &str) {
    apply(tables, &Request::delete(KeyRange::key(key(name)))).unwrap();
}

/// Puts a key in the source, and returns the event.
fn put_in(source: &mut TableWriter, name: &str) -> Event {
    apply(source, &put(name, "new")).unwrap();
    Event { kv: kvs(source).into_iter().find(|kv| kv.key == name), ..Event::default() }
}

fn delete_in(source: &mut TableWriter, name: &str) -> Event {
    delete(source, name);
    let kv =
        KeyValue { key: key(name), mod_revision: revisions(source).0.cast_signed(), ..KeyValue::default() };
    Event { r#type: EventType::Delete.into(), kv: Some(kv), prev_kv: None }
}

fn mirror(tables: &mut TableWriter, number: u64, events: &[Event]) -> RestoreReport {
    report_of(step(tables, &RestoreStep::mirror(id(1), number, events.to_vec())).unwrap())
}

fn imported(source: &TableWriter) -> TableWriter {
    let mut tables = TableWriter::default();
    assert!(restore(&mut tables, source, &keeping(), id(1)).revisions_kept);
    tables
}

/// What decides the order of locks.
fn creations(tables: &Tables) -> Vec<(Bytes, i64, i64)> {
    kvs(tables).into_iter().map(|kv| (kv.key, kv.create_revision, kv.version)).collect()
}

#[test]
fn a_new_store_becomes_what_the_source_is_also_after_changes_and_a_purge() {
    let mut source = source();
    let mut tables = imported(&source);
    assert_eq!((kvs(&tables), revisions(&tables)), (kvs(&source), (7, 7)));
    let events = [put_in(&mut source, "a"), delete_in(&mut source, "c"), put_in(&mut source, "c")];
    for _ in 0..2 {
        assert!(mirror(&mut tables, 0, &events).revisions_kept);
        assert_eq!((kvs(&tables), revisions(&tables)), (kvs(&source), (10, 7)));
    }
    apply(&mut tables, &Request::compact(Revision(10))).unwrap();
    apply(&mut tables, &Request::new(HistoryPurge {})).unwrap();
    assert_eq!(kvs(&tables), kvs(&source));
    assert_eq!(tables.all_rows(Table::Changes).unwrap().count(), 3);
    assert_eq!(revisions(&imported(&store(&[]))), (1, 1));
}

#[test]
fn a_store_that_had_writes_continues_the_revisions_only_if_its_clients_cannot_be_misled() {
    // The keys that were written and deleted, whether the history was compacted, and the keys that get a new
    // revision.
    let cases: [(&[&str], bool, bool, &[&str]); 4] = [
        (&["other"], false, true, &[]),
        (&["x", "y", "z"], false, false, &[]),
        (&["c"], false, false, &["c"]),
        (&["x", "y"], true, false, &["a", "c"]),
    ];
    for (written, compacts, continues, renumbered) in cases {
        let (mut tables, source) = (TableWriter::default(), source());
        for name in written {
            apply(&mut tables, &put(name, "own")).unwrap();
            delete(&mut tables, name);
        }
        if compacts {
            apply(&mut tables, &Request::compact(Revision(5))).unwrap();
        }
        assert_eq!(restore(&mut tables, &source, &keeping(), id(1)).revisions_kept, continues, "{written:?}");
        let revision = if continues { 7 } else { 7 + GAP };
        assert_eq!(revisions(&tables), (revision, revision));
        let mut expected = kvs(&source);
        for kv in expected.iter_mut().filter(|kv| renumbered.iter().any(|name| kv.key == *name)) {
            kv.mod_revision = at(7);
        }
        assert_eq!(kvs(&tables), expected, "{written:?}");
    }
}

#[test]
fn a_store_with_keys_gets_an_ordinary_restore() {
    let mut tables = store(&[("own", "1")]);
    assert!(!restore(&mut tables, &source(), &keeping(), id(1)).revisions_kept);
    assert!(kvs(&tables).iter().all(|kv| kv.mod_revision == at(7)));
    assert_eq!(creations(&tables), creations(&source()));
    let mirrored = step(&mut tables, &RestoreStep::mirror(id(1), 0, Vec::new()));
    assert_eq!(mirrored.unwrap_err().code(), "no_such_restore");
}

#[test]
fn a_write_between_the_catalog_and_the_commit_ends_the_import() {
    let (mut tables, steps) = (TableWriter::default(), steps(&source(), id(1), true));
    for one in [&steps[0], &catalog_step(id(1), &keeping()), &steps[1]] {
        step(&mut tables, one).unwrap();
    }
    apply(&mut tables, &put("c", "own")).unwrap();
    assert_eq!(step(&mut tables, &steps[2]).unwrap_err().code(), "bad_restore");
}

#[test]
fn after_a_write_of_a_client_the_revision_jumps_and_its_key_is_not_overwritten() {
    let mut source = source();
    let mut tables = imported(&source);
    apply(&mut tables, &put("a", "own")).unwrap();
    delete(&mut tables, "b");
    let report = mirror(&mut tables, 0, &[put_in(&mut source, "z"), put_in(&mut source, "y")]);
    assert!(!report.revisions_kept && !report.changed_in_both);
    assert_eq!(revisions(&tables), (11 + GAP, 9 + GAP));
    assert_eq!(creations(&tables)[1..], creations(&source)[2..]);
    let (before, free) = (kvs(&tables), put_in(&mut source, "c"));
    for taken in [put_in(&mut source, "a"), delete_in(&mut source, "a"), put_in(&mut source, "b")] {
        assert!(mirror(&mut tables, 1, &[free.clone(), taken]).changed_in_both);
        assert_eq!(kvs(&tables), before);
    }
}

#[test]
fn compressed_values_are_mirrored() {
    let mut source = source();
    let mut tables = imported(&source);
    apply(&mut source, &put("long", &"v".repeat(5_000))).unwrap();
    let long = Event { kv: kvs(&source).pop(), ..Event::default() };
    let events = vec![long, delete_in(&mut source, "c"), put_in(&mut source, "a")];
    let proposal =
        crate::apply::compression::encode_compressed(&Request::new(RestoreStep::mirror(id(1), 0, events)))
            .unwrap();
    assert!(proposal.0.len() < 500);
    crate::apply::tests::apply_logged(
        &mut tables,
        &crate::mvcc::encoding::decode_request(&proposal).unwrap(),
    )
    .unwrap();
    assert_eq!(kvs(&tables), kvs(&source));
}
