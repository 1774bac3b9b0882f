//! The decisions of the reconciler. Machine N has the key N, and is node N.

use aspen_model::status::Finding;
use aspen_model::{
    Admitted, ClusterVersion, Declaration, Joiner, Listed, NodeId, NodeInfo, PublicKey, SecretHash,
};
use aspen_store::mvcc::machine::Machine;

use super::next_step::next_step;
use super::step::{Step, Why};
use super::verdict::{Dossier, Verdict, verdict};
use super::view::{Contact, Seen, View};
use crate::application::{Application, ApplyCall, Cause, Held, RETURNS_WITHIN_MS, returns_to_vote};

fn key(n: u8) -> PublicKey {
    PublicKey([n; 32])
}

fn id(n: u8) -> NodeId {
    NodeId(n.into())
}

/// Steady members, of which the first `voters` vote and the others want to. Each was restarted since it
/// joined.
fn cluster(voters: u8, members: u8) -> View {
    let mut declaration = Declaration::default();
    declaration.healing_backoff_s = 30;
    let seen = |n| Seen {
        id: id(n),
        info: NodeInfo { public_key: key(n), ..NodeInfo::default() },
        contact: Contact::Steady,
        lacks_space: false,
        admitted: Some(Admitted {
            public_key: key(n),
            incarnation: 1,
            starts: 2,
            supports: ClusterVersion::NEWEST,
            wants_vote: n > voters,
            is_member: true,
            ticket: None,
            since_ms: 0,
        }),
        boot: Some(1),
        declaration: Some(declaration.clone()),
        machine: Machine { node_id: id(n), ..Machine::default() },
    };
    let (voters, members) =
        ((1..=voters).map(id).collect(), (1..=members).map(|n| (id(n), seen(n))).collect());
    View {
        leader: id(1),
        version: ClusterVersion::FOURTH,
        voters,
        members,
        now_ms: 100_000,
        ..View::default()
    }
}

fn declared(voters: u8, members: u8) -> View {
    let all: Vec<u8> = (1..=voters).collect();
    cluster(voters, members).listing(&all, &all)
}

impl View {
    /// `aspen doctor` relies on `node_ids`, so a finding about a change must list the members that it names.
    fn assert_names_its_members(&self, finding: &Finding) {
        if ["repeated_healing", "declared_not_member"].contains(&finding.code.as_str()) {
            return;
        }
        let named = self.members.values().filter(|member| finding.message.contains(&member.label()));
        let mut listed = finding.node_ids.clone();
        listed.sort();
        assert_eq!(listed, named.map(|member| member.id).collect::<Vec<_>>(), "{finding:?}");
    }

    fn with(mut self, n: u8, change: impl FnOnce(&mut Seen)) -> Self {
        change(self.members.get_mut(&id(n)).unwrap());
        self
    }

    fn silent(self, n: u8) -> Self {
        self.with(n, |it| (it.contact, it.declaration) = (Contact::Silent, None))
    }

    fn named(self, machines: &[u8], name: &str) -> Self {
        machines.iter().fold(self, |view, n| view.with(*n, |it| it.machine.name = name.to_owned()))
    }

    fn listing(mut self, machines: &[u8], list: &[u8]) -> Self {
        for n in machines {
            let list =
                list.iter().map(|n| Listed { public_key: Some(key(*n)), ..Listed::default() }).collect();
            self = self.with(*n, |it| it.declaration.as_mut().unwrap().list = Some(list));
        }
        self.update_machines();
        self
    }

    fn departing(self, old: u8, new: Option<u8>) -> Self {
        Self { departures: [(id(old), new.map(id))].into(), ..self }
    }

    #[track_caller]
    fn takes(&self, step: &str) {
        let taken = next_step(self).0.map(|step| step.describe(self)).unwrap_or_default();
        assert_eq!(taken.split(',').next(), Some(step));
    }

