//! The state machine that decides whether this node must stop serving, because `aspen-node recover` on
//! another member has replaced its cluster.
//!
//! # Invariants
//!
//! A decision takes effect at once, without waiting until it is stored on disk.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::{Duration, Instant};

use aspen_model::status::Finding;
use aspen_model::{ClusterId, NodeId, PublicKey};

use super::decision::{Decision, Evidence, decide};
use super::findings;
pub use super::findings::{CLUSTER_REPLACED, NODE_RECOVERED};
use super::notices::Notices;
use super::record::{Heard, Record, Recovery};

/// How long this node keeps reporting a finding about a recovered node, or about a member of its own old
/// cluster. The time counts from the last contact with that node, and is long enough for two polls to fail.
const GONE_AFTER: Duration = Duration::from_secs(7);

/// How often this node stores the time at which it last saw a quorum, while a member is disconnected. The
/// interval is short because an operator might run `recover` on that member. The stored time then shows
/// whether the cluster still had a quorum.
const SAVE_DEGRADED_INTERVAL_MS: u64 = 2_000;

/// How often this node stores the time at which it last saw a quorum, while all members are connected. The
/// interval can be long, because `recover` can then only run on a copy of a data directory.
const SAVE_INTERVAL_MS: u64 = 60_000;

/// Whether this node keeps serving, given the runs of `aspen-node recover` that it has heard of. These are
/// the states of a [`Watch`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Stage {
    /// The node keeps serving: it has heard of no recovery that requires it to stop or to ask the other
    /// members.
    #[default]
    Serving,
    /// The node has heard of a recovery, and grants no vote until it has asked the other members about it.
    Asking,
    /// The node has stopped serving, because `aspen-node recover` on another member has replaced its cluster.
    Stopped,
}

/// This node's clocks, key and membership at the moment of an event. The caller passes them to `Watch` with
/// each event.
pub struct Own {
    /// The time of the event, on a monotonic clock.
    pub now: Instant,
    /// The time of the event, in milliseconds since 1970.
    pub now_ms: u64,
    /// This node's public key.
    pub key: PublicKey,
    /// The key and the node ID of each other member, according to this node's log.
    pub members: BTreeMap<PublicKey, NodeId>,
    /// The keys of recovered nodes ([`Watch::recovered_keys`]) that this node has ever known as members.
    pub past_members: BTreeSet<PublicKey>,
    /// Whether this node's settings list the cluster's members.
    pub has_list: bool,
}

