//! The model of a cluster. Revision N puts or deletes one of five keys.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use aspen_client::Changes;
use aspen_model::json::{RevisionTimesForm, TimeSpan};
use aspen_model::{BackupCatalog, Event, EventType, KeyValue, Revision};
use rand::RngExt;
use rand::rngs::StdRng;
use tokio::time::Instant;

use super::Fault;
use crate::follow::clock::Reading;
use crate::follow::poll::Poll;

pub(super) const START_S: u64 = 1_800_000_000;

/// Each key with the revision of its put.
pub(super) type Keys = BTreeMap<u8, u64>;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct State {
    pub(super) revision: u64,
    /// The name of the only role. It alternates, so that a change can be undone unseen.
    pub(super) role: u8,
}

pub(super) struct Cluster {
    pub(super) state: State,
    pub(super) compacted: u64,
    pub(super) now: Instant,
    true_s: u64,
    reading_s: u64,
    user_changes: u64,
    /// The second that the log has for each revision. It never goes back.
    log_s: Vec<u64>,
    /// The states at the start of each second, by the true clock and by the cluster's.
    seconds: BTreeSet<(u64, State)>,
    states: BTreeSet<State>,
}

fn key(revision: u64) -> u8 {
    b'a' + u8::try_from(revision % 5).unwrap()
}

fn is_delete(revision: u64) -> bool {
    revision.is_multiple_of(7)
}

impl Cluster {
    pub(super) fn new() -> Self {
        let state = State { revision: 1, role: b'a' };
        Self {
            state,
            compacted: 1,
            now: Instant::now(),
            true_s: START_S - 1,
            reading_s: 0,
            user_changes: 0,
            log_s: vec![START_S - 1; 2],
            seconds: BTreeSet::new(),
            states: [state].into(),
        }
    }

    pub(super) fn pass_second(&mut self, faults: &[Fault], random: &mut StdRng) {
        (self.true_s, self.now) = (self.true_s + 1, self.now + Duration::from_secs(1));
        let (mut off, mut member_off) = (0, 0);
        for fault in faults {
            match fault {
                Fault::Clock(seconds) => off = *seconds,
                Fault::MemberClock(seconds) => member_off = *seconds,
                _ => {}
            }
        }
        let clock_s = self.true_s.strict_add_signed(off);
        self.reading_s = clock_s.strict_add_signed(member_off);
        self.seconds.extend([(self.true_s, self.state), (clock_s, self.state)]);
        if faults.contains(&Fault::NoQuorum) {
            return;
        }
        if faults.contains(&Fault::Compactions) && random.random_bool(0.2) {
            self.compacted = self.state.revision;
        }
        for _ in 0..random.random_range(0..3) {
            if faults.contains(&Fault::UsersChange) && random.random_bool(0.2) {
                (self.state.role, self.user_changes) = (self.state.role ^ 2, self.user_changes + 1);
            } else {
                self.state.revision += 1;
                self.log_s.push(clock_s.max(*self.log_s.last().unwrap()));
            }
            self.states.insert(self.state);
        }
    }

    pub(super) fn poll(&self, from: Revision) -> Poll {
        let (revision, now_ms) = (self.state.revision, self.reading_s * 1_000 + 500);
        let kept = (0..).zip(&self.log_s).filter(|(number, _)| *number >= from.0.max(self.compacted));
        let spans =
            kept.map(|(first, second)| TimeSpan { first, last: first, time_ms: second * 1_000 }).collect();
        let mut catalog = BackupCatalog { roles: vec![Default::default()], ..BackupCatalog::default() };
        catalog.roles[0].name = vec![self.state.role].into();
        Poll {
            reading: Reading { ms: now_ms, sent: self.now, received: self.now },
            revision: Revision(revision),
            times: Some(RevisionTimesForm { spans, more: false, revision, now_ms }),
            catalog: Some((self.state.role.into(), Rc::new(catalog))),
            users: self.user_changes,
        }
    }

    pub(super) fn changes(revision: u64) -> Changes {
        let (key, at) = (vec![key(revision)].into(), revision.cast_signed());
        let kv = KeyValue { key, create_revision: at, mod_revision: at, version: 1, ..KeyValue::default() };
        let kind = if is_delete(revision) { EventType::Delete } else { EventType::Put };
        Changes::new(Revision(revision), vec![Event { r#type: kind.into(), kv: Some(kv), prev_kv: None }])
    }

    pub(super) fn keys(&self, revision: u64) -> Keys {
        assert!(revision <= self.state.revision);
        let mut keys: Keys = (2..=revision).map(|revision| (key(revision), revision)).collect();
        keys.retain(|_, revision| !is_delete(*revision));
        keys
    }

    pub(super) fn had(&self, state: State) -> bool {
        self.states.contains(&state)
    }

    /// Whether the cluster had this state at this second. The log's times do not advance while the clock is
    /// behind, and a writer that does not poll then cannot notice. So the state that the log's times give is
    /// accepted too.
    pub(super) fn had_at(&self, second: u64, state: State) -> bool {
        let next = self.log_s.partition_point(|logged| *logged < second);
        let is_answered = self.log_s.get(next).is_some_and(|logged| *logged <= self.true_s);
        self.seconds.contains(&(second, state))
            || (is_answered && state.revision + 1 == next as u64 && self.had(state))
    }
}