    #[track_caller]
    fn waits(&self, reason: &str) {
        let (step, findings) = next_step(self);
        assert!(step.is_none() && format!("{findings:?}").contains(reason), "{step:?}, {findings:?}");
        findings.iter().for_each(|finding| self.assert_names_its_members(finding));
    }

    /// The answer to the key `n`, whose directory is that of node 3.
    #[track_caller]
    fn answers(&self, n: u8, cause: Cause, dossier: &Dossier, part: &str) {
        let joiner =
            Joiner { public_key: key(n), incarnation: 2, wants_vote: true, supports: ClusterVersion::NEWEST };
        let held = Held { owner: Some((id(3), if cause == Cause::Empty { 2 } else { 1 })), committed: None };
        let application = Application { joiner, cause, held, refused_boot: None, forbids_healing: false };
        let answer = match verdict(
            self,
            &ApplyCall { application, own_secret: SecretHash([0; 32]), ticket: None, position: None },
            dossier,
        ) {
            Verdict::Take(step) => format!("step: {}", step.describe(self)),
            other => format!("{other:?}"),
        };
        assert!(answer.contains(part), "{answer}");
    }
}

#[test]
fn interrupted_changes_come_first() {
    View { is_joint: true, ..cluster(3, 4) }.takes("finish the joint membership");
    View { leader: id(4), ..cluster(3, 4) }.takes("transfer the leadership to a voter");
    cluster(3, 3).departing(3, None).takes("");
    cluster(2, 3).departing(3, None).takes("remove 3");
    cluster(3, 4).departing(3, Some(4)).silent(4).waits("node 4 replaces node 3 once");
    cluster(3, 4).departing(3, Some(4)).takes("replace 3 with 4");
    cluster(4, 4).departing(3, Some(4)).takes("");
    cluster(3, 4).departing(4, Some(3)).takes("remove 4");
}

#[test]
fn a_learner_votes_only_if_it_wants_to_and_the_cluster_can_lose_it() {
    cluster(3, 4).takes("promote 4");
    cluster(3, 4).with(4, |it| it.admitted = None).takes("");
    cluster(3, 4).with(4, |it| it.contact = Contact::Answers).waits("once it has caught up");
    cluster(3, 4).with(4, |it| (it.contact, it.lacks_space) = (Contact::Answers, true)).waits("disk space");
    cluster(3, 4).silent(3).waits("would cost the quorum");
    cluster(3, 5).silent(3).takes("promote 4 and 5");
    cluster(1, 2).takes("promote 2");
    declared(1, 2).listing(&[1, 2], &[1, 2, 3]).waits("a third declared machine");
    declared(1, 3).listing(&[1, 2, 3], &[1, 2, 3]).takes("promote 2 and 3");
    let behind = declared(1, 3).listing(&[1, 2, 3], &[1, 2, 3]).with(3, |it| it.contact = Contact::Answers);
    let (step, findings) = next_step(&behind);
    assert_eq!(step, None);
    assert!(
        matches!(&findings[..], [only] if only.message.contains("once it has caught up")),
        "{findings:?}"
    );
}

#[test]
fn a_voter_that_an_interrupted_healing_has_demoted_votes_again_once_its_data_is_back() {
    let mut demoted = View { version: ClusterVersion::THIRD, ..cluster(3, 3) };
    let healing = Step::Remove { old: vec![id(3)], new: None, why: Why::Applied(Cause::Empty) };
    let (_, released) = healing.records(&demoted).remove(0);
    demoted.voters.remove(&id(3));
    demoted.takes("");
    let interrupted = || demoted.clone().with(3, |it| it.machine = released.clone());
    interrupted().takes("promote 3");
    View { now_ms: 2 * RETURNS_WITHIN_MS, ..interrupted() }.takes("promote 3");
    let upgraded = View { version: ClusterVersion::FOURTH, ..interrupted() };
    upgraded.takes("promote 3");
    upgraded.departing(3, None).takes("remove 3");
    interrupted().silent(3).waits("node 3 gets a vote once it has caught up");
    interrupted().silent(3).answers(3, Cause::Empty, &Dossier::default(), "step: remove 3");
    interrupted().with(3, |it| it.machine.returns_to_vote = Some(false)).takes("");
    interrupted().with(3, |it| it.machine.node_id = id(9)).takes("");
}

