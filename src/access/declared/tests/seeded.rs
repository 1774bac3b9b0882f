//! Runs the members' decisions through random histories: rolling deployments and their rollbacks, members
//! that are down or declare nothing, a late rise of the cluster version, commands, restores from another
//! cluster, and leader changes. A member reads, polls and writes in separate turns, so all of that also
//! happens in mid-round.
//!
//! # Invariants
//!
//! - A member revokes only what some member has declared at cluster version 7 since it last came to exist.
//! - No flapping: a member revokes an item only if no member declared it at a moment after the member read
//!   the state. Once the settings stay the same, the writes end.
//! - `root` keeps its user and its role.
//! - Once all members run and declare alike, what they took out is gone, by a change that is audited.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use aspen_model::status::{MemberReport, MemberView};
use aspen_model::{ClusterVersion, Declaration, NodeId, ROOT};
use aspen_store::mvcc::declared::Item;
use rand::rngs::Xoshiro256PlusPlus;
use rand::{RngExt, SeedableRng};

use super::cluster;
use crate::declared::additions::{self, Step};
use crate::declared::{Declared, DeclaredRole, DeclaredUser, SkippedUser, Stored, revocations};

const SEEDS_COUNT: u64 = 100;
const EVENTS_COUNT: usize = 600;

/// The turns in which a member ends an outdated round, and writes the first entry of a new one.
const ROUND_TURNS_COUNT: usize = 6;

/// More rounds than the members need for the few names of [`random_settings`], unless they flap.
const SETTLING_ROUNDS_MAX_COUNT: usize = 50;

#[derive(Default)]
struct Member {
    declared: Declared,
    is_down: bool,
    round: Round,
}

#[derive(Default)]
enum Round {
    #[default]
    Reads,
    Polls(Stored),
    /// `in_force` is what any member declared at the time of the poll. It is `None` for additions.
    Writes {
        revision: u64,
        steps: VecDeque<Step>,
        in_force: Option<BTreeSet<Item>>,
    },
}

struct World {
    seed: u64,
    random: Xoshiro256PlusPlus,
    state: Stored,
    members: Vec<Member>,
    /// The settings of each deployment so far. The last one is being rolled out.
    deployments: Vec<Declared>,
    /// The existing items that a member's entry has recorded. The test keeps this apart from the record.
    revocable: BTreeSet<Item>,
    revoked_count: usize,
}

fn some_of(random: &mut Xoshiro256PlusPlus, names: &[&str]) -> BTreeSet<String> {
    names.iter().filter(|_| random.random_bool(0.6)).map(|name| (*name).to_owned()).collect()
}

fn random_settings(random: &mut Xoshiro256PlusPlus) -> Declared {
    let mut declared = Declared::default();
    for name in some_of(random, &[ROOT, "ann", "bob"]) {
        let mut roles = some_of(random, &[ROOT, "app", "web"]);
        roles.extend((name == ROOT).then(|| ROOT.to_owned()));
        declared.users.insert(name, DeclaredUser { password: None, roles });
    }
    for name in some_of(random, &[ROOT, "app", "web"]) {
        let role = DeclaredRole { read: some_of(random, &["", "a"]), write: some_of(random, &["", "a"]) };
        declared.roles.insert(name, role);
    }
    declared
}

fn is_of_root(item: &Item) -> bool {
    [Item::User(ROOT.to_owned()), Item::Role(ROOT.to_owned()), Item::grant(ROOT, ROOT)].contains(item)
}

impl World {
    fn new(seed: u64) -> Self {
        let mut random = Xoshiro256PlusPlus::seed_from_u64(seed);
        let first = random_settings(&mut random);
        let member = |_| Member { declared: first.clone(), ..Member::default() };
        let members = (0..random.random_range(1..=4)).map(member).collect();
        let state = Stored { version: ClusterVersion::SIXTH, ..Stored::default() };
        let deployments = vec![first];
        Self { seed, random, state, members, deployments, revocable: BTreeSet::new(), revoked_count: 0 }
    }

