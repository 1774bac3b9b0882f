//! The decisions of node 1, one of three voters. Node N has the key N, and its first process drew the number
//! N.

use std::path::Path;

use aspen_model::{ClusterVersion, NodeInfo};
use aspen_store::integrity::log_lineage::Relation;
use aspen_store::types::{TypeConfig, Vote};
use openraft::Membership;

use super::*;
use crate::lineage::findings::Setting;
use crate::lineage::testimony::Lead;

const SECOND: Duration = Duration::from_secs(1);
const TIMING: Timing = Timing {
    ask: Duration::from_secs(2),
    heartbeat: Duration::from_millis(200),
    lease: Duration::from_millis(800),
};

pub(crate) fn entry(term: u64, index: u64) -> LogId {
    openraft::testing::log_id::<TypeConfig>(term, NodeId(1), index)
}

fn key(node: u64) -> PublicKey {
    PublicKey([u8::try_from(node).unwrap(); 32])
}

fn cluster(number: u8) -> ClusterId {
    format!("00000000-0000-4000-8000-0000000000{number:02x}").parse().unwrap()
}

/// A member that has committed its whole log, up to this index of term 2.
pub(crate) fn introduction(node: u64, index: u64) -> Introduction {
    let end = Some(entry(2, index));
    let reached = DurablePosition { log: end, vote: Some(Vote::new_committed(2, NodeId(1))) };
    let process =
        Process { incarnation: node, starts: 1, boot: node, supports: ClusterVersion::NEWEST, reached };
    let testimony = Testimony {
        stage: Stage::Member,
        prospect: Prospect::CanWin,
        end,
        committed: end.map(Position::from),
        membership: Some(entry(1, 1)),
        revision: Revision(index),
        proofs: BTreeSet::new(),
        response: None,
    };
    Introduction {
        node_id: NodeId(node),
        cluster_id: Some(cluster(1)),
        process,
        boots: vec![node],
        testimony: Some(testimony),
    }
}

impl Introduction {
    fn restarted(mut self, boot: u64) -> Self {
        (self.process.starts, self.process.boot) = (self.process.starts + 1, boot);
        self.boots.insert(0, boot);
        self
    }

    fn with(mut self, change: impl FnOnce(&mut Testimony)) -> Self {
        change(self.testimony.as_mut().unwrap());
        self
    }
}

struct Node {
    own: Own,
    machine: Participation,
}

impl Node {
    /// It has just started with entries up to 10, and has heard as much from the first process of node 2.
    fn among(voters: &[u64]) -> Self {
        let nodes: BTreeMap<_, _> = voters
            .iter()
            .map(|id| (NodeId(*id), NodeInfo { public_key: key(*id), ..NodeInfo::default() }))
            .collect();
        let membership = Membership::new(vec![nodes.keys().copied().collect()], nodes).unwrap();
        let own = Own {
            now: Instant::now(),
            introduction: Introduction { testimony: None, ..introduction(1, 10) },
            end: Some(entry(2, 10)),
            committed: Some(entry(2, 10)),
            revision: Revision(10),
            membership: Arc::new(StoredMembership::new(Some(entry(1, 1)), membership)),
            committed_membership: Some(entry(1, 1)),
            leads: false,
            has_leader: false,
            has_caught_up: false,
            is_electable: true,
            heard_at: BTreeMap::new(),
        };
        let processes = vec![(key(2), introduction(2, 10).process)];
        Self { machine: Participation::new(&own, TIMING, Proofs::default(), processes), own }
    }

    fn new() -> Self {
        Self::among(&[1, 2, 3])
    }

    fn restart(&mut self) {
        self.own.introduction = self.own.introduction.clone().restarted(77);
        self.machine = Participation::new(&self.own, TIMING, self.machine.to_store(), Vec::new());
    }

    fn after(&mut self, time: Duration, event: Event<'_>) -> Stage {
        self.own.now += time;
        self.machine.step(&self.own, event);
        self.machine.stage()
    }