#[test]
fn a_name_replaces_only_a_silent_member_and_only_if_it_tells_machines_apart() {
    cluster(3, 4).silent(3).named(&[3, 4], "rome").takes("replace 3 (rome) with 4 (rome)");
    cluster(3, 4).named(&[3, 4], "rome").takes("promote 4 (rome)");
    declared(3, 4).with(4, |it| it.machine.entry = Some(key(3).to_string())).waits("has the same host");
    cluster(3, 4).silent(3).named(&[2, 3, 4], "server").takes("");
    cluster(3, 4).silent(3).named(&[3, 4], "nixos").takes("");
}

#[test]
fn a_replacement_that_an_earlier_leader_only_recorded_is_repeated() {
    let rejoined = || cluster(5, 6).silent(3).named(&[3, 6], "rome");
    rejoined().departing(3, None).takes("replace 3 (rome) with 6 (rome)");
    rejoined().departing(3, Some(9)).takes("replace 3 (rome) with 6 (rome)");
}

#[test]
fn lists_remove_a_declared_member_only_if_all_agree_and_it_is_not_needed() {
    declared(5, 5).silent(5).takes("");
    declared(5, 5).silent(5).listing(&[1, 2, 3], &[1, 2, 3, 4]).takes("");
    declared(5, 5).listing(&[1, 2, 3, 4], &[1, 2, 3, 4]).waits("runs with the old list");
    declared(5, 5).silent(5).listing(&[1, 2, 3, 4], &[1, 2, 3]).takes("remove 5 and 4");
    declared(3, 3).listing(&[1, 2, 3], &[1]).takes("remove 2 and 3");
    declared(3, 3).silent(3).listing(&[1, 2], &[1, 2, 9]).waits("takes its place");
    declared(3, 4).silent(3).listing(&[1, 2, 4], &[1, 2, 4]).takes("replace 3 with 4");
    declared(3, 3).listing(&[1, 2, 3], &[9]).takes("");
    let with_ticket = cluster(4, 4).listing(&[1, 2, 3, 4], &[1, 2, 3]);
    with_ticket.listing(&[1, 2, 3, 4], &[1, 2]).takes("remove 3");
    View { admitted_by_list: [id(4)].into(), ..declared(3, 4) }.listing(&[4], &[1, 2, 3]).takes("remove 4");
    let unreported = declared(5, 5).silent(5).listing(&[1, 2, 3], &[1, 2, 3]);
    unreported.with(4, |it| it.declaration = None).takes("");
}

#[test]
fn a_listed_learner_holds_the_place_of_a_voter_unless_it_is_permanent() {
    let shorter = || {
        let all = [1, 2, 3, 4, 5];
        let view = cluster(4, 5).with(5, |it| it.admitted.as_mut().unwrap().wants_vote = false);
        view.listing(&all, &all).silent(4).listing(&[1, 2, 3, 5], &[1, 2, 3, 5])
    };
    shorter().takes("remove 4");
    for momentary in [
        shorter().with(5, |it| it.admitted = None),
        shorter().with(5, |it| it.admitted.as_mut().unwrap().wants_vote = true),
        shorter().with(5, |it| it.machine.is_released = true),
        shorter().departing(5, None),
        shorter().departing(3, Some(5)),
    ] {
        assert_eq!(momentary.declared_count(), Some(4));
    }
}

#[test]
fn an_upgrade_removes_nobody() {
    let upgraded = cluster(5, 5).listing(&[1, 2, 3], &[1, 2, 3]).listing(&[4, 5], &[1, 2, 3, 4, 5]);
    upgraded.silent(4).silent(5).waits("node 5 is a member, but is not declared");
}

