//! Reads the leader's view from Raft's metrics, the state and the members' reports.

use std::collections::BTreeMap;
use std::time::Duration;

use aspen_membership::reconciler::view::{Contact, Seen, View};
use aspen_model::{Declaration, KvError, NodeId};
use aspen_store::mvcc::machine::Machine;
use tokio::time::Instant;

use crate::consensus::membership::{PROMOTION_LAG_MAX_ENTRIES, matched_index};
use crate::consensus::observe::{self, Metrics};
use crate::service::reconfiguration::join::Admissions;
use crate::service::unreadable;

/// Time for which a learner must have been caught up and reachable without a break before it becomes a voter.
/// A voter that comes and goes would weaken the quorum.
const PROMOTION_AFTER_MS: u64 = 3_000;

/// Time without an answer after which a member is silent, unless two election timeouts are longer. Silence alone removes nobody.
const SILENT_AFTER_MS: u64 = 3_000;

pub(super) fn view(
    admissions: &Admissions,
    metrics: &Metrics,
    contacts: &BTreeMap<NodeId, Contact>,
    mut declarations: BTreeMap<NodeId, Declaration>,
) -> Result<View, KvError> {
    let (replica, membership) = (&admissions.replica, &metrics.membership_config);
    let recorded: BTreeMap<_, _> = replica.recorded_members().map_err(unreadable)?.into_iter().collect();
    let mut members = BTreeMap::new();
    for (&id, info) in membership.nodes() {
        let declaration = declarations.remove(&id);
        let least = if declaration.is_some() { Contact::Doubtful } else { Contact::Silent };
        let unrecorded = || Machine { node_id: id, ..Machine::default() };
        let seen = Seen {
            id,
            info: info.clone(),
            contact: contacts[&id].max(least),
            admitted: recorded.get(&id).copied().flatten(),
            boot: replica.peers.process_of(&info.public_key).map(|process| process.boot),
            declaration,
            machine: admissions.machine(&info.public_key)?.unwrap_or_else(unrecorded),
        };
        members.insert(id, seen);
    }
    Ok(View {
        leader: metrics.id,
        version: replica.cluster_version()?,
        is_joint: membership.get_joint_config().len() > 1,
        voters: membership.voter_ids().collect(),
        members,
        departures: replica.reader.departures().map_err(unreadable)?,
        admitted_by_list: Default::default(),
        now_ms: replica.reader.clock().now_ms(),
    })
}

/// Since when this leader has known each member, and since when that has been caught up.
#[derive(Default)]
pub(super) struct Contacts(BTreeMap<NodeId, (Instant, Option<Instant>)>);

impl Contacts {
    pub fn update(&mut self, metrics: &Metrics, election_timeout: Duration) -> BTreeMap<NodeId, Contact> {
        let now = Instant::now();
        let close = metrics.last_log_index.unwrap_or(0).saturating_sub(PROMOTION_LAG_MAX_ENTRIES);
        let silent_after = Duration::from_millis(SILENT_AFTER_MS).max(election_timeout * 2);
        self.0.retain(|id, _| metrics.membership_config.get_node(id).is_some());
        let mut contact = |id: NodeId| {
            let (known, caught_up) = self.0.entry(id).or_insert((now, None));
            let answers = observe::answers(metrics, id, election_timeout);
            *caught_up =
                (answers && matched_index(metrics, id) >= Some(close)).then(|| caught_up.unwrap_or(now));
            match *caught_up {
                Some(since) if now - since >= Duration::from_millis(PROMOTION_AFTER_MS) => Contact::Steady,
                _ if answers => Contact::Answers,
                _ if now - *known < silent_after || observe::answers(metrics, id, silent_after) => {
                    Contact::Doubtful
                }
                _ => Contact::Silent,
            }
        };
        metrics.membership_config.nodes().map(|(id, _)| (*id, contact(*id))).collect()
    }
}
