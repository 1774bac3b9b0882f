//! Leases and their keys.

use aspen_model::LeaseRevocation;

use super::*;
use crate::apply::lease_clock::LeaseChange;
use crate::mvcc::lease_keys;

fn grant(id: i64) -> Request {
    Request::new(LeaseGrantRequest { ttl: 60, id })
}

fn revoke(id: i64) -> Request {
    Request::new(LeaseRevokeRequest { id })
}

fn put_with(k: &str, lease: i64) -> Request {
    Request::new(PutRequest { lease, ..PutRequest::new(key(k), "v") })
}

fn attached(tables: &Tables, id: u64) -> Vec<Bytes> {
    let encoded = lease_keys::encode(tables, id, usize::MAX).unwrap().unwrap();
    lease_keys::keys_in(&encoded).map(Bytes::copy_from_slice).collect()
}

#[test]
fn keys_go_with_their_lease_at_one_revision_and_no_others_do() {
    let mut tables = TableWriter::default();
    let absent = KvError::LeaseNotFound;
    assert_eq!(apply(&mut tables, &put_with("a", 1)).unwrap_err(), absent);
    assert_eq!(apply(&mut tables, &revoke(1)).unwrap_err(), absent);
    apply(&mut tables, &grant(1)).unwrap();
    apply(&mut tables, &grant(2)).unwrap();
    assert_eq!(apply(&mut tables, &grant(2)).unwrap_err(), KvError::LeaseExists { id: 2 });
    for (k, lease) in [("a", 1), ("b", 1), ("c", 2), ("d", 0), ("e", 1), ("f", 1), ("g", 1)] {
        apply(&mut tables, &put_with(k, lease)).unwrap();
    }
    // Another lease, none, the same one kept, and a deletion.
    apply(&mut tables, &put_with("b", 2)).unwrap();
    apply(&mut tables, &put_with("e", 0)).unwrap();
    let keeps = PutRequest { ignore_lease: true, ..PutRequest::new(key("f"), "w") };
    apply(&mut tables, &Request::new(keeps)).unwrap();
    apply(&mut tables, &Request::delete(KeyRange::key(key("g")))).unwrap();
    assert_eq!(attached(&tables, 1), [key("a"), key("f")]);
    assert_eq!(attached(&tables, 2), [key("b"), key("c")]);

    let before = Head::load(&tables).unwrap().revisions.current;
    let reply = apply(&mut tables, &revoke(1)).unwrap();
    assert_eq!(reply.revision, i64::from(before.next()));
    let left = read_at(&tables, prefix(""), None).unwrap();
    let left: Vec<Bytes> = left.kvs.into_iter().map(|kv| kv.key).collect();
    assert_eq!(left, [key("b"), key("c"), key("d"), key("e")]);
    assert_eq!(apply(&mut tables, &revoke(1)).unwrap_err(), absent);
    assert_eq!(Head::load(&tables).unwrap().leases, 1);
}

#[test]
fn a_lease_with_more_keys_than_one_request_deletes_ends_in_steps_and_takes_no_further_key() {
    let mut tables = TableWriter::default();
    apply(&mut tables, &grant(1)).unwrap();
    for group in 0..=limits::DELETE_MAX_KEYS / 100 {
        let puts = (0..100).map(|number| {
            let key = key(&format!("{group:04}/{number:02}"));
            PutRequest { lease: 1, ..PutRequest::new(key, "") }.into()
        });
        apply(&mut tables, &Request::all(puts.collect())).unwrap();
    }
    let outcome = |more| Some(reply::Outcome::LeaseRevoke(LeaseRevocation { more }));
    assert_eq!(apply(&mut tables, &revoke(1)).unwrap().outcome, outcome(true));
    assert_eq!(apply(&mut tables, &put_with("late", 1)).unwrap_err(), KvError::LeaseNotFound);
    assert_eq!(apply(&mut tables, &revoke(1)).unwrap().outcome, outcome(false));
    let head = Head::load(&tables).unwrap();
    assert_eq!((head.keys, head.leases), (0, 0));
}

#[test]
fn whoever_counts_the_time_is_told_what_has_become_of_leases() {
    let mut tables = TableWriter::default();
    let mut applier = Applier::begin(&mut tables).unwrap();
    for request in [grant(1), grant(1), grant(2), revoke(1), revoke(9)] {
        let _ = applier.apply(&request.into()).unwrap();
    }
    let before = applier.before();
    applier.apply(&revoke(2).into()).unwrap().unwrap();
    applier.roll_back(&before);
    let granted = |id| LeaseChange::Granted { id, ttl_s: 60 };
    assert_eq!(applier.finish().1, [granted(1), granted(2), LeaseChange::Ended { id: 1 }]);
}
