//! Answers the machines that have asked for new node IDs since the reconciler's last round, and assigns the
//! IDs.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use aspen_membership::application::{ApplyCall, Decision};
use aspen_membership::reconciler::step::Step;
use aspen_membership::reconciler::verdict::{Dossier, Verdict, verdict};
use aspen_membership::reconciler::view::{Seen, View};
use aspen_model::status::Finding;
use aspen_model::{Admission, ClusterError, ClusterVersion, Joiner, KvError, NodeId, PublicKey, limits};
use aspen_store::integrity::log_lineage::Relation;
use tokio::time::Instant;

use super::count_step;
use crate::leader::reconfiguration::applications::Pending;
use crate::{Services, unreadable};

/// How long `aspen doctor` keeps showing a machine as waiting after its last request for a node ID. A machine
/// that is still waiting repeats its request several times within this period.
const REPORTED_FOR: Duration = Duration::from_secs(15);

/// Lifetime of the join ticket that the leader issues when it admits a machine without one. The machine
/// itself has generated the ticket's secret. The lifetime is long enough to outlast a change of leader.
const TICKET_TTL_MS: u64 = 60_000;

/// What a leader remembers about the machines that have asked for new node IDs.
#[derive(Default)]
pub(super) struct Applicants {
    waiting: BTreeMap<PublicKey, (Finding, Instant)>,
    /// The node IDs that appear in the configured member lists but were never assigned. This set is needed
    /// because the replicated state records only the highest assigned ID. Machines join in any order, so
    /// lower IDs may still be free.
    unused: BTreeSet<NodeId>,
    /// The nodes that this leader has admitted because the configured member lists named them. See
    /// [`View::admitted_by_list`].
    pub by_list: BTreeSet<NodeId>,
}

impl Applicants {
    /// Answers the machines' requests for node IDs in `pending`. A request that needs a membership change
    /// first, such as the removal of the machine's old ID, is queued again for the next round. Returns the
    /// change that the first such request needs.
    pub async fn decide(
        &mut self,
        services: &Services,
        view: &View,
        pending: Vec<Pending>,
    ) -> Result<Option<Step>, ClusterError> {
        self.note_unused(services, view)?;
        self.waiting.retain(|_, (_, at)| at.elapsed() < REPORTED_FOR);
        let mut release = None;
        for (call, reply) in pending {
            let key = call.application.joiner.public_key;
            let dossier = dossier(services, view, &call).await?;
            self.waiting.remove(&key);
            let decision = match verdict(view, &call, &dossier) {
                Verdict::Take(step) => {
                    release.get_or_insert(step);
                    services.reconfiguration.applications.push((call, reply));
                    continue;
                }
                Verdict::Admit { wants_vote, by_ticket } => {
                    let joiner = Joiner { wants_vote, ..call.application.joiner };
                    let call = ApplyCall { ticket: call.ticket.filter(|_| by_ticket), ..call };
                    let node_id = self.admit(services, view, &call, joiner, &dossier).await;
                    node_id.map(|node_id| Decision::Admitted { node_id, by_ticket })
                }
                Verdict::Wait(finding) => {
                    self.waiting.insert(key, (finding.clone(), Instant::now()));
                    Ok(Decision::Wait { reason: finding.message, action: finding.action })
                }
                Verdict::Refuse(decision, finding) => {
                    self.waiting.insert(key, (finding, Instant::now()));
                    Ok(decision)
                }
                Verdict::Answer(decision) => Ok(decision),
            };
            reply.send(decision).ok();
        }
        Ok(release)
    }

    pub fn findings(&self) -> impl Iterator<Item = Finding> {
        self.waiting.values().map(|(finding, _)| finding.clone())
    }

    fn note_unused(&mut self, services: &Services, view: &View) -> Result<(), KvError> {
        let listed = view.voting().filter_map(Seen::list).flatten().filter_map(|listed| listed.node_id);
        let reader = &services.replica.reader;
        let admitted = reader.admitted().map_err(unreadable)?.into_iter().map(|(id, _)| id);
        let former = reader.former_ids().map_err(unreadable)?.into_values();
        let used: BTreeSet<NodeId> = view.members.keys().copied().chain(admitted).chain(former).collect();
        let is_unused =
            |id: &NodeId| Some(id) > used.last() || self.unused.contains(id) && !used.contains(id);
        self.by_list.retain(|id| used.contains(id));
        self.unused = listed.filter(is_unused).collect();
        Ok(())
    }