#[test]
fn a_machine_replaces_its_member_unless_a_rule_forbids_it() {
    let (silent, none) = (|| declared(3, 3).silent(3), &Dossier::default());
    for cause in [Cause::Empty, Cause::Corrupt, Cause::RolledBack] {
        silent().answers(3, cause, none, "step: remove 3");
        declared(3, 3).with(3, |it| it.declaration = None).answers(
            3,
            cause,
            none,
            "its old process has answered",
        );
    }
    silent().answers(3, Cause::NoLeader, none, "Member");
    silent().answers(3, Cause::Corrupt, &Dossier { has_diverged: true, ..none.clone() }, "member_diverged");
    silent().silent(2).answers(3, Cause::Empty, none, "too few");
    let off = silent().with(2, |it| it.declaration.as_mut().unwrap().forbids_healing = true);
    off.answers(3, Cause::Empty, none, "`healing` is off");
    let healed = |at: &[u64]| silent().with(3, |it| it.machine.healed_at_ms = at.to_vec());
    healed(&[1, 2, 50_000]).answers(3, Cause::Empty, none, "step: remove 3");
    healed(&[1, 2, 3, 50_000]).answers(3, Cause::Empty, none, "until 60 s after");
    healed(&[1, 2, 3]).waits("repeated_healing");
    silent().listing(&[1, 2], &[1, 2, 9]).answers(9, Cause::NewKey, none, "step: remove 3");
    silent().listing(&[1, 2], &[1, 2, 3, 9]).answers(9, Cause::NewKey, none, "a member with another key");
}

#[test]
fn a_removed_key_returns_by_the_lists_only_if_the_leader_has_removed_it() {
    let (listed, unlisted) = (declared(2, 2).listing(&[1, 2], &[1, 2, 3]), declared(2, 2));
    let barred = Dossier { former: Some(id(3)), has_open_ticket: true, ..Dossier::default() };
    listed.answers(3, Cause::NoLeader, &barred, "Barred");
    listed.answers(3, Cause::NoLeader, &Dossier { has_diverged: true, ..barred.clone() }, "member_diverged");
    listed.answers(3, Cause::Empty, &barred, "by_ticket: true");
    let barred = Dossier { has_open_ticket: false, ..barred };
    listed.answers(3, Cause::Empty, &barred, "Barred");
    let machine = Some(Machine { node_id: id(3), is_released: true, ..Machine::default() });
    let returning =
        machine.clone().map(|it| Machine { returns_to_vote: Some(true), healed_at_ms: vec![0], ..it });
    let returning = Dossier { machine: returning, ..barred.clone() };
    unlisted.answers(3, Cause::Corrupt, &returning, "Admit");
    View { now_ms: RETURNS_WITHIN_MS, ..unlisted.clone() }.answers(
        3,
        Cause::Corrupt,
        &returning,
        "NotDeclared",
    );
    let recovered = listed.clone().with(1, |it| it.declaration.as_mut().unwrap().lost = vec![id(3)]);
    recovered.answers(3, Cause::Empty, &barred, "Admit");
    recovered.answers(3, Cause::Corrupt, &barred, "Barred");
    let dropped = Dossier { machine, ..barred };
    listed.answers(3, Cause::NoLeader, &dropped, "Admit");
    unlisted.answers(3, Cause::NoLeader, &dropped, "NotDeclared");
    unlisted.listing(&[1], &[1, 2, 3]).answers(3, Cause::Empty, &Dossier::default(), "NotDeclared");
}

#[test]
fn a_machine_with_data_joins_only_a_history_that_has_known_it() {
    let fork = declared(1, 1).listing(&[1], &[1, 2, 3]);
    for cause in [Cause::Corrupt, Cause::RolledBack, Cause::NewKey, Cause::NoLeader] {
        fork.answers(3, cause, &Dossier::default(), "it keeps its files");
    }
    fork.answers(3, Cause::Empty, &Dossier::default(), "Admit");
    fork.answers(3, Cause::NewKey, &Dossier { is_owner_removed: true, ..Dossier::default() }, "Admit");
}

