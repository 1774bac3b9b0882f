use std::time::Duration;

use aspen_model::NodeId;
use aspen_store::types::Vote;

use super::*;
use crate::lineage::participation::tests::{entry, introduction};
use crate::lineage::testimony::{Stage, Testimony};

fn reached(term: u64, index: u64, voted_in: u64) -> DurablePosition {
    DurablePosition { log: Some(entry(term, index)), vote: Some(Vote::new(voted_in, NodeId(1))) }
}

/// A process of a release without testimony, whose start number N drew the number 100 + N.
fn started(starts: u64, reached: DurablePosition) -> Introduction {
    let process = Process { incarnation: 1, starts, boot: 100 + starts, reached, ..Process::default() };
    Introduction {
        process,
        boots: (101..=100 + starts).rev().collect(),
        testimony: None,
        ..introduction(2, 0)
    }
}

/// A node that was started three times, and has committed entry 10 of term 2.
fn remembered() -> Evidence {
    Evidence::recalled(started(3, reached(2, 10, 2)).process)
}

fn is_behind(evidence: &Evidence, other: &Introduction, acknowledged: Option<LogId>) -> bool {
    matches!(evidence.weigh(other, acknowledged, Instant::now() + Duration::from_secs(1)), Weight::Behind(_))
}

#[test]
fn a_restart_is_believed_whatever_happened_to_uncommitted_entries() {
    for (term, index) in [(2, 10), (2, 50), (3, 11)] {
        let (mut evidence, next) = (remembered(), started(4, reached(term, index, 3)));
        assert!(!is_behind(&evidence, &next, None));
        evidence.accept(&next, Instant::now(), Instant::now());
        assert!(!is_behind(&evidence, &started(5, reached(2, 10, 3)), None), "its end was truncated");
        assert!(is_behind(&evidence, &started(5, reached(2, 9, 3)), None));
    }
}

#[test]
fn a_lost_start_entry_or_vote_is_recognized() {
    for lost in [reached(2, 9, 2), reached(1, 50, 2), reached(2, 10, 1), DurablePosition::default()] {
        assert!(is_behind(&remembered(), &started(4, lost), None), "{lost:?}");
        assert!(
            is_behind(&remembered(), &started(3, lost), None),
            "it was set back with its memory: {lost:?}"
        );
        assert!(lost.lacks(&remembered().advance(103, lost, Instant::now())));
    }
    let mut copy = started(5, reached(2, 10, 2));
    copy.boots[2] = 7;
    assert!(is_behind(&remembered(), &copy, None), "restarts do not let a copy catch up");
    copy.process.incarnation = 2;
    assert!(!is_behind(&remembered(), &copy, None), "it is another directory");
}

#[test]
fn an_acknowledged_entry_counts_until_the_process_is_accepted() {
    let (mut evidence, mut next) = (remembered(), started(4, reached(2, 19, 2)));
    next.testimony = introduction(2, 19).testimony.map(|it| Testimony { stage: Stage::Asking, ..it });
    assert!(is_behind(&evidence, &next, Some(entry(2, 20))));
    evidence.accept(&next, Instant::now(), Instant::now());
    assert!(!is_behind(&evidence, &next, Some(entry(2, 20))));
}

#[test]
fn a_resumed_leader_is_recognized_although_it_has_appended_since() {
    let resumed = Introduction { testimony: introduction(2, 8).testimony, ..started(3, reached(2, 30, 2)) };
    let mut evidence = remembered();
    evidence.advance(103, reached(2, 10, 2), Instant::now());
    assert!(is_behind(&evidence, &resumed, None));
}

#[test]
fn a_copy_that_only_asks_does_not_make_its_original_look_behind() {
    let (mut evidence, now) = (remembered(), Instant::now());
    let mut copy = Introduction { testimony: introduction(2, 10).testimony, ..started(4, reached(2, 10, 2)) };
    copy.testimony.as_mut().unwrap().stage = Stage::Asking;
    evidence.accept(&copy, now, now);
    assert!(!is_behind(&evidence, &started(3, reached(2, 10, 2)), None));
    evidence.advance(103, reached(2, 11, 2), now);
    assert_eq!(
        evidence.advance(104, reached(2, 10, 2), now),
        reached(2, 11, 2),
        "the copy learns that it lacks this"
    );
}

#[test]
fn a_message_that_was_overtaken_proves_nothing() {
    let (mut evidence, began) = (remembered(), Instant::now());
    let later = began + Duration::from_millis(5);
    evidence.accept(&started(4, reached(2, 10, 2)), later, later);
    assert_eq!(evidence.weigh(&started(3, reached(2, 10, 2)), None, began), Weight::Overtaken);
    evidence.advance(104, reached(2, 12, 2), later);
    assert_eq!(evidence.weigh(&started(4, reached(2, 10, 2)), None, began), Weight::UpToDate);
}

#[test]
fn a_commit_index_that_a_power_cut_took_back_is_no_rollback() {
    let (mut evidence, mut next) = (remembered(), started(4, reached(2, 10, 2)));
    next.testimony = introduction(2, 9).testimony;
    for _ in 0..2 {
        assert!(!is_behind(&evidence, &next, None));
        evidence.accept(&next, Instant::now(), Instant::now());
        evidence.advance(104, reached(2, 9, 2), Instant::now());
    }
    evidence.advance(104, reached(2, 10, 2), Instant::now());
    assert!(is_behind(&evidence, &next, None), "the same process has told of more");
}
