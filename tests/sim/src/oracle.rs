//! What clients know for certain, held against what they are told.
//!
//! - A linearizable read, and a write, sees every revision that was acknowledged before it began.
//! - A stale read that calls itself so and so old sees every revision that was acknowledged longer ago.
//! - A value has one revision, and a revision one acknowledged write.
//! - A key that one client counts on has as many versions as writes were acknowledged, and at most those
//!   of unknown outcome more.
//! - All watches report the same events for a revision, with the value that was acknowledged at that
//!   revision.
//! - Two keys that are always written together are always read equal.
//! - The operations on each register are linearizable (see [`crate::history`]).

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use aspen_model::{Event, EventType, KeyValue, NodeId, ReadReply, Reply, Revision};
use bytes::Bytes;

use crate::history::{History, RegisterOp};
use crate::invariants::watches;
use crate::world::Violation;

/// What was certain when an operation began.
#[derive(Clone, Copy, Debug)]
pub struct Began {
    /// The newest revision that was acknowledged to anyone.
    floor: Revision,
}

/// See the module.
#[derive(Default)]
pub struct Oracle {
    newest: Revision,
    /// When each new revision was acknowledged.
    acknowledged: Vec<(Instant, Revision)>,
    /// Revision of each value, which is written once.
    revision_of: BTreeMap<u64, Revision>,
    /// Acknowledged write of each revision.
    write_of: BTreeMap<Revision, u64>,
    /// The events that watches have reported for each revision.
    told: BTreeMap<Revision, Vec<Event>>,
    next_value: u64,
    checks: u64,
    /// The registers' operations.
    pub history: History,
}

impl Oracle {
    /// A value that nobody has written.
    pub fn new_value(&mut self) -> u64 {
        self.next_value += 1;
        self.next_value
    }

    /// An operation begins.
    pub fn begin(&self) -> Began {
        Began { floor: self.newest }
    }

    /// Answers that were checked.
    pub fn checks(&self) -> u64 {
        self.checks
    }

    /// A write of some value was acknowledged, after it had begun.
    ///
    /// # Errors
    /// If the answer contradicts what is known.
    pub fn written(
        &mut self,
        began: Began,
        value: u64,
        changed: bool,
        reply: &Reply,
    ) -> Result<(), Violation> {
        self.checks += 1;
        let revision = reply.revision.into();
        self.at_least("a write", began.floor, revision)?;
        if changed {
            if let Some(other) = self.write_of.insert(revision, value).filter(|other| *other != value) {
                let what = format!("revision {revision} was acknowledged to two writes");
                return Err(violation(what, format!("that of v{other} alone"), format!("v{value} as well")));
            }
            self.revision_is(value, revision)?;
            self.is_told(revision)?;
        }
        self.acknowledge(revision);
        Ok(())
    }

    /// A node has told the changes of one revision.
    ///
    /// # Errors
    /// If they contradict what is known, or what others have told.
    pub fn told(&mut self, node: NodeId, revision: Revision, events: &[Event]) -> Result<(), Violation> {
        self.checks += 1;
        let known = self.told.entry(revision).or_insert_with(|| events.to_vec());
        if known != events {
            let what = format!("node {node} tells other changes of revision {revision} than another one did");
            return Err(watch_violation(what, format!("{known:?}"), format!("{events:?}")));
        }
        self.is_told(revision)
    }

