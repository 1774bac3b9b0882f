//! Tracks the connection to each member's control actor. For an unreachable member, records why it is
//! unreachable and since when.
//!
//! A status request can thus report a dead member at once, without calling it and waiting for a timeout.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use aspen_model::NodeId;
use aspen_model::clock::now_ms;
use aspen_service::doctor::Occupant;
use aspen_store::mutex::lock;
use aspen_transport::DialFailure;
use iroh::endpoint::Connection;

use super::report_delta::Base;

/// Why a member cannot be called, and since when.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Lost {
    /// When the member became unreachable, in milliseconds since 1970.
    pub since_ms: u64,
    pub reason: String,
    /// What runs at the member's address, if the failure shows that.
    pub occupant: Option<Occupant>,
}

/// The connection and reachability of each member.
pub(crate) struct Reachability {
    began_ms: u64,
    members: Mutex<BTreeMap<NodeId, Member>>,
}

#[derive(Default)]
struct Member {
    connection: Option<Connection>,
    /// Set while the member is unreachable. An unanswered call can set it while the connection is still open.
    lost: Option<Lost>,
    report_base: Option<Base>,
}

impl Default for Reachability {
    fn default() -> Self {
        Self { began_ms: now_ms(), members: Mutex::default() }
    }
}

impl Reachability {
    /// The open connection with a member.
    pub fn connection(&self, peer: NodeId) -> Option<Connection> {
        let open = lock(&self.members).get(&peer)?.connection.clone();
        open.filter(|connection| connection.close_reason().is_none())
    }

    /// Records a new connection to `peer`. It replaces any older connection, even one that still appears to
    /// be open.
    pub fn note_open(&self, peer: NodeId, connection: &Connection) {
        let mut members = lock(&self.members);
        // Drop the closed connections of all members, because they still hold their buffers.
        for member in members.values_mut() {
            if member.connection.take_if(|older| older.close_reason().is_some()).is_some() {
                member.report_base = None;
            }
        }
        members.insert(peer, Member { connection: Some(connection.clone()), ..Member::default() });
    }

    /// Marks `peer` as unreachable because `connection` has ended, unless a newer connection to `peer` is
    /// open. If a failure was already recorded within the last two `idle` periods, its time remains the start
    /// of the outage. `idle` is the idle timeout: a connection ends at most that long after the member's last
    /// packet.
    pub fn note_end(&self, peer: NodeId, connection: &Connection, idle: Duration, reason: &str) {
        if self.connection(peer).is_some_and(|newer| newer.stable_id() != connection.stable_id()) {
            return;
        }
        let now_ms = now_ms();
        // Forget a recorded failure that is more than two idle timeouts old. Such a failure is unrelated to
        // the end of this connection, so its time must not be reported as the start of this outage.
        let was_alive_ms = now_ms.saturating_sub(u64::try_from((idle * 2).as_millis()).unwrap_or(u64::MAX));
        if self.lost(peer).since_ms < was_alive_ms {
            self.note_answer(peer);
        }
        self.note_lost(peer, now_ms, format!("the connection to it ended: {reason}"));
    }

    /// Returns the last full report that `peer` has sent. The member sends its next reports as edits to this
    /// one.
    pub fn report_base(&self, peer: NodeId) -> Option<Base> {
        lock(&self.members).get(&peer)?.report_base.clone()
    }

    pub fn set_report_base(&self, peer: NodeId, base: Option<Base>) {
        lock(&self.members).entry(peer).or_default().report_base = base;
    }

    pub fn note_answer(&self, peer: NodeId) {
        lock(&self.members).entry(peer).or_default().lost = None;
    }

    /// Records that a member did not answer. If it is already marked as lost, the time of the first failure
    /// is kept.
    pub fn note_lost(&self, peer: NodeId, since_ms: u64, failure: impl Into<DialFailure>) {
        let DialFailure { reason, occupant } = failure.into();
        let mut members = lock(&self.members);
        let lost = &mut members.entry(peer).or_default().lost;
        let since_ms = lost.as_ref().map_or(since_ms, |before| before.since_ms);
        *lost = Some(Lost { since_ms, reason, occupant });
    }

    /// Returns why a member cannot be called, and since when. If no failure is recorded, the time is the
    /// start of this process.
    pub fn lost(&self, peer: NodeId) -> Lost {
        let never = || Lost {
            since_ms: self.began_ms,
            reason: "there has been no connection to it yet".to_owned(),
            occupant: None,
        };
        lock(&self.members).get(&peer).and_then(|member| member.lost.clone()).unwrap_or_else(never)
    }

    /// Forgets the nodes that are no longer members. A node with an open connection stays, because it may
    /// have joined just now.
    pub fn retain(&self, is_member: impl Fn(NodeId) -> bool) {
        let is_open = |connection: &Connection| connection.close_reason().is_none();
        lock(&self.members)
            .retain(|peer, member| is_member(*peer) || member.connection.as_ref().is_some_and(is_open));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_is_lost_since_the_first_failure_after_its_last_answer() {
        let (members, peer) = (Reachability::default(), NodeId(2));
        members.note_lost(peer, 10, "first".to_owned());
        members.note_lost(peer, 20, "second".to_owned());
        assert_eq!(members.lost(peer), Lost { since_ms: 10, reason: "second".to_owned(), occupant: None });
        members.note_answer(peer);
        members.note_lost(peer, 30, "third".to_owned());
        assert_eq!(members.lost(peer).since_ms, 30);
    }

    #[test]
    fn removed_member_is_forgotten() {
        let members = Reachability::default();
        for peer in [2, 3] {
            members.note_lost(NodeId(peer), 10, "down".to_owned());
        }
        members.retain(|peer| peer != NodeId(2));
        assert_eq!(lock(&members.members).keys().copied().collect::<Vec<_>>(), [NodeId(3)]);
    }
}