    fn actions(&mut self, other: &Introduction, change: impl FnOnce(&mut Meeting<'_>)) -> Vec<Action> {
        self.own.now += Duration::from_millis(1);
        let committed = other.testimony.as_ref().and_then(|it| it.committed).map(|it| it.log_id);
        let mut meeting = Meeting {
            key: key(other.node_id.0),
            other,
            began: self.own.now,
            admitted: Some(other.node_id),
            incarnation: Some(other.node_id.0),
            is_unknown: false,
            version: ClusterVersion::NEWEST,
            acknowledged: None,
            relation: Some(if committed <= self.own.end { Relation::Contains } else { Relation::Lacks }),
            is_read_unfinished: false,
            is_connected: false,
            has_waited: false,
        };
        change(&mut meeting);
        self.machine.step(&self.own, Event::Met(&meeting))
    }

    fn meets_so(&mut self, other: &Introduction, change: impl FnOnce(&mut Meeting<'_>)) -> Verdict {
        match self.actions(other, change).pop() {
            Some(Action::Answer(verdict, _)) => verdict,
            last => panic!("a meeting ends with its answer, not with {last:?}"),
        }
    }

    fn meets(&mut self, other: &Introduction) -> Verdict {
        self.meets_so(other, |_| {})
    }

    /// Meets processes of these nodes that serve another history.
    fn meets_fork(&mut self, nodes: &[u64]) -> Stage {
        for node in nodes {
            let serving = introduction(*node, 9).restarted(20).with(|it| it.prospect = Prospect::Serves);
            self.meets_so(&serving, |it| it.relation = Some(Relation::Twin));
        }
        self.machine.stage()
    }

    fn says(&self) -> String {
        format!("{:?}", self.machine.findings(&self.own, Setting { dir: Path::new("/data"), has_list: true }))
    }
}

fn against_itself() -> Proof {
    Proof { node_id: NodeId(1), starts: 1, boot: 1, known_boot: 9, witness: NodeId(3) }
}

#[test]
fn a_proof_is_stored_and_lasts_when_the_log_has_caught_up() {
    let mut node = Node::new();
    let actions = node.actions(&introduction(2, 8).restarted(20), |_| {});
    let refusal = Verdict::Refuse(Refusal::RolledBack(NodeId(2)));
    assert!(
        matches!(&actions[..], [Action::Store, Action::Ask, Action::Report(_), Action::Answer(it, _)] if *it == refusal)
    );
    assert!(node.machine.is_untold(&key(3)));
    node.restart();
    assert_eq!(node.meets(&introduction(2, 10).restarted(20).restarted(21)), refusal);
    assert_eq!(
        node.meets(&introduction(2, 10).restarted(22)),
        Verdict::Accept,
        "the right volume lacks the refused start"
    );
}

#[test]
fn a_node_that_is_shown_a_proof_never_takes_part_again() {
    let mut node = Node::new();
    let actions = node.actions(&introduction(3, 12).with(|it| it.proofs = [against_itself()].into()), |_| {});
    assert_eq!(actions[..2], [Action::Store, Action::Disconnect(key(2))]);
    node.restart();
    node.own.has_caught_up = true;
    assert_eq!(node.after(SECOND * 100, Event::Asked), Stage::Barred);
    assert!(!node.machine.supports(&node.own, Some(entry(9, 99))));
    node.own.introduction.cluster_id = Some(cluster(2));
    node.restart();
    assert_eq!(node.after(SECOND, Event::Asked), Stage::Member, "a recovery ends the proof");
}

#[test]
fn a_node_of_another_cluster_changes_nothing() {
    let mut node = Node::new();
    let foreign = introduction(2, 3).restarted(20).with(|it| it.proofs = [against_itself()].into());
    let actions = node
        .actions(&Introduction { cluster_id: Some(cluster(2)), ..foreign }, |it| it.incarnation = Some(7));
    assert!(matches!(&actions[..], [Action::Answer(Verdict::Refuse(Refusal::OtherCluster { .. }), _)]));
    node.after(SECOND, Event::Foreign(key(2), NodeId(2), cluster(2)));
    assert!(node.says().contains("other_cluster"));
    assert_eq!(node.after(SECOND * 5, Event::Asked), Stage::Member);
    assert_eq!(node.says(), "[]");
}

#[test]
fn a_witness_that_the_others_have_left_behind_bars_nobody_and_stops() {
    let mut node = Node::new();
    node.after(SECOND, Event::Asked);
    let serving = |id| introduction(id, 9).restarted(20).with(|it| it.prospect = Prospect::Serves);
    assert_eq!(
        node.meets_so(&serving(2), |it| it.relation = Some(Relation::Twin)),
        Verdict::Refuse(Refusal::Differs)
    );
    assert!(node.says().contains("members_differ") && !node.machine.stage().is_excluded());
    node.meets_so(&serving(3), |it| it.relation = Some(Relation::Twin));
    assert_eq!((node.machine.stage(), node.machine.proofs().known.len()), (Stage::Diverged, 0));
    assert!(node.says().contains("revision 10") && node.says().contains("mv /data /data.old"));

    let mut later = introduction(2, 500).restarted(20);
    later.process.starts = 1;
    assert_eq!(Node::new().meets(&later), Verdict::Accept, "it has forgotten a start, and has gone on since");
}

#[test]
fn a_history_with_an_older_membership_stops_no_node() {
    for (membership, has_diverged) in [(entry(1, 0), false), (entry(1, 1), true)] {
        let mut node = Node::new();
        for id in [2, 3] {
            let serving = introduction(id, 9)
                .restarted(20)
                .with(|it| (it.prospect, it.membership) = (Prospect::Serves, Some(membership)));
            node.meets_so(&serving, |it| it.relation = Some(Relation::Twin));
        }
        assert_eq!(node.after(SECOND, Event::Asked) == Stage::Diverged, has_diverged);
    }
}

#[test]
fn a_member_is_asked_until_it_shows_the_proof_or_has_another_history() {
    let answer = |differs| {
        introduction(3, 10).with(|it| it.response = Some(Response { differs, ..Response::default() }))
    };
    for differs in [false, true] {
        let mut node = Node::new();
        node.meets(&introduction(2, 8).restarted(20));
        node.meets(&answer(differs));
        assert_eq!(node.machine.is_untold(&key(3)), !differs);
        let known = node.machine.proofs().known.clone();
        node.meets(&answer(false).with(|it| it.proofs = known));
        assert!(!node.machine.is_untold(&key(3)));
    }
}

#[test]
fn proofs_against_removed_nodes_are_evicted_first_and_then_the_oldest_of_the_node_with_most() {
    let against =
        |node, starts| Proof { node_id: NodeId(node), starts, boot: 100 + starts, ..against_itself() };
    let newer = (2..).take(PROOFS_MAX_COUNT - 1).map(|starts| against(3, starts));
    let kept: BTreeSet<Proof> = newer.chain([against(2, 1)]).collect();
    let all: BTreeSet<Proof> = kept.iter().copied().chain([against(3, 1), against(9, 1)]).collect();
    let mut node = Node::new();
    node.meets(&introduction(3, 10).with(|it| it.proofs = all));
    assert_eq!(node.machine.proofs().known, kept);
}

#[test]
fn the_proof_of_a_witness_that_this_log_has_left_behind_is_ignored() {
    let mut node = Node::new();
    node.own.end = Some(entry(3, 11));
    let witness = introduction(3, 12).with(|it| it.proofs = [against_itself()].into());
    node.meets_so(&witness, |it| it.relation = Some(Relation::Lacks));
    assert_eq!(node.after(SECOND, Event::Asked), Stage::Member);
}

#[test]
fn a_starting_node_defers_to_a_longer_log_while_that_answers_and_can_win() {
    let mut node = Node::new();
    assert!(!node.machine.supports(&node.own, Some(entry(9, 99))), "it has not asked yet");
    node.meets(&introduction(3, 12));
    assert_eq!(node.after(SECOND, Event::Asked), Stage::Deferring);
    assert_eq!([11, 12].map(|index| node.machine.supports(&node.own, Some(entry(2, index)))), [false, true]);
    assert_eq!(node.after(SECOND * 5, Event::Tick), Stage::Member, "it no longer answers");
    for expected in [Stage::Deferring, Stage::Member] {
        node.meets(&introduction(3, 12).with(|it| it.prospect = Prospect::NoQuorum));
        assert_eq!(node.after(SECOND, Event::Tick), expected);
    }
}

#[test]
fn a_build_that_is_too_old_delays_no_election_but_can_prove_a_rollback() {
    let mut old = introduction(3, 12);
    old.process.supports = ClusterVersion::SIXTH;
    let at_its_version = |meeting: &mut Meeting<'_>| meeting.version = ClusterVersion::SIXTH;
    let mut node = Node::new();
    node.meets_so(&old, at_its_version);
    assert_eq!(node.after(SECOND, Event::Asked), Stage::Member);

    let mut node = Node::new();
    node.meets_so(&old.with(|it| it.proofs = [against_itself()].into()), at_its_version);
    assert_eq!(node.after(SECOND, Event::Asked), Stage::Barred);
}

#[test]
fn only_time_without_a_leader_ends_the_deferring() {
    let mut node = Node::new();
    for (has_leader, seconds, expected) in
        [(true, 60, Stage::Deferring), (false, 29, Stage::Deferring), (false, 2, Stage::Member)]
    {
        node.own.has_leader = has_leader;
        for _ in 0..seconds {
            node.meets(&introduction(3, 12));
            node.after(SECOND, Event::Asked);
        }
        assert_eq!(node.machine.stage(), expected);
    }
}

#[test]
fn a_leader_ends_the_asking_unless_a_voter_may_know_better() {
    let led = |lead| {
        introduction(2, 10)
            .with(|it| it.response = Some(Response { lead: Some(lead), ..Response::default() }))
    };
    for (lead, stage) in [
        (Lead::HasQuorum, Stage::Member),
        (Lead::Awaits(BTreeSet::new()), Stage::Member),
        (Lead::Awaits([NodeId(3)].into()), Stage::Asking),
    ] {
        let mut node = Node::new();
        node.meets(&led(lead));
        assert_eq!(node.after(TIMING.heartbeat, Event::Tick), stage);
    }
    let mut leader = Node::new();
    (leader.own.leads, leader.own.has_caught_up) = (true, true);
    let began = leader.own.now;
    leader.after(SECOND * 10, Event::Asked);
    let mut lead = |seconds: [u32; 2]| {
        leader.own.heard_at =
            [2, 3].map(NodeId).into_iter().zip(seconds.map(|it| began + SECOND * it)).collect();
        leader.machine.lead(&leader.own, NodeId(2)).unwrap()
    };
    assert_eq!(lead([9, 10]), Lead::HasQuorum);
    assert_eq!(lead([9, 5]), Lead::Awaits(BTreeSet::new()), "node 3 was down before");
    assert_eq!(lead([5, 5]), Lead::Awaits([NodeId(3)].into()), "the two may have elected another leader");
}

#[test]
fn a_copy_waits_while_its_original_answers() {
    let (mut witness, copy) =
        (Node::new(), introduction(2, 10).restarted(20).with(|it| it.stage = Stage::Asking));
    witness.own.heard_at.insert(NodeId(2), witness.own.now);
    assert!(matches!(witness.meets_so(&copy, |it| it.is_connected = true), Verdict::Wait(_)));
    let waited = |it: &mut Meeting<'_>| (it.is_connected, it.has_waited) = (true, true);
    assert_eq!(witness.meets_so(&copy, waited), Verdict::Refuse(Refusal::Copy));
    witness.own.now += SECOND;
    assert_eq!(witness.meets_so(&copy, waited), Verdict::Accept, "it was an ordinary restart");

    let mut node = Node::new();
    let response = Response { hears_predecessor: true, ..Response::default() };
    node.meets(&introduction(3, 10).with(|it| it.response = Some(response)));
    assert_eq!(node.after(SECOND, Event::Asked), Stage::Disputed);
    assert!(node.machine.is_taken_for_copy());
    assert_eq!(node.after(SECOND * 5, Event::Tick), Stage::Member);
}

#[test]
fn a_sole_voter_stops_only_for_a_node_from_its_own_future() {
    let stage = |other: Introduction, relation, is_unknown| {
        let mut node = Node::among(&[1]);
        node.meets_so(&other, |it| {
            (it.admitted, it.relation, it.is_unknown) = (None, Some(relation), is_unknown);
        });
        node.after(SECOND, Event::Asked)
    };
    assert_eq!(stage(introduction(3, 30), Relation::Lacks, true), Stage::Barred);
    assert_eq!(stage(introduction(3, 5), Relation::Twin, true), Stage::Barred, "it has written since");
    assert_eq!(
        stage(introduction(3, 9), Relation::Contains, true),
        Stage::Member,
        "its addition was never committed"
    );
    assert_eq!(
        stage(introduction(3, 5), Relation::Twin, false),
        Stage::Member,
        "a former member has diverged"
    );
    let grown = introduction(3, 9).with(|it| it.membership = Some(entry(1, 5)));
    assert_eq!(stage(grown, Relation::Contains, true), Stage::Barred, "it has purged that index since");
}

#[test]
fn the_newest_directory_is_named_when_proofs_leave_no_majority() {
    let mut node = Node::new();
    node.meets(&introduction(2, 8).restarted(20));
    assert_eq!(node.says(), "[]");
    let proof = Proof { node_id: NodeId(3), starts: 1, boot: 3, known_boot: 3, witness: NodeId(2) };
    node.meets(&introduction(3, 9).with(|it| it.proofs = [proof].into()));
    assert!(
        node.says().contains("no majority: 2, 3") && node.says().contains("`aspen-node recover` on node 1")
    );
}

#[test]
fn a_barred_sole_voter_is_not_named_for_a_recovery() {
    let mut node = Node::among(&[1]);
    node.meets_so(&introduction(3, 5), |it| (it.relation, it.is_unknown) = (Some(Relation::Twin), true));
    node.restart();
    assert!(node.says().contains("was rolled back") && !node.says().contains("has the newest data"));
    assert!(node.says().contains("the only copy") && !node.says().contains("new ID by itself"));
}

#[test]
fn copies_outvote_no_node_while_an_original_agrees_with_it() {
    let mut node = Node::new();
    assert_eq!(node.meets_fork(&[2, 3]), Stage::Asking);
    node.meets(&introduction(2, 10));
    node.after(SECOND, Event::Asked);
    assert_eq!(node.meets_fork(&[2, 3]), Stage::Member);
    assert!(node.says().contains("members_differ"));
    node.own.now += TIMING.fresh();
    assert_eq!(node.meets_fork(&[2, 3]), Stage::Diverged);
}

#[test]
fn copies_outvote_no_follower_of_a_leader_and_none_during_an_election() {
    let mut node = Node::among(&[1, 2, 3, 4, 5]);
    for has_leader in [true, false] {
        node.own.has_leader = has_leader;
        node.after(SECOND, Event::Asked);
        assert_eq!(node.meets_fork(&[2, 3, 4, 5]), Stage::Member);
    }
}

#[test]
fn a_copy_with_a_longer_history_does_not_make_its_original_look_behind() {
    let mut node = Node::new();
    node.meets(&introduction(2, 50).restarted(20));
    assert_eq!(node.meets(&introduction(2, 10)), Verdict::Accept);
}

#[test]
fn a_longer_history_of_an_earlier_term_differs_and_is_no_rollback() {
    let mut node = Node::new();
    (node.own.end, node.own.committed) = (Some(entry(3, 11)), Some(entry(3, 11)));
    node.meets(&introduction(2, 10).restarted(20));
    let verdict = node.meets_so(&introduction(2, 50), |it| it.relation = Some(Relation::Lacks));
    assert_eq!((verdict, node.machine.proofs().known.len()), (Verdict::Refuse(Refusal::Differs), 0));
}

#[test]
fn a_witness_that_cannot_read_its_log_bars_a_node_unless_that_serves() {
    for (prospect, refusal) in
        [(Prospect::NoQuorum, Refusal::RolledBack(NodeId(2))), (Prospect::Serves, Refusal::Again)]
    {
        let behind = introduction(2, 8).restarted(20).with(|it| it.prospect = prospect);
        assert_eq!(Node::new().meets_so(&behind, |it| it.relation = None), Verdict::Refuse(refusal));
    }
}

#[test]
fn a_node_that_is_excluded_during_a_comparison_does_not_accuse_the_leader() {
    let diverged = Event::Compared(key(3), NodeId(3), Outcome::Diverged);
    for (meanwhile, accuses) in [(Event::Tick, true), (Event::Copy, false), (diverged, false)] {
        let mut node = Node::new();
        assert_eq!(node.meets(&introduction(2, 10)), Verdict::Accept);
        node.after(SECOND, meanwhile);
        node.after(SECOND, Event::Compared(key(2), NodeId(2), Outcome::LeaderRolledBack));
        assert_eq!(node.machine.proofs().known.iter().any(|proof| proof.node_id == NodeId(2)), accuses);
    }
}

#[test]
fn a_divergence_ends_with_the_next_start_unless_a_proof_binds_the_node() {
    for (proofs, stage) in [(BTreeSet::new(), Stage::Asking), ([against_itself()].into(), Stage::Barred)] {
        let mut node = Node::new();
        node.after(SECOND, Event::Compared(key(2), NodeId(2), Outcome::Diverged));
        node.meets(&introduction(2, 8).restarted(20));
        assert!(node.machine.proofs().known.is_empty(), "a diverged node is no witness");
        node.restart();
        node.meets(&introduction(3, 10).with(|it| it.proofs = proofs));
        node.machine.end_divergence();
        assert_eq!(node.after(SECOND, Event::Asked), Stage::Diverged);
        node.restart();
        assert_eq!(node.machine.stage(), stage);
    }
}

#[test]
fn a_copy_that_a_leader_has_found_stays_barred() {
    let mut node = Node::new();
    assert_eq!(node.after(SECOND, Event::Copy), Stage::Barred);
    node.machine.end_divergence();
    assert!(node.machine.to_store().exclusion.is_some() && node.says().contains("its original"));
}

#[test]
fn barred_copies_call_for_no_recovery_while_their_originals_agree() {
    let mut node = Node::new();
    for id in [2, 3] {
        node.meets(&introduction(id, 10).restarted(20));
        assert_eq!(
            node.meets(&introduction(id, 8).restarted(30)),
            Verdict::Refuse(Refusal::RolledBack(NodeId(id)))
        );
    }
    assert_eq!(node.says(), "[]");
}

#[test]
fn the_end_of_a_divergence_drops_only_the_proofs_that_the_node_has_made_against_others() {
    let proof = |node, witness| Proof { node_id: NodeId(node), witness: NodeId(witness), ..against_itself() };
    let mut node = Node::new();
    node.after(SECOND, Event::Compared(key(2), NodeId(2), Outcome::Diverged));
    node.machine.proofs.known = [proof(1, 1), proof(2, 1), proof(2, 3)].into();
    assert_eq!(node.machine.to_store().known.len(), 3);
    node.machine.end_divergence();
    assert_eq!(node.machine.to_store().known, BTreeSet::from([proof(1, 1), proof(2, 3)]));
}

#[test]
fn an_uncompared_caller_leaves_the_evidence_about_its_original() {
    // With one start, the caller has forgotten the known process, and has outgrown it.
    for (starts, relation) in [(1, Some(Relation::Lacks)), (1, None), (2, None)] {
        let (mut node, mut caller) = (Node::new(), introduction(2, 50).restarted(20));
        caller.process.starts = starts;
        let known = |node: &Node| node.machine.evidence[&key(2)].known.map(|it| it.boot);
        assert_eq!(node.meets_so(&caller, |it| it.relation = relation), Verdict::Accept);
        assert_eq!(known(&node), Some(2));
        node.own.end = Some(entry(2, 50));
        assert_eq!(node.meets(&caller), Verdict::Accept, "the witness has caught up with the same history");
        assert_eq!(known(&node), Some(20));
    }
}

#[test]
fn a_witness_whose_read_times_out_makes_no_proof() {
    let (mut node, behind) = (Node::new(), introduction(2, 8).restarted(20));
    let verdict = node.meets_so(&behind, |it| (it.relation, it.is_read_unfinished) = (None, true));
    assert_eq!((verdict, node.machine.proofs().known.len()), (Verdict::Refuse(Refusal::Again), 0));
}

#[test]
fn an_excluded_node_advises_to_stop_copies_before_any_destructive_step() {
    for (exclusion, first, later) in [
        (Exclusion::RolledBack { witness: NodeId(1) }, "remove no member", "member remove 1"),
        (Exclusion::Diverged { other: NodeId(2), revision: None }, "stop all copies first", "`mv "),
    ] {
        let mut node = Node::new();
        node.machine.proofs.exclusion = Some(exclusion);
        let advice = node.says();
        assert!(advice.find(first).unwrap() < advice.find(later).unwrap(), "{advice}");
    }
}

/// Node 2 as it runs in a restore drill: it has started once more than its original, and has voted in a
/// higher term.
fn copy_in_a_drill() -> Introduction {
    let mut copy = introduction(2, 11).restarted(20).with(|it| it.response = Some(Response::default()));
    copy.process.reached.vote = Some(Vote::new_committed(3, NodeId(2)));
    copy
}

#[test]
fn a_barred_node_accuses_no_original_by_what_it_sees_in_a_drill() {
    let barring = copy_in_a_drill().with(|it| it.proofs = [against_itself()].into());
    for (is_barred_before, copy) in [(true, copy_in_a_drill()), (false, barring)] {
        let mut node = Node::new();
        if is_barred_before {
            node.after(SECOND, Event::Copy);
        }
        node.meets(&copy);
        let further = introduction(2, 50).process.reached;
        assert_eq!(node.after(SECOND, Event::Told { key: key(2), boot: 2, reached: further }), Stage::Barred);
        assert_eq!(Vec::from_iter(node.machine.processes()), [(key(2), introduction(2, 10).process)]);
        node.meets(&introduction(2, 12));
        assert!(node.machine.proofs().known.iter().all(|proof| proof.node_id == NodeId(1)));
    }
}

#[test]
fn a_barred_node_passes_on_only_the_proofs_and_the_evidence_that_it_had_before() {
    let against_3 = |boot| Proof { node_id: NodeId(3), boot, witness: NodeId(2), ..against_itself() };
    let mut node = Node::new();
    node.meets(&introduction(2, 10).with(|it| it.proofs = [against_3(30)].into()));
    node.meets(&introduction(2, 10).with(|it| it.proofs = [against_itself(), against_3(31)].into()));
    node.meets(&introduction(2, 10).with(|it| it.proofs = [against_3(32)].into()));
    assert_eq!(node.machine.proofs().known, BTreeSet::from([against_itself(), against_3(30)]));
    let behind = introduction(2, 8).restarted(20);
    node.meets(&behind);
    assert!(node.machine.is_barred(&behind), "it had seen entry 10 of node 2 before it was barred");
}

#[test]
fn a_barred_node_keeps_its_evidence_and_gathers_none_after_a_restart() {
    let mut node = Node::new();
    node.after(SECOND, Event::Copy);
    let processes = Vec::from_iter(node.machine.processes());
    node.own.introduction = node.own.introduction.clone().restarted(77);
    node.machine = Participation::new(&node.own, TIMING, node.machine.to_store(), processes);
    node.meets(&copy_in_a_drill());
    let original = introduction(2, 12);
    node.meets(&original);
    assert!(!node.machine.is_barred(&original));
    let behind = introduction(2, 8).restarted(21);
    node.meets(&behind);
    assert!(node.machine.is_barred(&behind));
}

#[test]
fn a_barred_node_names_the_newest_directory_when_another_voter_is_barred_too() {
    let mut node = Node::new();
    node.after(SECOND, Event::Copy);
    node.meets(&introduction(3, 12).with(|it| it.stage = Stage::Barred));
    assert!(node.says().contains("no majority: 1, 3") && node.says().contains("recover` on node 3"));
}

#[test]
fn a_cluster_that_a_recovery_has_made_is_not_taken_for_a_machine_without_its_volume() {
    for (theirs, is_recovery) in [(cluster(1).successor(), true), (ClusterId::random(), false)] {
        let mut node = Node::new();
        node.after(SECOND, Event::Foreign(key(2), NodeId(2), theirs));
        assert_eq!(node.says().contains("`aspen-node recover` has separated"), is_recovery);
        assert_eq!(node.says().contains("stop its node"), !is_recovery);
    }
}