/// An input of the state machine that decides whether a recovery has replaced this node's cluster.
pub enum Event<'a> {
    /// The node has made its periodic check of its connections and its leader.
    Checked {
        /// The time of the previous check. Any new connection was made after that time.
        since_ms: u64,
        /// The key and the boot ID of each connected member.
        connected: Vec<(PublicKey, u64)>,
        /// The time since this node last knew that a majority followed its leader, if it ever did.
        quorum_age_ms: Option<u64>,
    },
    /// The node with this key has sent the recoveries that it has made or heard of. The cluster ID is that of
    /// the receiving node.
    Stated(PublicKey, &'a Notices, ClusterId),
    /// A poll about recoveries has ended: every member has answered or timed out. The value holds the
    /// recoveries that this node knew when the poll began.
    Asked(&'a Round),
}

/// A copy of the recoveries that this node had heard of when it began a poll of the other members, with its
/// decision on each. It shows which recoveries that poll has covered.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Round(BTreeMap<Recovery, Heard>);

/// The state machine that decides whether a recovery has replaced this node's cluster.
pub struct Watch {
    record: Record,
    started_at: Instant,
    /// The minimum time from this node's start until it may stop because of a recovery. The other members
    /// need that time to answer. If `recover` ran on a copy of a node, the original node needs that time too.
    ask: Duration,
    /// The time without a leader after which this node considers its cluster's quorum lost.
    election_ms: u64,
    /// When this process last saw a quorum, in milliseconds since 1970.
    quorum_at_ms: Option<u64>,
    /// For each member's key, the boot ID of the process that this node was last connected to. A different
    /// boot ID shows that the member runs a new process.
    boots: BTreeMap<PublicKey, u64>,
    asked: Round,
    recovered_nodes: BTreeMap<Recovery, Instant>,
    /// On a recovered node: when it last heard from each member of its old cluster, and whether that member
    /// had stopped.
    old_members: BTreeMap<NodeId, (Instant, bool)>,
}

impl Watch {
    /// Creates the state machine from the node's stored `record`, and drops the recoveries that no longer
    /// apply. `cluster_id` is the node's current cluster. Another node's recovery is kept only if that node
    /// was recovered from this cluster. A recovery of this node is kept only if this node has actually left
    /// its old cluster.
    pub fn new(
        mut record: Record,
        cluster_id: Option<ClusterId>,
        started_at: Instant,
        ask: Duration,
        election_ms: u64,
    ) -> Self {
        record.own.retain(|recovery, _| cluster_id.is_some_and(|own| own != recovery.from));
        record.heard.retain(|recovery, _| cluster_id == Some(recovery.from));
        let (boots, asked, recovered_nodes, old_members) = Default::default();
        Self {
            record,
            started_at,
            ask,
            election_ms,
            quorum_at_ms: None,
            boots,
            asked,
            recovered_nodes,
            old_members,
        }
    }

    /// Handles an event. Returns whether this node has changed its decision about a recovery, in which case
    /// the caller must notify the members. Adopting `Keep` from another member's notice does not count as a
    /// change.
    pub fn step(&mut self, own: &Own, event: Event<'_>) -> bool {
        match event {
            Event::Checked { since_ms, connected, quorum_age_ms } => {
                self.note_members(own, since_ms, connected);
                self.note_quorum(own, quorum_age_ms);
            }
            Event::Stated(author, notices, cluster_id) if own.members.contains_key(&author) => {
                let left = notices.note_in(&mut self.record, cluster_id, author, own.now_ms);
                self.recovered_nodes.extend(left.map(|recovery| (recovery, own.now)));
            }
            Event::Stated(author, notices, _) => {
                let old = notices.old_member(&self.record, author);
                self.old_members.extend(old.map(|(node_id, has_stopped)| (node_id, (own.now, has_stopped))));
            }
            Event::Asked(round) => self.asked = round.clone(),
        }
        let record = &mut self.record;
        record.has_list = own.has_list;
        self.recovered_nodes.retain(|_, met_at| own.now - *met_at < GONE_AFTER);
        self.old_members.retain(|id, (met_at, _)| {
            own.now - *met_at < GONE_AFTER && record.lost().any(|it| it.node_id == *id)
        });
        self.decide(own)
    }

    /// Whether this node serves, asks the other members about a recovery, or has stopped because of one.
    pub fn stage(&self) -> Stage {
        match (self.record.with(Decision::Stop), self.record.with(Decision::Ask)) {
            (Some(_), _) => Stage::Stopped,
            (None, Some(_)) => Stage::Asking,
            (None, None) => Stage::Serving,
        }
    }

    /// The known recoveries and the periods with a quorum, which the caller must store.
    pub fn record(&self) -> &Record {
        &self.record
    }

    /// The keys of the nodes that were recovered from this cluster.
    pub fn recovered_keys(&self) -> impl Iterator<Item = PublicKey> {
        self.record.heard.keys().map(|recovery| recovery.key)
    }

    /// The recoveries that this node has heard of so far, to pass back in `Event::Asked` once it has asked
    /// the members.
    pub fn round(&self) -> Round {
        Round(self.record.heard.clone())
    }

    /// Whether the recovery record has changed enough to be written to disk again. `saved` is the version
    /// that was last written. `is_complete` says whether all members are connected.
    pub fn is_save_due(&self, saved: &Record, own: &Own, is_complete: bool) -> bool {
        let interval_ms = if is_complete { SAVE_INTERVAL_MS } else { SAVE_DEGRADED_INTERVAL_MS };
        let now = &self.record;
        let end_ms = |record: &Record| record.quorum_ms.last().map_or(0, |span| *span.end());
        (&now.own, &now.heard, &now.seen_at_ms) != (&saved.own, &saved.heard, &saved.seen_at_ms)
            || !own.members.is_empty() && end_ms(now).abs_diff(end_ms(saved)) >= interval_ms
    }

    /// Returns two results:
    ///
    /// - The finding that says why a recovery has stopped this node, if one has.
    /// - The findings about nodes that run in a second cluster: recovered nodes that have left this cluster,
    ///   and members of the cluster that this node has left.
    ///
    /// `label` formats a node's name.
    pub fn findings(
        &self,
        own: NodeId,
        dir: &Path,
        label: impl Fn(NodeId) -> String,
    ) -> (Option<Finding>, Vec<Finding>) {
        let record = &self.record;
        let stopped = record.with(Decision::Stop);
        let stopped =
            stopped.map(|it| findings::stopped(&label(own), &label(it.node_id), dir, record.has_list));
        let is_kept =
            |it: &&Recovery| record.heard.get(*it).is_some_and(|heard| heard.decision == Decision::Keep);
        let kept = self
            .recovered_nodes
            .keys()
            .filter(is_kept)
            .map(|it| findings::recovered_node(&label(it.node_id)));
        let old = self
            .old_members
            .iter()
            .map(|(id, (_, has_stopped))| findings::old_member(&label(own), *id, *has_stopped));
        (stopped, kept.chain(old).collect())
    }

    /// Returns the finding that `aspen-node recover` ran on this node, as long as the node is the only member
    /// of its new cluster. `label` formats a node's name.
    pub fn own_recovery(
        &self,
        own: &Own,
        node_id: NodeId,
        label: impl Fn(NodeId) -> String,
    ) -> Option<Finding> {
        // A recovery under an earlier node ID is ignored. Its record stays when the node gets a new ID. The
        // node then knows no members at first, and would wrongly look like a freshly recovered node.
        let recovery = self.record.own.keys().rfind(|it| it.node_id == node_id && own.members.is_empty())?;
        Some(findings::recovered_alone(&label(node_id), recovery.from, own.has_list))
    }

    fn note_members(&mut self, Own { members, .. }: &Own, since_ms: u64, connected: Vec<(PublicKey, u64)>) {
        for (key, boot) in connected {
            if self.boots.insert(key, boot) != Some(boot) {
                self.record.seen_at_ms.insert(key, since_ms);
            }
        }
        self.boots.retain(|key, _| members.contains_key(key));
        self.record.seen_at_ms.retain(|key, _| members.contains_key(key));
        for lost in self.record.own.values_mut() {
            lost.retain(|peer| members.get(&peer.info.public_key).is_none_or(|now| *now <= peer.node_id));
        }
    }

    fn note_quorum(&mut self, own: &Own, age_ms: Option<u64>) {
        let Some(age_ms) = age_ms.filter(|age_ms| *age_ms < self.election_ms) else { return };
        let at_ms = own.now_ms.saturating_sub(age_ms);
        match self.quorum_at_ms.replace(at_ms) {
            Some(before_ms) if before_ms.abs_diff(at_ms) < self.election_ms => {
                self.record.extend_quorum(at_ms);
            }
            _ => self.record.begin_quorum(at_ms),
        }
    }

    fn decide(&mut self, own: &Own) -> bool {
        let record = &mut self.record;
        let running_for = own.now - self.started_at;
        let mut has_changed = false;
        for (recovery, heard) in &mut record.heard {
            let is_original = recovery.key == own.key;
            let evidence = Evidence {
                recovered_at_ms: heard.at_ms,
                stated_at_ms: recovery.at_ms,
                was_running: own
                    .now_ms
                    .checked_sub(heard.at_ms)
                    .is_some_and(|age_ms| Duration::from_millis(age_ms) < running_for),
                has_seen_original: self.boots.contains_key(&recovery.key),
                quorum_ms: &record.quorum_ms,
                is_quorum_recent: self
                    .quorum_at_ms
                    .is_some_and(|at_ms| at_ms.abs_diff(own.now_ms) < self.election_ms),
                original_seen_at_ms: is_original
                    .then_some(u64::MAX)
                    .or(record.seen_at_ms.get(&recovery.key).copied()),
                is_removed: !is_original
                    && !own.members.contains_key(&recovery.key)
                    && own.past_members.contains(&recovery.key),
                // Besides the poll, this node must have run for at least `ask`. If `recover` ran on a copy of
                // a node, the original needs that time to connect. The poll alone may miss the original,
                // because a poll can fail at once.
                has_asked_members: self.asked.0.contains_key(recovery) && running_for >= self.ask,
            };
            let decision = decide(heard.decision, evidence);
            debug_assert!(decision >= heard.decision, "a decision only moves forward");
            debug_assert!(
                decision != Decision::Stop || heard.decision == Decision::Stop || evidence.has_asked_members,
                "a member asks the others before it stops"
            );
            has_changed |= std::mem::replace(&mut heard.decision, decision) != decision;
        }
        has_changed
    }
}