    fn event(&mut self) {
        let index = self.random.random_range(0..self.members.len());
        let newest = self.deployments.last().unwrap().clone();
        match self.random.random_range(0..200) {
            0 | 1 => self.deployments.push(random_settings(&mut self.random)),
            2 => {
                let earlier = self.random.random_range(0..self.deployments.len());
                self.deployments.push(self.deployments[earlier].clone());
            }
            3 => self.start(index, Declared::default()),
            4 => {
                let mut declared = newest;
                if let Some((name, DeclaredUser { roles, .. })) = declared.users.pop_first() {
                    declared.skipped.insert(name, SkippedUser { roles, ..SkippedUser::default() });
                }
                self.start(index, declared);
            }
            5 => self.members[index].is_down = true,
            7 => self.restore(),
            8 | 9 => self.command(),
            // A new leader loses the writes in flight. Those that it commits are the turns before this one.
            10 => self.members.iter_mut().for_each(|member| member.round = Round::Reads),
            15..=19 => self.state.version = ClusterVersion::SEVENTH,
            20..=34
                if self.members[index].is_down || self.members[index].declared.items() != newest.items() =>
            {
                self.start(index, newest);
            }
            _ => self.turn(index),
        }
    }

    fn start(&mut self, index: usize, declared: Declared) {
        self.members[index] = Member { declared, ..Member::default() };
    }

    fn restore(&mut self) {
        let mut other = Stored { version: ClusterVersion::SEVENTH, ..Stored::default() };
        for step in additions::steps(&random_settings(&mut self.random), &other, &BTreeMap::new()) {
            assert!(cluster::apply(&mut other, &step));
        }
        cluster::restore(&mut self.state, other);
    }

    /// An administrator adds or removes one thing.
    fn command(&mut self) {
        let wanted = random_settings(&mut self.random);
        let added = additions::steps(&wanted, &self.state, &BTreeMap::new());
        let mut changes: Vec<_> = added.into_iter().filter_map(|step| step.change).collect();
        let unwanted = (&self.state.items() - &wanted.items()).into_iter().filter(|item| !is_of_root(item));
        changes.extend(revocations::removals(&self.state, &unwanted.collect()));
        if !changes.is_empty() {
            let change = changes.swap_remove(self.random.random_range(0..changes.len()));
            cluster::apply(&mut self.state, &change.into());
            self.revocable = &self.revocable & &self.state.items();
        }
    }

    fn views(&self) -> Vec<MemberView> {
        let view = |(node_id, member): (u64, &Member)| {
            if member.is_down {
                return MemberView::without_report(NodeId(node_id), Some(0), "down".to_owned());
            }
            let mut declaration = Declaration::default();
            declaration.users_digest = member.declared.digest();
            let mut report = MemberReport::default();
            report.vitals.declaration = Some(declaration);
            MemberView::with_report(NodeId(node_id), report)
        };
        (0..).zip(&self.members).map(view).collect()
    }

    /// Lets a member do the next part of its round.
    fn turn(&mut self, index: usize) {
        if self.members[index].is_down {
            return;
        }
        let round = std::mem::take(&mut self.members[index].round);
        let declared = &self.members[index].declared;
        self.members[index].round = match round {
            Round::Reads => match additions::steps(declared, &self.state, &BTreeMap::new()) {
                steps if steps.is_empty() => Round::Polls(self.state.clone()),
                steps => Round::Writes { revision: self.state.revision, steps: steps.into(), in_force: None },
            },
            Round::Polls(stored) => {
                let answers = revocations::answers(&self.views());
                let changes = revocations::changes(NodeId(index as u64), declared, &stored, &answers);
                let is_blocked = self.members.iter().any(|it| it.is_down || it.declared.is_empty());
                assert!(changes.is_empty() || !is_blocked, "seed {}: {changes:?}", self.seed);
                let in_force = Some(self.members.iter().flat_map(|it| it.declared.items()).collect());
                let steps = changes.into_iter().map(Step::from).collect();
                Round::Writes { revision: stored.revision, steps, in_force }
            }
            Round::Writes { revision, mut steps, in_force } => match steps.pop_front() {
                Some(step) if revision == self.state.revision => {
                    self.commit(&step, in_force.as_ref());
                    Round::Writes { revision: revision + 1, steps, in_force }
                }
                _ => Round::Reads,
            },
        };
    }

