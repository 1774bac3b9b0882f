//! Builds the reconciler's `View` of the cluster from Raft's metrics, the replicated state and the members'
//! reports.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use aspen_membership::reconciler::contacts::{Progress, Sample};
use aspen_membership::reconciler::report::Report;
use aspen_membership::reconciler::view::{Contact, Seen, View};
use aspen_model::{KvError, NodeId};
use aspen_raft::consensus::membership::matched_index;
use aspen_raft::consensus::observe::{self, Metrics};
use aspen_store::mvcc::machine::Machine;

use crate::leader::reconfiguration::join::Admissions;
use crate::leader::reconfiguration::promotion::condition;
use crate::replica::Replica;
use crate::unreadable;

pub(super) fn view(
    admissions: &Admissions,
    metrics: &Metrics,
    contacts: &BTreeMap<NodeId, Contact>,
    reports: &BTreeMap<NodeId, Report>,
) -> Result<View, KvError> {
    let replica = &admissions.replica;
    let membership = &metrics.membership_config;
    let recorded: BTreeMap<_, _> = replica.recorded_members().map_err(unreadable)?.into_iter().collect();
    let mut members = BTreeMap::new();
    let disk = replica.disk.status(Instant::now());
    for (&id, info) in membership.nodes() {
        let declaration = reports.get(&id).map(|report| report.declaration.clone());
        let least = if declaration.is_some() { Contact::Doubtful } else { Contact::Silent };
        let unrecorded = || Machine { node_id: id, ..Machine::default() };
        let seen = Seen {
            id,
            info: info.clone(),
            contact: contacts[&id].max(least),
            lacks_space: condition(replica, reports, id).lacks_space(&disk),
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

pub(super) fn sample(
    replica: &Replica,
    metrics: &Metrics,
    reports: &BTreeMap<NodeId, Report>,
    now: Duration,
) -> Sample {
    let progress = |id| Progress {
        unheard_for: observe::unheard_for(metrics, id),
        matched_index: matched_index(metrics, id),
        condition: condition(replica, reports, id),
    };
    Sample {
        now,
        election_timeout: Duration::from_millis(replica.timings.election_timeout_max_ms),
        committed_index: metrics.local_committed.map_or(0, |committed| committed.index),
        disk: replica.disk.status(Instant::now()),
        members: metrics.membership_config.nodes().map(|(id, _)| (*id, progress(*id))).collect(),
    }
}
