use super::*;

const OLD: ClusterVersion = ClusterVersion::THIRD;
const NEW: ClusterVersion = ClusterVersion::NEWEST;
const WINDOW_MS: u64 = 100_000;

/// Three members that ran the old build at their first start, and have restarted since their upgrade.
fn upgraded(elapsed_ms: u64) -> Upgrade {
    let timer = WindowTimer { elapsed_ms, ..WindowTimer::after((1..=3).map(|id| (NodeId(id), 1)).collect()) };
    let terms = RollbackTerms { window_s: WINDOW_MS / 1_000, version_max: None, starts: 5, timer };
    let member = |id| Member {
        node_id: NodeId(id),
        name: None,
        supports: NEW,
        starts: Some(5),
        terms: Some(terms.clone()),
        answers: true,
    };
    Upgrade {
        version: OLD,
        members: (1..=3).map(member).collect(),
        departed: Vec::new(),
        healing: Vec::new(),
        has_former_members: false,
        explicit_left: None,
    }
}

fn terms(upgrade: &mut Upgrade, id: usize) -> &mut RollbackTerms {
    upgrade.members[id - 1].terms.as_mut().unwrap()
}

fn assert_held(upgrade: &Upgrade, reason: &str) {
    assert_eq!(upgrade.due(), None);
    let refusal = upgrade.finalized().unwrap_err().to_string();
    assert!(refusal.contains(reason), "{refusal}");
}

#[test]
fn the_longest_window_counts_and_finalize_ends_it() {
    let mut upgrade = upgraded(WINDOW_MS);
    assert_eq!(upgrade.due(), Some(NEW));
    terms(&mut upgrade, 2).window_s += 1;
    assert_eq!((upgrade.due(), upgrade.finalized()), (None, Ok(NEW)));
    assert_eq!(upgrade.pending(7).unwrap().rollback_until_ms, Some(1_007));
}

#[test]
fn healed_members_and_those_that_were_down_take_over_the_time() {
    let mut upgrade = upgraded(WINDOW_MS);
    terms(&mut upgrade, 1).timer = WindowTimer::after(Vec::new());
    terms(&mut upgrade, 3).timer.elapsed_ms = 1;
    assert_eq!(upgrade.due(), Some(NEW));
}

#[test]
fn a_downgrade_restarts_the_window_whoever_has_seen_it() {
    let mut recorded = upgraded(WINDOW_MS);
    recorded.members[1].supports = OLD;
    assert_held(&recorded, "node 2 is not upgraded yet");
    assert_eq!((recorded.timer().elapsed_ms, recorded.pending(0).unwrap().rollback_until_ms), (0, None));

    let mut unseen = upgraded(WINDOW_MS);
    terms(&mut unseen, 2).timer = WindowTimer::after(vec![(NodeId(2), 4)]);
    assert_eq!((unseen.due(), unseen.timer().elapsed_ms), (None, 0));
}

#[test]
fn a_member_that_is_down_holds_the_version() {
    let mut upgrade = upgraded(WINDOW_MS);
    upgrade.members[2].answers = false;
    assert_held(&upgrade, "node 3 does not answer");
    assert_eq!(upgrade.pending(0).unwrap().rollback_until_ms, None);
}

#[test]
fn a_lost_member_with_an_old_build_holds_the_version_only_until_it_is_removed() {
    let mut upgrade = upgraded(0);
    let lost = &mut upgrade.members[2];
    (lost.supports, lost.terms, lost.answers) = (OLD, None, false);
    assert_held(&upgrade, "node 3 is not upgraded yet");
    upgrade.members.pop();
    assert_eq!(upgrade.finalized(), Ok(NEW));
}

#[test]
fn a_pin_stops_the_timer_and_holds_while_its_machine_heals() {
    let mut upgrade = upgraded(WINDOW_MS);
    terms(&mut upgrade, 3).version_max = Some(OLD);
    assert!(!upgrade.is_timer_running());

    upgrade.departed.extend(upgrade.members.pop().unwrap().terms);
    assert_eq!((upgrade.due(), upgrade.finalized()), (None, Ok(NEW)));
}

#[test]
fn a_healing_machine_whose_pin_is_unknown_holds_the_version_until_finalize() {
    let upgrade = Upgrade { healing: vec!["4".to_owned()], ..upgraded(WINDOW_MS) };
    assert_eq!((upgrade.due(), upgrade.finalized()), (None, Ok(NEW)));
    let pending = upgrade.pending(0).unwrap();
    assert!(pending.rollback_until_ms.is_none() && pending.held_by[0].contains("node 4 is healing"));
}

#[test]
fn an_explicit_delay_replaces_the_window_and_takes_the_last_report_of_a_member_that_is_down() {
    assert_eq!(Upgrade { explicit_left: Some(Duration::from_secs(1)), ..upgraded(WINDOW_MS) }.due(), None);
    let mut upgrade = Upgrade { explicit_left: Some(Duration::ZERO), ..upgraded(0) };
    upgrade.members[2].answers = false;
    assert_eq!(upgrade.due(), Some(NEW));
    terms(&mut upgrade, 3).version_max = Some(OLD);
    assert_held(&upgrade, "node 3 pins the version with cluster_version_max = 3");
    upgrade.members[2].terms = None;
    assert_held(&upgrade, "node 3 does not answer");
}

#[test]
fn a_cluster_is_new_after_restarts_but_not_after_an_older_build() {
    let mut upgrade = Upgrade { version: ClusterVersion::FIRST, ..upgraded(0) };
    for id in 1..=3 {
        assert_eq!(upgrade.due(), None);
        terms(&mut upgrade, id).timer.old_starts.clear();
    }
    assert_eq!(upgrade.due(), Some(NEW));
    terms(&mut upgrade, 2).version_max = Some(OLD);
    assert_eq!(upgrade.due(), Some(OLD));
    assert_eq!(Upgrade { has_former_members: true, ..upgrade }.due(), None, "they may have run any build");
}