    fn commit(&mut self, step: &Step, in_force: Option<&BTreeSet<Item>>) {
        let context = format!("seed {}: {step:?}", self.seed);
        assert!(step.records.is_empty() || self.state.keeps_record(), "{context}");
        let declared: BTreeSet<_> = self.members.iter().flat_map(|it| it.declared.items()).collect();
        assert!(step.records.iter().all(|item| declared.contains(item)), "{context}");
        let before = self.state.items();
        assert!(cluster::apply(&mut self.state, step), "{context}");
        let after = self.state.items();
        let gone = &before - &after;
        // Every entry with a change has an audit record.
        assert!(gone.is_empty() || step.change.is_some() && in_force.is_some(), "{context}");
        assert!(!gone.iter().any(is_of_root), "{context}");
        let is_due = |item: &&Item| self.revocable.contains(*item) && !in_force.unwrap().contains(*item);
        let due: Vec<_> = gone.iter().filter(is_due).collect();
        assert!(gone.iter().all(|item| due.iter().any(|cause| item.goes_with(cause))), "{context}");
        self.revoked_count += gone.len();
        self.revocable.extend(step.records.iter().cloned());
        self.revocable = &self.revocable & &after;
        assert_eq!(self.state.recorded, self.revocable, "{context}");
        // Whatever a member grants is recorded at once, so no crash can leave it behind.
        let is_covered = |item: &Item| is_of_root(item) || self.revocable.contains(item);
        let is_of_version_7 = !step.records.is_empty();
        assert!(!is_of_version_7 || (&after - &before).iter().all(is_covered), "{context}");
    }

    /// Runs the members until none of them writes any more.
    fn settle(&mut self) {
        for _ in 0..SETTLING_ROUNDS_MAX_COUNT {
            let revision = self.state.revision;
            for index in 0..self.members.len() {
                (0..ROUND_TURNS_COUNT).for_each(|_| self.turn(index));
            }
            if self.state.revision == revision {
                return;
            }
        }
        panic!("seed {}: the members flap", self.seed);
    }

    /// Rolls `declared` out to all members, and checks that the cluster then follows it.
    fn converge(&mut self, declared: &Declared) {
        self.members.fill_with(|| Member { declared: declared.clone(), ..Member::default() });
        self.state.version = ClusterVersion::SEVENTH;
        let taken_out = &self.revocable - &declared.items();
        self.settle();
        let stored = self.state.items();
        assert!(stored.is_disjoint(&taken_out), "seed {}: {taken_out:?}", self.seed);
        let missing = additions::missing_roles(declared, &self.state);
        for item in declared.items() {
            let lacks_role = matches!(&item, Item::Grant { role, .. } if missing.contains(role));
            assert_eq!(stored.contains(&item), !lacks_role, "seed {}: {item:?}", self.seed);
            assert!(lacks_role || is_of_root(&item) || self.revocable.contains(&item), "seed {}", self.seed);
        }
        // The doctor's commands remove all that is left over.
        for change in revocations::removals(&self.state, &revocations::excess(declared, &self.state)) {
            assert!(cluster::apply(&mut self.state, &change.into()), "seed {}", self.seed);
        }
        assert_eq!(revocations::excess(declared, &self.state), BTreeSet::new(), "seed {}", self.seed);
    }
}

#[test]
fn members_revoke_on_proof_only_and_end_with_what_they_all_declare() {
    let mut revoked_count = 0;
    for seed in 0..SEEDS_COUNT {
        let mut world = World::new(seed);
        (0..EVENTS_COUNT).for_each(|_| world.event());
        revoked_count += world.revoked_count;
        world.settle();
        let last = std::iter::repeat_with(|| random_settings(&mut world.random)).find(|it| !it.is_empty());
        world.converge(&last.unwrap());
    }
    assert!(revoked_count as u64 > SEEDS_COUNT, "only {revoked_count} items were revoked amid the faults");
}
