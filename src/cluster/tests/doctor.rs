use std::collections::{BTreeMap, BTreeSet};

use aspen_model::status::{Diagnosis, Finding, MemberView};
use aspen_model::{DiskState, Listed, Member, NodeId, NodeState, PathType, PublicKey, Role, Severity};
use aspen_raft::clock_offset::ClockOffset;
use aspen_service::doctor::{Occupant, Quorum, Setup, diagnose};

use crate::test_reports::{findings, healthy, report, vitals};

mod nat;

/// The relay on the machine of node 1.
const RELAY: &str = "http://192.0.2.1:4602/";

struct Cluster {
    members: Vec<Member>,
    joint_voters: Vec<BTreeSet<NodeId>>,
    views: Vec<MemberView>,
    clock: Option<ClockOffset>,
    /// The clocks that differ from `clock`.
    clocks: BTreeMap<NodeId, ClockOffset>,
    occupants: BTreeMap<NodeId, Occupant>,
    setups: BTreeMap<NodeId, Setup>,
    quorum: Quorum,
}

impl Cluster {
    fn new(voters: u8, learners: u8) -> Self {
        let member = |id: u8| {
            let mut member = Member::default();
            member.node_id = NodeId(id.into());
            member.role = if id <= voters { Role::Follower } else { Role::Learner };
            member.public_key = Some(PublicKey([id; 32]));
            member.addresses = vec![([192, 0, 2, id], 4601).into()];
            member
        };
        let count = voters + learners;
        Self {
            members: (1..=count).map(member).collect(),
            views: healthy(count.into()),
            joint_voters: Vec::new(),
            clock: None,
            clocks: BTreeMap::new(),
            occupants: BTreeMap::new(),
            setups: BTreeMap::new(),
            quorum: Quorum::Unconfirmed,
        }
    }

    fn view(&mut self, id: usize) -> &mut MemberView {
        &mut self.views[id - 1]
    }

    /// Puts the path between two nodes on a relay, or cuts it.
    fn reroute(mut self, one: usize, other: usize, relay: Option<&str>) -> Self {
        for (from, to) in [(one, other), (other, one)] {
            let paths = &mut report(self.view(from)).peers;
            let path = paths.iter_mut().find(|path| path.node_id.0 == to as u64).unwrap();
            (path.path_type, path.path) = (relay.map(|_| PathType::Relay), relay.map(str::to_owned));
        }
        self
    }

    fn serving(mut self, id: usize, addr: &str) -> Self {
        vitals(self.view(id)).serve_relay = Some(addr.to_owned());
        self
    }

    /// Gives each node a list of the keys of these nodes.
    fn listing(mut self, lists: &[&[u8]]) -> Self {
        let listed = |id: &u8| Listed { public_key: Some(PublicKey([*id; 32])), ..Listed::default() };
        for (view, list) in self.views.iter_mut().zip(lists) {
            let list = Some(list.iter().map(listed).collect());
            vitals(view).declaration.get_or_insert_default().list = list;
        }
        self
    }

    fn reporting(mut self, id: usize, severity: Severity, code: &str, message: &str) -> Self {
        findings(self.view(id)).push(Finding::new(severity, code, message, "act"));
        self
    }

    #[track_caller]
    fn advises(&self, code: &str, part: &str) {
        let findings = self.diagnose().findings;
        assert!(findings.iter().any(|it| it.code == code && it.action.contains(part)), "{findings:#?}");
    }

    fn diagnose(&self) -> Diagnosis {
        let clock = |view: &MemberView| self.clocks.get(&view.node_id).copied().or(self.clock);
        let answers: Vec<_> = self.views.iter().map(|view| (view.clone(), clock(view))).collect();
        diagnose(
            NodeId(1),
            &self.members,
            &self.joint_voters,
            &answers,
            &self.occupants,
            &self.setups,
            self.quorum,
        )
    }