#[test]
fn one_of_two_answering_voters_is_not_removed() {
    let verdict_among = |voters, old| {
        let view = declared(voters, voters).with(old, |it| it.boot = Some(7));
        let joiner = Joiner {
            public_key: key(old),
            incarnation: 2,
            wants_vote: true,
            supports: ClusterVersion::NEWEST,
        };
        let held = Held { owner: Some((id(old), 1)), committed: None };
        let application = Application {
            joiner,
            cause: Cause::RolledBack,
            held,
            refused_boot: Some(7),
            forbids_healing: false,
        };
        let call = ApplyCall { application, own_secret: SecretHash([0; 32]), ticket: None, position: None };
        verdict(&view, &call, &Dossier::default())
    };
    assert!(matches!(verdict_among(3, 3), Verdict::Take(_)));
    assert!(matches!(verdict_among(2, 2), Verdict::Wait(finding) if finding.message.contains("too few")));
}

#[test]
fn a_machine_whose_build_is_too_old_waits_whatever_its_cause() {
    let joiner =
        Joiner { public_key: key(3), incarnation: 2, wants_vote: true, supports: ClusterVersion::SIXTH };
    let held = Held { owner: Some((id(3), 1)), committed: None };
    let view = declared(3, 3).silent(3);
    assert!(joiner.supports >= view.version, "the cluster's version alone would admit it");
    for cause in [Cause::Empty, Cause::Corrupt, Cause::RolledBack, Cause::NoLeader] {
        let application = Application { joiner, cause, held, refused_boot: None, forbids_healing: false };
        let call = ApplyCall { application, own_secret: SecretHash([0; 32]), ticket: None, position: None };
        let verdict = verdict(&view, &call, &Dossier::default());
        assert!(
            matches!(&verdict, Verdict::Wait(it) if it.message.contains("0.1.9 or earlier")),
            "{verdict:?}"
        );
    }
}

#[test]
fn an_interrupted_release_is_recorded_again_only_after_it_has_run_out() {
    let view = cluster(2, 3).with(3, |it| {
        it.admitted = None;
        it.machine = Machine {
            is_released: true,
            returns_to_vote: Some(true),
            healed_at_ms: vec![0],
            ..it.machine.clone()
        };
    });
    let step = Step::Remove { old: vec![id(3)], new: None, why: Why::Applied(Cause::Empty) };
    assert_eq!(step.records(&view), []);
    let records = step.records(&View { now_ms: RETURNS_WITHIN_MS, ..view });
    assert_eq!(returns_to_vote(&records[0].1, RETURNS_WITHIN_MS), Some(true));
}

#[test]
fn only_a_machine_with_data_whose_original_has_just_reported_is_a_copy() {
    let (view, none) = (|| declared(3, 3), &Dossier::default());
    for cause in [Cause::Corrupt, Cause::RolledBack, Cause::Disputed] {
        view().answers(3, cause, none, "Refuse(Copy");
    }
    view().answers(3, Cause::Empty, none, "its old process has answered");
    view().answers(3, Cause::NoLeader, none, "Answer(Member)");
    view().with(3, |it| it.declaration = None).answers(3, Cause::Disputed, none, "Answer(Member)");
    view().silent(3).answers(3, Cause::Disputed, none, "Answer(Member)");
}

#[test]
fn a_backup_from_before_a_healing_is_a_copy_only_while_the_healed_machine_reports() {
    let mut view = cluster(4, 4).with(4, |it| it.info.public_key = key(3));
    view.members.remove(&id(3));
    view.voters.remove(&id(3));
    let none = &Dossier::default();
    for cause in [Cause::NoLeader, Cause::RolledBack, Cause::Corrupt] {
        view.answers(3, cause, none, "Refuse(Copy");
        view.clone().silent(4).answers(3, cause, none, "step: remove 4");
        let admitted = view.clone().with(4, |it| it.admitted.as_mut().unwrap().incarnation = 2);
        admitted.answers(3, cause, none, "Answer(Member)");
    }
}