    /// The events of a revision set no other value than its acknowledged write did.
    fn is_told(&self, revision: Revision) -> Result<(), Violation> {
        let Some((events, value)) = self.told.get(&revision).zip(self.write_of.get(&revision)) else {
            return Ok(());
        };
        let puts = events.iter().filter(|event| event.r#type() == EventType::Put);
        if puts.flat_map(|event| &event.kv).all(|kv| value_of(kv) == *value) {
            return Ok(());
        }
        let what = format!("a watch reports another value for revision {revision} than was acknowledged");
        Err(watch_violation(what, format!("v{value}"), format!("{events:?}")))
    }

    /// A linearizable read was answered.
    ///
    /// # Errors
    /// If the answer contradicts what is known.
    pub fn read(&mut self, began: Began, reply: &ReadReply) -> Result<(), Violation> {
        self.checks += 1;
        self.at_least("a read", began.floor, reply.revision)?;
        self.check_keys(reply)?;
        self.acknowledge(reply.revision);
        Ok(())
    }

    /// A node has answered a stale read at some moment.
    ///
    /// # Errors
    /// If the answer contradicts what is known.
    pub fn read_stale(
        &mut self,
        node: NodeId,
        answered_at: Instant,
        reply: &ReadReply,
    ) -> Result<(), Violation> {
        self.checks += 1;
        self.check_keys(reply)?;
        let Some(age_ms) = reply.staleness.and_then(|staleness| staleness.age_ms) else { return Ok(()) };
        let Some(fresh_at) = answered_at.checked_sub(Duration::from_millis(age_ms)) else {
            return Ok(());
        };
        let before = self.acknowledged.partition_point(|(at, _)| *at < fresh_at);
        let Some((_, floor)) = before.checked_sub(1).map(|last| self.acknowledged[last]) else {
            return Ok(());
        };
        if reply.revision < floor {
            let what = format!("node {node} called an answer {age_ms} ms old that is older");
            return Err(violation(what, format!("at least revision {floor}"), reply.revision.to_string()));
        }
        Ok(())
    }

    /// The versions of a key that one client alone writes.
    ///
    /// # Errors
    /// If a write was lost, or applied twice.
    pub fn counted(&mut self, key: &str, version: u64, acked: u64, unknown: u64) -> Result<(), Violation> {
        self.checks += 1;
        if (acked..=acked + unknown).contains(&version) {
            return Ok(());
        }
        let what = format!("{key} was not written exactly once for each acknowledged write");
        let expected = format!("{acked} writes, and {unknown} of unknown outcome");
        Err(violation(what, expected, format!("{version} versions")))
    }

    /// Two keys that are always written together.
    ///
    /// # Errors
    /// If they differ.
    pub fn paired(&mut self, name: &str, keys: &[KeyValue]) -> Result<(), Violation> {
        self.checks += 1;
        match keys {
            [] => Ok(()),
            [one, other] if one.value == other.value && one.mod_revision == other.mod_revision => Ok(()),
            keys => {
                let what = format!("the keys of pair {name} differ");
                Err(violation(what, "two equal keys, or none", format!("{keys:?}")))
            }
        }
    }

    /// The operations on the registers, one after the other, if all of them are linearizable.
    ///
    /// # Errors
    /// The first register that is not.
    pub fn check_history(&mut self) -> Result<(), Violation> {
        self.history.check().map_err(|(key, operations)| Violation {
            invariant: "linearizability".to_owned(),
            what: format!("no order of the operations on {key} explains their answers"),
            expected: "an order that keeps real time".to_owned(),
            found: operations,
        })
    }

    /// Operations on registers so far.
    pub fn operations(&self) -> u64 {
        self.history.len()
    }

    fn acknowledge(&mut self, revision: Revision) {
        if revision > self.newest {
            self.newest = revision;
            self.acknowledged.push((Instant::now(), revision));
        }
    }

    fn at_least(&self, what: &str, floor: Revision, revision: Revision) -> Result<(), Violation> {
        if revision >= floor {
            return Ok(());
        }
        let what = format!("{what} did not see a write that was acknowledged before it began");
        Err(violation(what, format!("at least revision {floor}"), revision.to_string()))
    }

    fn check_keys(&mut self, reply: &ReadReply) -> Result<(), Violation> {
        for kv in &reply.range.kvs {
            if Revision::from(kv.mod_revision) > reply.revision {
                let what = format!("{:?} is newer than the state that it was read from", kv.key);
                let expected = format!("at most {}", reply.revision);
                return Err(violation(what, expected, kv.mod_revision.to_string()));
            }
            self.revision_is(value_of(kv), kv.mod_revision.into())?;
        }
        Ok(())
    }

    fn revision_is(&mut self, value: u64, revision: Revision) -> Result<(), Violation> {
        let known = *self.revision_of.entry(value).or_insert(revision);
        if known == revision {
            return Ok(());
        }
        let what = format!("v{value}, which was written once, has two revisions");
        Err(violation(what, known.to_string(), revision.to_string()))
    }
}

/// A value: its number, and padding so that records differ in length. One in four is long enough to be
/// compressed.
pub fn bytes_of(value: u64) -> Bytes {
    let padding = usize::try_from(value % 97).expect("a small number fits");
    let length = 8 + padding + if padding % 4 == 3 { 512 } else { 0 };
    let mut bytes = value.to_be_bytes().to_vec();
    bytes.resize(length, b'.');
    Bytes::from(bytes)
}

/// The number in a value.
///
/// # Panics
/// If the value is none that a client has written.
pub fn value_of(kv: &KeyValue) -> u64 {
    let number = kv.value.get(..8).and_then(|bytes| bytes.try_into().ok());
    // Probes and holders of leases write a number without padding.
    let number =
        number.map(u64::from_be_bytes).filter(|number| kv.value.len() == 8 || kv.value == bytes_of(*number));
    number.unwrap_or_else(|| panic!("{kv:?} has a value that nobody wrote"))
}

/// An operation on a register whose answer says what it did.
pub fn outcome_of(op: RegisterOp, succeeded: bool) -> RegisterOp {
    match op {
        RegisterOp::Swap { expected, new, .. } => {
            RegisterOp::Swap { expected, new, succeeded: Some(succeeded) }
        }
        op => op,
    }
}

fn watch_violation(what: String, expected: String, found: String) -> Violation {
    Violation::new(watches::RELIABLE, what, expected, found)
}

fn violation(what: impl Into<String>, expected: impl Into<String>, found: impl Into<String>) -> Violation {
    Violation::new("client oracle", what, expected, found)
}