    /// Checks the losses that are not survived, and the codes of the findings.
    #[track_caller]
    fn expect(&self, fatal: &[&str], codes: &[&str]) {
        let diagnosis = self.diagnose();
        let losses = diagnosis.losses.iter().filter(|loss| !loss.is_survived);
        let names: Vec<_> =
            losses.map(|loss| loss.node_id.map_or("relay".to_owned(), |id| id.to_string())).collect();
        assert_eq!(names, fatal, "{diagnosis:#?}");
        assert_eq!(diagnosis.findings.iter().map(|finding| &finding.code).collect::<Vec<_>>(), codes);
        assert_eq!(diagnosis.is_fault_tolerant, fatal.is_empty() && diagnosis.is_available);
    }
}

#[test]
fn a_joint_membership_needs_both_majorities() {
    let joint_voters = [2, 3].map(|count| (1..=count).map(NodeId).collect()).into();
    let cluster = Cluster { joint_voters, ..Cluster::new(3, 0) };
    cluster.expect(&["1", "2"], &["joint_membership"]);
    assert!(
        cluster.diagnose().findings[0]
            .message
            .ends_with("old voters (1, 2) and one of the new voters (1, 2, 3)")
    );
}

#[test]
fn it_takes_three_voters_and_a_fourth_adds_nothing() {
    Cluster::new(0, 0).expect(&[], &["no_cluster"]);
    assert!(!Cluster::new(0, 0).diagnose().is_available);
    Cluster::new(1, 0).expect(&["1"], &["too_few_voters"]);
    Cluster::new(2, 1).expect(&["1", "2"], &["too_few_voters"]);
    assert!(Cluster::new(2, 1).diagnose().findings[0].action.contains("`aspen member promote 3`"));
    Cluster::new(3, 1).expect(&[], &[]);
    Cluster::new(4, 0).expect(&[], &["even_voters"]);
}

#[test]
fn an_unhealthy_voter_does_not_count_towards_a_majority() {
    type Break = fn(&mut MemberView);
    let faults: [(&str, Break); 6] = [
        ("member_down", |view| view.report = None),
        ("member_lags", |view| report(view).lag_entries = 10_001),
        ("member_lags", |view| vitals(view).lag_ms = 5_001),
        ("member_not_serving", |view| report(view).state = NodeState::Recovering),
        ("member_not_serving", |view| vitals(view).is_stopping = true),
        ("disk_unhealthy", |view| report(view).disk.as_mut().unwrap().state = DiskState::Full),
    ];
    for (code, fault) in faults {
        for (voters, learners, fatal) in [(3, 0, &["1", "2"][..]), (5, 0, &[]), (3, 1, &[])] {
            let mut cluster = Cluster::new(voters, learners);
            fault(cluster.views.last_mut().unwrap());
            cluster.expect(fatal, &[code]);
        }
    }
}

#[test]
fn full_disks_of_a_majority_are_named_as_the_cause_and_are_no_lost_quorum() {
    for (state, cure) in [(DiskState::Full, "`aspen del`"), (DiskState::Exhausted, "enlarge")] {
        let mut cluster = Cluster::new(3, 0);
        for id in [1, 3] {
            report(cluster.view(id)).disk.as_mut().unwrap().state = state;
        }
        cluster.expect(&["1", "2", "3"], &["disks_full", "disk_unhealthy", "disk_unhealthy"]);
        cluster.advises("disks_full", cure);
        assert_eq!(cluster.diagnose().is_available, state == DiskState::Full);
        cluster.views.truncate(1);
        assert_eq!(cluster.diagnose().findings[0].code, "no_quorum");
    }
}

#[test]
fn a_majority_that_lags_or_was_stalled_still_serves_and_a_running_one_needs_no_recovery() {
    let mut cluster = Cluster::new(3, 0);
    cluster.views.truncate(2);
    vitals(cluster.view(1)).lag_ms = 5_001;
    report(cluster.view(2)).disk.as_mut().unwrap().state = DiskState::Stalled;
    cluster.expect(&["1", "2", "3"], &["member_lags", "disk_unhealthy", "member_down"]);
    assert!(cluster.diagnose().is_available);

    report(cluster.view(2)).disk.as_mut().unwrap().sync_ms = 3_000;
    let hanging = cluster.diagnose();
    assert!(!hanging.is_available && !hanging.findings[0].action.contains("recover"), "{hanging:#?}");
    cluster.views.truncate(1);
    assert!(cluster.diagnose().findings[0].action.contains("aspen-node recover"));
}

