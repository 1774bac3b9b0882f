//! Three copies of `examples/replicated.rs` keep one linearizable history, while one copy at a time is
//! killed, paused or wiped, and then all are killed together.
//!
//! The first three rounds hit the leader with each kind of fault. `COPIES_TEST_ROUNDS` sets the number of
//! rounds, and `COPIES_TEST_SEED` chooses the faults and the commands, but not their timing.

mod copy;
#[allow(dead_code, reason = "the simulation uses more of its checker")]
#[path = "../../sim/src/history.rs"]
mod history;
mod workload;

use std::fs;
use std::sync::Arc;
use std::time::Duration;

use aspen_model::Role;
use rand::rngs::Xoshiro256PlusPlus;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};

use self::copy::ServiceCopy;
use self::workload::Workload;
use crate::access::write_secret;
use crate::support::node::{free_tcp_port, free_udp_port};
use crate::support::wait_within;

const SECRET: &str = "the-made-up-secret-of-this-cluster-0123456789";

/// Each kind of fault occurs twice.
const DEFAULT_ROUNDS_COUNT: u64 = 6;

/// Each running copy must acknowledge this many writes during a fault, and again after it.
const PROGRESS_WRITES_COUNT: u64 = 25;

/// The longest wait for the copies to get over a fault. A command may first use up its client's timeout.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(90);

#[derive(Clone, Copy, Debug)]
enum Fault {
    Killed,
    Paused,
    Wiped,
}

/// The fields are dropped in their order.
struct Scene {
    copies: [ServiceCopy; 3],
    _dir: tempfile::TempDir,
}

impl Scene {
    fn start(workload: &Arc<Workload>) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let secret = dir.path().join("secret");
        write_secret(&secret, SECRET);
        let peer_addrs = [(); 3].map(|()| free_udp_port().to_string());
        let copies = [0, 1, 2].map(|index| {
            // The test uses the client port only to ask about the membership.
            let http_addr = free_tcp_port();
            let iroh_addr = &peer_addrs[index];
            let settings = dir.path().join(format!("{index}.toml"));
            let text = format!(
                "iroh_addr = '{iroh_addr}'\nhttp_addr = '{http_addr}'\ninitial_cluster = {peer_addrs:?}\n\
                 cluster_secret_file = {secret:?}\nhealing_backoff_s = 0\n"
            );
            fs::write(&settings, text).unwrap();
            ServiceCopy::start(dir.path().join(index.to_string()), &settings, http_addr, workload.clone())
        });
        Self { copies, _dir: dir }
    }

    /// Waits until the condition holds for a copy, which must keep its process meanwhile.
    fn await_copy(&mut self, index: usize, what: &str, condition: impl Fn(&ServiceCopy) -> bool) {
        let copy = &mut self.copies[index];
        wait_within(RECOVERY_TIMEOUT, &format!("copy {index} {what}"), || {
            copy.assert_running();
            condition(copy)
        });
    }

    fn await_progress(&mut self, running: &[usize]) {
        let before = self.copies.each_ref().map(ServiceCopy::writes);
        for &index in running {
            let goal = before[index] + PROGRESS_WRITES_COUNT;
            self.await_copy(index, "acknowledges writes", |copy| copy.writes() >= goal);
        }
    }

    /// Waits until all copies serve and vote, so that the cluster survives the next fault.
    fn await_recovery(&mut self) {
        self.await_progress(&[0, 1, 2]);
        for index in 0..3 {
            self.await_copy(index, "is one of three healthy voters", |copy| {
                copy.status().is_some_and(|status| status.members.len() == 3 && status.role != Role::Learner)
                    && copy.finds_fault_tolerance()
            });
        }
    }

    fn leader(&self) -> usize {
        let leads = |copy: &ServiceCopy| copy.status().is_some_and(|status| status.role == Role::Leader);
        let mut leader = None;
        wait_within(RECOVERY_TIMEOUT, "a copy leads", || {
            leader = self.copies.iter().position(leads);
            leader.is_some()
        });
        leader.unwrap()
    }

    fn play_round(&mut self, victim: usize, fault: Fault) {
        let others = [(victim + 1) % 3, (victim + 2) % 3];
        let id = self.copies[victim].node_id();
        match fault {
            Fault::Paused => self.copies[victim].pause(),
            Fault::Killed | Fault::Wiped => self.copies[victim].kill(),
        }
        self.await_progress(&others);
        match fault {
            Fault::Paused => self.copies[victim].resume(),
            Fault::Killed => self.copies[victim].spawn(),
            Fault::Wiped => {
                fs::remove_dir_all(&self.copies[victim].dir).unwrap();
                self.copies[victim].spawn();
            }
        }
        self.await_recovery();
        // The waits have checked that the process is still the one that was started on the empty directory.
        let was_replaced = self.copies[victim].node_id() != id;
        assert_eq!(was_replaced, matches!(fault, Fault::Wiped), "only a wiped member heals under a new ID");
    }
}

fn number_in(variable: &str) -> Option<u64> {
    let text = std::env::var(variable).ok()?;
    Some(text.parse().unwrap_or_else(|_| panic!("{variable} must be a number")))
}

#[test]
fn three_copies_keep_one_linearizable_history_under_faults() {
    super::host::run_if_this_is_one();
    let seed = number_in("COPIES_TEST_SEED").unwrap_or_else(rand::random);
    let rounds = number_in("COPIES_TEST_ROUNDS").unwrap_or(DEFAULT_ROUNDS_COUNT);
    println!("COPIES_TEST_SEED={seed}");
    let mut random = Xoshiro256PlusPlus::seed_from_u64(seed);

    println!("phase: the copies form a cluster");
    let workload = Arc::new(Workload::new(random.random()));
    let mut scene = Scene::start(&workload);
    scene.await_recovery();

    let mut faults = [Fault::Killed, Fault::Paused, Fault::Wiped];
    for round in 0..usize::try_from(rounds).unwrap() {
        if round % 3 == 0 {
            faults.shuffle(&mut random);
        }
        let victim = if round < 3 { scene.leader() } else { random.random_range(0..3) };
        println!("phase: in round {round}, copy {victim} is {:?}", faults[round % 3]);
        scene.play_round(victim, faults[round % 3]);
    }

    println!("phase: all copies are killed together");
    // The pause keeps the last copy from outliving the first.
    scene.copies.iter().for_each(ServiceCopy::pause);
    scene.copies.iter_mut().for_each(ServiceCopy::kill);
    scene.copies.iter_mut().for_each(ServiceCopy::spawn);
    scene.await_recovery();

    println!("phase: each copy reads every key, and stops in order");
    workload.end();
    scene.copies.iter().for_each(ServiceCopy::await_last_answer);
    scene.copies.iter_mut().for_each(ServiceCopy::stop);
    if let Err((key, operations)) = workload.check() {
        panic!("no order explains the operations on the key {key}: {operations}");
    }
}