    async fn admit(
        &mut self,
        Services { reconfiguration, audit, .. }: &Services,
        view: &View,
        call: &ApplyCall,
        joiner: Joiner,
        dossier: &Dossier,
    ) -> Result<NodeId, ClusterError> {
        let admissions = &reconfiguration.admissions;
        let hash = call.ticket.unwrap_or(call.own_secret);
        if let Some((node_id, pending)) = dossier.pending
            && (pending.ticket, pending.incarnation) == (Some(hash), joiner.incarnation)
        {
            return Ok(node_id);
        }
        if call.ticket.is_none() {
            admissions.issue_ticket(hash, TICKET_TTL_MS, 1).await.into_result(limits::REQUEST_TIMEOUT_MS)?;
        }
        let listed = view.declared_key(joiner.public_key).and_then(|listed| listed.node_id);
        let is_first = dossier.former.is_none() && view.version >= ClusterVersion::FOURTH;
        let redemption = match listed.filter(|id| is_first && self.unused.remove(id)) {
            Some(node_id) => Admission::redeem_listed(&hash, &joiner, node_id),
            None => Admission::redeem(&hash, &joiner),
        };
        let node_id = admissions.propose(redemption).await.into_result(limits::REQUEST_TIMEOUT_MS)?;
        self.by_list.extend(view.declared_key(joiner.public_key).map(|_| node_id));
        count_step("admit");
        audit.note(
            "leader",
            "member admit",
            &format!("node {node_id} with key {}", joiner.public_key.short()),
        );
        Ok(node_id)
    }
}

async fn dossier(services: &Services, view: &View, call: &ApplyCall) -> Result<Dossier, KvError> {
    let reader = &services.replica.reader;
    let key = call.application.joiner.public_key;
    let mut pending = reader
        .admitted()
        .map_err(unreadable)?
        .into_iter()
        .filter(|(_, it)| it.public_key == key && !it.is_member);
    let open = reader.open_secrets(view.now_ms).map_err(unreadable)?;
    let has_diverged = has_diverged(services, call).await?;
    let has_same_history = has_same_history(services, call).await?;
    let former = reader.former_ids().map_err(unreadable)?;
    let owner = call.application.held.owner;
    Ok(Dossier {
        former: former.get(&key).copied(),
        is_owner_removed: owner.is_some_and(|(id, _)| former.values().any(|former| *former == id)),
        machine: services.reconfiguration.admissions.machine(&key)?,
        pending: pending
            .find(|(_, it)| it.ticket.is_some_and(|hash| reader.knows_ticket(&hash).unwrap_or(false))),
        has_open_ticket: call.ticket.is_some_and(|hash| open.contains(&hash)),
        has_diverged,
        has_same_history,
    })
}

/// Whether the machine that asks for a node ID has committed an entry that is missing from this leader's
/// history.
async fn has_diverged(services: &Services, call: &ApplyCall) -> Result<bool, KvError> {
    let Some(position) = call.committed() else { return Ok(false) };
    let guard = services.replica.peers.guard().expect("a node that takes applications has a guard");
    Ok(guard.history().relation(&position).await.map_err(unreadable)? != Relation::Contains)
}

/// Whether a machine that is considered diverged actually has the same history as this leader. That is so if
/// this leader has applied the machine's last entry, and the log hashes at that entry match. Returns false if
/// this leader has purged that entry, because it then has no hash to compare.
async fn has_same_history(services: &Services, call: &ApplyCall) -> Result<bool, KvError> {
    let applied = services.replica.reader.applied_index();
    let Some(end) = call.whole_history().filter(|end| Some(end.log_id.index) <= applied) else {
        return Ok(false);
    };
    let guard = services.replica.peers.guard().expect("a node that takes applications has a guard");
    Ok(guard.history().position(end.log_id).await.map_err(unreadable)? == end)
}