#[test]
fn voters_that_only_the_leader_reaches_are_not_down() {
    let mut cluster = Cluster::new(5, 0).reroute(1, 3, None).reroute(1, 4, None).reroute(1, 5, None);
    cluster.members[1].role = Role::Leader;
    cluster.members.iter_mut().for_each(|member| member.last_heard_ms = Some(200));
    cluster.views.truncate(2);
    cluster.expect(&["2"], &["no_path"; 3]);
    cluster.members.iter_mut().for_each(|member| member.last_heard_ms = Some(2_000));
    assert!(!cluster.diagnose().is_available);
}

#[test]
fn a_missing_quorum_is_distinguished_from_a_missing_leader() {
    let mut cluster = Cluster::new(3, 0);
    cluster.views.iter_mut().for_each(|view| report(view).state = NodeState::NoLeader);
    cluster.expect(&[], &["no_leader"]);
    assert!(!cluster.diagnose().is_available);
    cluster.views.truncate(1);
    cluster.expect(&["1", "2", "3"], &["no_quorum", "member_down", "member_down"]);
}

#[test]
fn two_voters_without_a_connection_depend_on_the_third() {
    Cluster::new(3, 0).reroute(2, 3, None).expect(&["1"], &["no_path"]);
}

#[test]
fn a_relay_fails_with_its_voter_unless_another_running_member_serves_one() {
    let behind_nat =
        |learners| Cluster::new(3, learners).reroute(2, 3, Some(RELAY)).serving(1, "192.0.2.1:4602");
    let at_risk = ["relay_on_member", "relayed_path"];
    behind_nat(0).expect(&["1"], &at_risk);
    assert_eq!(behind_nat(0).diagnose().summary, "the cluster does not survive the loss of node 1");

    let mut two_relays = behind_nat(1).serving(4, "192.0.2.4:4602");
    two_relays.expect(&["1"], &["relay_on_member", "unused_relay", "relayed_path"]);
    two_relays.members[3].relay_url = Some("http://192.0.2.4:4602/".to_owned());
    two_relays.expect(&[], &["relayed_path"]);
    two_relays.view(4).report = None;
    two_relays.expect(&["1"], &["relay_on_member", "member_down", "relayed_path"]);
}

#[test]
fn a_relay_is_traced_to_its_member_by_address_url_or_port() {
    let at_risk = ["relay_on_member", "relayed_path"];
    Cluster::new(3, 0).reroute(2, 3, Some(RELAY)).expect(&["1"], &at_risk);
    let named = |url| Cluster::new(3, 0).reroute(2, 3, Some(url)).serving(1, "0.0.0.0:4602");
    named("http://berlin.example.com:4602/").expect(&["1"], &at_risk);
    let mut proxied = named("https://berlin.example.com/");
    proxied.expect(&[], &["unused_relay", "relayed_path"]);
    proxied.members[0].relay_url = Some("https://berlin.example.com".to_owned());
    proxied.expect(&["1"], &at_risk);
}

#[test]
fn an_outside_relay_matters_only_if_every_majority_needs_it() {
    let outside = Some("https://relay.example.com/");
    let one_path = Cluster::new(3, 0).reroute(2, 3, outside);
    one_path.expect(&[], &["relayed_path"]);
    let all_paths = one_path.reroute(1, 2, outside).reroute(1, 3, outside);
    all_paths.expect(&["relay"], &["single_relay", "relayed_path", "relayed_path", "relayed_path"]);
    // Nodes whose relay has TLS do not fail over.
    let mut with_own = all_paths.serving(2, "192.0.2.2:4602");
    with_own.members[1].relay_url = Some("http://192.0.2.2:4602/".to_owned());
    assert!(with_own.diagnose().findings.iter().any(|finding| finding.code == "single_relay"));
}

