//! Random commands for the copies, and the history of their answers.
//!
//! # Invariants
//!
//! - No value is written twice, which the checker relies on.
//! - A command's interval in the history begins before it is sent, and ends after its answer has arrived.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard};

use rand::rngs::Xoshiro256PlusPlus;
use rand::{RngExt, SeedableRng};

use super::history::{History, RegisterOp};

/// The commands compete for this many keys at a time.
const ACTIVE_KEYS_COUNT: u64 = 3;

/// After this many commands, a new key replaces the oldest active one. The checker's cost grows with the
/// square of a key's operations. A retired key also keeps its last write until the final reads.
const COMMANDS_PER_KEY_COUNT: u64 = 100;

pub(super) struct Workload {
    state: Mutex<State>,
    is_ending: AtomicBool,
}

struct State {
    history: History,
    random: Xoshiro256PlusPlus,
    commands: u64,
    /// The value that was last sent for each key, so that most swaps succeed.
    last_sent: BTreeMap<u64, u64>,
}

impl Workload {
    pub(super) fn new(seed: u64) -> Self {
        let random = Xoshiro256PlusPlus::seed_from_u64(seed);
        let state = State { history: History::default(), random, commands: 0, last_sent: BTreeMap::new() };
        Self { state: Mutex::new(state), is_ending: AtomicBool::new(false) }
    }

    /// Sends random commands through `ask` until [`Self::end`], and then reads every key. It counts the
    /// acknowledged writes in `writes`. Returns `None` as soon as `ask` gets no answer.
    pub(super) fn run(&self, writes: &AtomicU64, mut ask: impl FnMut(&str) -> Option<String>) -> Option<()> {
        while !self.is_ending.load(Ordering::Relaxed) {
            let (key, op) = self.next_command();
            if self.send(key, op, &mut ask)? == "ok written" {
                writes.fetch_add(1, Ordering::Relaxed);
            }
        }
        let keys: Vec<u64> = self.state().last_sent.keys().copied().collect();
        for key in keys {
            while !self.send(key, RegisterOp::Get(None), &mut ask)?.starts_with("ok ") {}
        }
        Some(())
    }

    pub(super) fn end(&self) {
        self.is_ending.store(true, Ordering::Relaxed);
    }

    /// Checks the history. An error has the first key that is not linearizable, and its operations.
    pub(super) fn check(&self) -> Result<(), (String, String)> {
        let state = self.state();
        println!("the history has {} operations on {} keys", state.history.len(), state.last_sent.len());
        state.history.check()
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("no caller has panicked")
    }

    fn next_command(&self) -> (u64, RegisterOp) {
        let mut state = self.state();
        state.commands += 1;
        let new = state.commands;
        let key = new / COMMANDS_PER_KEY_COUNT + state.random.random_range(0..ACTIVE_KEYS_COUNT);
        let kind: u8 = state.random.random_range(0..4);
        if kind < 2 {
            return (key, RegisterOp::Get(None));
        }
        match state.last_sent.insert(key, new) {
            Some(expected) if kind == 2 => (key, RegisterOp::Swap { expected, new, succeeded: None }),
            _ => (key, RegisterOp::Put(new)),
        }
    }

    /// Sends one command, records its outcome, and returns the answer.
    fn send(&self, key: u64, op: RegisterOp, mut ask: impl FnMut(&str) -> Option<String>) -> Option<String> {
        let command = match op {
            RegisterOp::Get(_) => format!("get {key}"),
            RegisterOp::Put(value) => format!("put {key} {value}"),
            RegisterOp::Swap { expected, new, .. } => format!("cas {key} {expected} {new}"),
            RegisterOp::Delete => unreachable!("the example has no such command"),
        };
        let began = self.state().history.now();
        let answer = ask(&command);
        let words: Vec<&str> = answer.as_deref().unwrap_or("unknown").split(' ').collect();
        let answered = match (op, &words[..]) {
            // The history leaves it out, so a later read of its value has no explanation.
            (_, ["failed", ..]) => return answer,
            (_, ["unknown", ..]) => {
                self.state().history.unanswered(&key.to_string(), began, op);
                return answer;
            }
            (RegisterOp::Get(_), ["ok", "absent"]) => RegisterOp::Get(None),
            (RegisterOp::Get(_), ["ok", "value", value]) => RegisterOp::Get(Some(value.parse().unwrap())),
            (RegisterOp::Put(_), ["ok", "written"]) => op,
            (RegisterOp::Swap { expected, new, .. }, ["ok", result @ ("written" | "unchanged")]) => {
                RegisterOp::Swap { expected, new, succeeded: Some(*result == "written") }
            }
            _ => panic!("the answer to '{command}' is {answer:?}"),
        };
        self.state().history.answered(&key.to_string(), began, answered);
        answer
    }
}

#[test]
fn check_finds_a_lost_write_and_a_failed_write_that_took_effect() {
    let is_linearizable = |answer_to_put: &str, answer_to_get: &str| {
        let workload = Workload::new(0);
        workload.send(0, RegisterOp::Put(7), |_| Some(answer_to_put.to_owned()));
        workload.send(0, RegisterOp::Get(None), |_| Some(answer_to_get.to_owned()));
        workload.check().is_ok()
    };
    assert!(is_linearizable("ok written", "ok value 7"));
    assert!(!is_linearizable("ok written", "ok absent"));
    assert!(is_linearizable("failed no quorum", "ok absent"));
    assert!(!is_linearizable("failed no quorum", "ok value 7"));
    assert!(is_linearizable("unknown timeout", "ok absent"));
    assert!(is_linearizable("unknown timeout", "ok value 7"));
}
