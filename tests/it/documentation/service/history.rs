//! Checks the store's history of the service against what its copies have printed.

use std::collections::{BTreeMap, BTreeSet};

use aspen_client::KvClient;
use aspen_model::{EventType, KeyRange, KeyValue, Revision};

use super::copy::ServiceCopy;
use crate::support::PATIENCE;

type Change = (EventType, KeyValue);

/// Returns every change of the service's keys, oldest first.
pub(super) async fn read(client: &KvClient) -> Vec<Change> {
    let end = Revision::from(client.put("/app/end", "").await.unwrap().revision);
    let mut watch = client.watch(&KeyRange::prefix("/app/"), Some(Revision(1))).unwrap();
    let mut all = Vec::new();
    loop {
        let changes = tokio::time::timeout(PATIENCE, watch.next()).await.unwrap().unwrap();
        all.extend(changes.events.into_iter().map(|event| (event.r#type(), event.kv.unwrap())));
        if changes.revision >= end {
            return all;
        }
    }
}

/// Each report was written by the copy whose key was the oldest in the queue at that revision. Tokens only
/// rise, so no two jobs' writes interleave.
pub(super) fn check_reports(history: &[Change]) {
    let mut queue = BTreeMap::new();
    let mut tokens = Vec::new();
    for (kind, kv) in history {
        if kv.key.starts_with(b"/app/leader/") {
            match kind {
                EventType::Put => queue.insert(&kv.key, kv),
                EventType::Delete => queue.remove(&kv.key),
            };
        } else if kv.key == "/app/report" {
            let leader = queue.values().min_by_key(|candidate| candidate.create_revision);
            let leader = leader.unwrap_or_else(|| panic!("no copy leads at {kv:?}"));
            let expected =
                format!("by {} with token {}", leader.value.escape_ascii(), leader.create_revision);
            assert_eq!(kv.value, expected, "at revision {}", kv.mod_revision);
            tokens.push(leader.create_revision);
        }
    }
    assert!(tokens.is_sorted(), "jobs interleave: {tokens:?}");
    let reports = tokens.len();
    tokens.dedup();
    assert!(tokens.len() >= 3, "the leadership has not passed on twice: {tokens:?}");
    println!("{reports} reports by {} leaders", tokens.len());
}

/// Each write of the counter has added one. Each acknowledged increment has a write of its own, so none is
/// lost. Any other write is explained by an unknown outcome or a kill, so none is doubled.
pub(super) fn check_counter(history: &[Change], copies: &[ServiceCopy]) {
    let mut count = 0;
    for (_, kv) in history.iter().filter(|(_, kv)| kv.key == "/app/visitors") {
        count += 1;
        assert_eq!(kv.value, count.to_string(), "at revision {}", kv.mod_revision);
    }
    let mut unacknowledged = BTreeSet::from_iter(1..=count);
    for (_, number) in copies.iter().flat_map(ServiceCopy::greeted) {
        assert!(unacknowledged.remove(&number), "visitor {number} has no write of its own");
    }
    let doubtful = |copy: &ServiceCopy| copy.kills + copy.output().matches("perhaps not counted").count();
    let doubtful: usize = copies.iter().map(doubtful).sum();
    assert!(unacknowledged.len() <= doubtful, "{doubtful} outcomes are unknown, but not {unacknowledged:?}");
    println!(
        "{count} increments, {} of them unacknowledged, {doubtful} unknown outcomes",
        unacknowledged.len()
    );
}