#[test]
fn clocks_disks_versions_and_priorities_are_notes() {
    let mut cluster = Cluster::new(3, 0);
    cluster.clock = Some(ClockOffset::measure(5_000, 600, 4_000));
    assert_eq!(cluster.clock, Some(ClockOffset { ahead_ms: -1_300, error_ms: 300 }));
    cluster.expect(&[], &[]);
    cluster.clock = Some(ClockOffset::measure(5_000, 2, 3_000));
    cluster.expect(&[], &["clock_offset"; 3]);
    assert!(cluster.diagnose().findings[1].message.contains("node 2 is 2 s behind"));
    cluster.clock = None;
    vitals(cluster.view(2)).fsync_us = Some(200_000);
    report(cluster.view(3)).version = "1.1.0".to_owned();
    cluster.views.iter_mut().for_each(|view| vitals(view).leader_priority = 0);
    cluster.expect(&[], &["slow_disk", "versions_differ", "no_preferred_leader"]);
}

#[test]
fn a_critical_finding_of_members_is_shown_once_and_the_cluster_is_not_called_fine() {
    let differs = |cluster: Cluster, id| cluster.reporting(id, Severity::Critical, "hashes_differ", "node 3");
    let diagnosis = [2, 3].into_iter().fold(Cluster::new(3, 0), differs).diagnose();
    assert_eq!(
        (diagnosis.is_available, diagnosis.is_fault_tolerant, diagnosis.findings.len()),
        (true, false, 1)
    );
    assert_eq!(diagnosis.summary, "the cluster serves, but has the critical finding `hashes_differ`");
}

#[test]
fn lists_are_compared_between_the_members_that_have_them() {
    Cluster::new(3, 1).listing(&[&[2, 3], &[3, 2, 1], &[1, 2]]).expect(&[], &[]);
    let mut cluster = Cluster::new(3, 0).listing(&[&[2, 3], &[1, 3], &[1, 2, 4]]);
    cluster.members[2].name = Some("oslo".to_owned());
    cluster.expect(&[], &["lists_differ"]);
    assert!(
        cluster.diagnose().findings[0]
            .message
            .ends_with(": the key 0404040404 is listed on 3 (oslo), but not on 1, 2")
    );
}

/// Three voters. Each letter stands for one line of a member's secret or token file.
fn holding(lines: [&str; 3], setups: fn(Vec<u16>) -> Setup) -> Cluster {
    let each = lines.map(|lines| setups(lines.encode_utf16().collect()));
    Cluster { setups: (1..).map(NodeId).zip(each).collect(), ..Cluster::new(3, 0) }
}

#[test]
fn secrets_differ_only_if_a_member_refuses_the_one_that_another_uses() {
    let plain = |secrets| Setup { secrets, ..Setup::default() };
    let derived =
        |secrets: Vec<u16>| Setup { tokens: secrets.clone(), secrets, auto_tls: true, ..Setup::default() };
    holding(["a", "a", ""], plain).expect(&[], &[]);
    holding(["a", "a", ""], derived).expect(&[], &[]);
    for lines in [["ab", "a", "a"], ["ba", "ab", "ab"], ["b", "b", "ba"]] {
        holding(lines, plain).expect(&[], &["secret_change_unfinished"]);
        holding(lines, derived).expect(&[], &["secret_change_unfinished"]);
    }
    for lines in [["b", "b", "a"], ["a", "ab", "ba"], ["ab", "ab", "b"]] {
        holding(lines, plain).expect(&[], &["secrets_differ"]);
        let diagnosis = holding(lines, derived).diagnose();
        let [finding] = &diagnosis.findings[..] else { panic!("{diagnosis:?}") };
        assert!(finding.message.ends_with("secrets: one on 1, 2; one on 3"), "{finding:?}");
        assert!(!diagnosis.is_fault_tolerant);
    }
}

#[test]
fn a_change_of_the_secret_is_reported_with_the_step_of_each_member() {
    let changing = |secrets: Vec<u16>| Setup {
        old_secret: (secrets.len() > 1).then_some(b'a'.into()),
        secrets,
        ..Setup::default()
    };
    for (lines, state, next) in [
        (["ab", "a", "a"], "Step 1 is missing on 2, 3", "finish step 1"),
        (["ab", "ab", "ab"], "old secret still comes first, on 1, 2, 3", "continue with step 2"),
        (["ba", "ab", "ba"], "old secret still comes first, on 2.", "continue with step 2"),
        (["ba", "ba", "ba"], "new secret comes first, on 1, 2, 3", "continue with step 3"),
        (["b", "b", "ba"], "Step 3 is done on 1, 2", "continue with step 3"),
    ] {
        let finding = holding(lines, changing).diagnose().findings.remove(0);
        assert!(finding.message.contains(state) && finding.action.contains(next), "{finding:?}");
    }

    let mut cluster = holding(["ba", "ba", "ab"], changing);
    cluster.setups.remove(&NodeId(3));
    let finding = cluster.diagnose().findings.remove(0);
    assert!(finding.message.ends_with("The step of 3 is unknown"), "{finding:?}");
    assert!(finding.action.starts_with("bring every member back"), "{finding:?}");
}

#[test]
fn a_clock_that_spoils_a_certificate_is_blamed_on_its_member_wherever_the_doctor_runs() {
    let mut cluster = holding([""; 3], |_| Setup { auto_tls: true, ..Setup::default() });
    cluster.clock = Some(ClockOffset::default());
    cluster.expect(&[], &["clock_wrong"; 3]);
    cluster.views.iter_mut().for_each(|view| vitals(view).clock_ms = 1_800_000_000_000);
    for (days, of, wrong) in
        [(300, &[3][..], &[][..]), (-730, &[3], &[3]), (730, &[3], &[3]), (730, &[2, 3], &[1])]
    {
        let clock = ClockOffset { ahead_ms: days * 86_400_000, error_ms: 0 };
        cluster.clocks = of.iter().map(|id| (NodeId(*id), clock)).collect();
        let findings = cluster.diagnose().findings.into_iter().filter(|it| it.code == "clock_wrong");
        assert_eq!(findings.map(|it| it.node_ids[0].0).collect::<Vec<_>>(), wrong, "{days} days on {of:?}");
    }
}

#[test]
fn the_only_clock_that_is_set_is_not_blamed() {
    let mut cluster = holding([""; 3], |_| Setup { auto_tls: true, ..Setup::default() });
    cluster.clock = Some(ClockOffset { ahead_ms: -1_800_000_000_000, error_ms: 0 });
    cluster.clocks.insert(NodeId(1), ClockOffset::default());
    vitals(cluster.view(1)).clock_ms = 1_800_000_000_000;
    let findings = cluster.diagnose().findings.into_iter().filter(|it| it.code == "clock_wrong");
    assert_eq!(findings.map(|it| it.node_ids[0].0).collect::<Vec<_>>(), [2, 3]);
}

#[test]
fn a_quorum_that_raft_confirms_is_available_unless_a_disk_may_refuse_the_writes() {
    let mut cluster = Cluster { quorum: Quorum::Confirmed, ..Cluster::new(3, 0) };
    cluster.view(3).report = None;
    report(cluster.view(2)).disk.as_mut().unwrap().state = DiskState::Exhausted;
    assert!(!cluster.diagnose().is_available);
    cluster.view(2).report = None;
    cluster.expect(&["1", "2", "3"], &["member_slow"; 2]);
    assert!(cluster.diagnose().is_available);
}

#[test]
fn a_member_without_a_report_is_slow_while_it_is_connected_and_heard() {
    let late = |mut cluster: Cluster, heard_ms| {
        cluster.view(3).report = None;
        cluster.members[2].last_heard_ms = Some(heard_ms);
        cluster
    };
    let mut slow = late(Cluster::new(3, 0), 2_000);
    slow.expect(&["1", "2"], &["member_slow"]);
    assert!(slow.diagnose().summary.starts_with("the cluster serves, but"));
    late(Cluster::new(3, 0), 4_000).expect(&["1", "2"], &["member_down"]);
    late(Cluster::new(3, 0).reroute(1, 3, None), 2_000).expect(&["1", "2"], &["member_down"]);
    slow.view(2).report = None;
    slow.expect(&["1", "2", "3"], &["no_quorum", "member_down", "member_down"]);
}

#[test]
fn auto_tls_on_only_some_members_is_reported() {
    let if_secret = |secrets: Vec<u16>| Setup {
        auto_tls: !secrets.is_empty(),
        secrets,
        tokens: vec![1],
        ..Setup::default()
    };
    holding(["a", "a", ""], if_secret).expect(&[], &["auto_tls_differs"]);
}

#[test]
fn tokens_differ_only_if_none_works_on_all_members() {
    let tokens = |tokens| Setup { tokens, ..Setup::default() };
    for lines in [["", "", ""], ["", "a", "a"], ["ba", "a", "a"], ["ab", "ab", "b"]] {
        holding(lines, tokens).expect(&[], &[]);
    }
    for lines in [["a", "a", "b"], ["a", "ab", "b"]] {
        holding(lines, tokens).expect(&[], &["tokens_differ"]);
    }
}

#[test]
fn client_cas_differ_unless_all_members_have_the_same() {
    let cas =
        |cas: Vec<u16>| Setup { client_cas: cas.into_iter().map(u32::from).collect(), ..Setup::default() };
    for lines in [["", "", ""], ["ab", "ba", "ab"]] {
        holding(lines, cas).expect(&[], &[]);
    }
    for lines in [["a", "a", ""], ["a", "a", "b"], ["a", "ab", "ab"]] {
        holding(lines, cas).expect(&[], &["client_ca_differs"]);
    }
}

#[test]
fn members_need_a_url_of_their_own() {
    let mut cluster = Cluster::new(3, 0);
    for (id, host, codes) in
        [(1, "berlin", &[][..]), (2, "paris", &[]), (3, "berlin", &["client_url_shared"])]
    {
        report(cluster.view(id)).client_urls = vec!["https://all:1".to_owned(), format!("https://{host}:1")];
        cluster.expect(&[], codes);
    }
}

#[test]
fn advice_fits_the_way_of_forming_and_yields_to_the_reconciler() {
    Cluster::new(1, 0).advises("too_few_voters", "list this machine and two more in `initial_cluster`");
    Cluster::new(2, 0).advises("too_few_voters", "ticket new");
    Cluster::new(2, 1).listing(&[&[2]]).advises("too_few_voters", "add a machine to `peers`");
    let growing = Cluster::new(2, 1).reporting(1, Severity::Note, "membership_changes", "node 3 gets a vote");
    growing.advises("too_few_voters", "by itself");

    let down = |occupant: Option<Occupant>| {
        let mut cluster = Cluster::new(3, 0);
        cluster.view(3).report = None;
        cluster.view(3).reason = Some("no connection".to_owned());
        cluster.occupants.extend(occupant.map(|occupant| (NodeId(3), occupant)));
        cluster
    };
    down(None).advises("member_down", "member remove 3");
    down(Some(Occupant::Waiting)).advises("member_down", "a new ID");
    down(Some(Occupant::TooOld)).advises("member_down", "install the new release");
    for (code, about, part) in [
        ("membership_waits", 31, "in its place in `peers`"),
        ("membership_waits", 3, "the leader's finding"),
        ("member_not_declared", 3, "member remove 3"),
    ] {
        let mut cluster = down(None).listing(&[&[2, 3]]);
        // Only the field says which member is meant, even if a name in the message looks like another ID.
        let finding = Finding::new(Severity::Note, code, "the machine (node 3) waits", "act");
        findings(cluster.view(1)).push(finding.about([NodeId(about)]));
        cluster.advises("member_down", part);
    }
}

#[test]
fn a_node_outside_the_cluster_names_that_cause_and_blames_no_member() {
    let waiting = |id| Cluster::new(3, 0).reporting(id, Severity::Critical, "waits_to_join", "it waits");
    waiting(3).expect(&["1", "2"], &["member_not_serving"]);
    let mut removed = Cluster::new(3, 0);
    report(removed.view(1)).state = NodeState::Removed;
    let replaced = Cluster::new(3, 0).reporting(1, Severity::Critical, "cluster_replaced", "it has stopped");
    for (mut cluster, code) in
        [(replaced, "cluster_replaced"), (waiting(1), "waits_to_join"), (removed, "node_removed")]
    {
        cluster.views.truncate(1);
        cluster.expect(&[], &[code]);
        assert!(!cluster.diagnose().is_available);
    }
}
