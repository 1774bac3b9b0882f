//! Runs a scenario under a seed: on a thread of its own, in a world of its own.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::panic::Location;
use std::path::Path;
use std::sync::{Arc, Mutex, Once};
use std::time::Duration;

use aspen_store::testing::planted::{self, Bug};
use madsim::runtime::Runtime;
use real_tokio::runtime::RngSeed;
use real_tokio::task::unconstrained;

use crate::cluster::Cluster;
use crate::oracle::Oracle;
use crate::scenario::{Run, Scenario};
use crate::settings::Settings;
use crate::world::{Violation, World, lock};

/// Virtual time after which a run is taken to be stuck.
const RUN_TIMEOUT: Duration = Duration::from_secs(600);

/// The invariant that a report names if the run stopped at an assertion in Aspen's own code.
pub const ASSERTION: &str = "assertion";

/// What became of a run.
#[derive(Clone, Debug)]
pub struct Report {
    /// The scenario's name.
    pub scenario: &'static str,
    pub seed: u64,
    /// The settings; absent if the run did not get that far.
    pub settings: Option<Settings>,
    /// Hash of everything that happened.
    pub hash: u64,
    /// How much did.
    pub events: u64,
    /// Virtual time.
    pub virtual_time: Duration,
    /// Figures by name.
    pub figures: BTreeMap<String, u64>,
    /// Answers to clients that were held against what is known.
    pub checked: u64,
    /// The first violation, if there was one.
    pub violation: Option<Violation>,
    /// What shaped the run.
    pub milestones: Vec<String>,
    /// The end of the trace.
    pub last_events: Vec<String>,
}

/// A runtime of the real Tokio, within which its `select!` and its watches draw their order from the seed.
/// Outside of one, they count the threads of the process.
fn seeded_tokio(seed: u64) -> real_tokio::runtime::Runtime {
    let seed = RngSeed::from_bytes(&seed.to_le_bytes());
    let runtime = real_tokio::runtime::Builder::new_current_thread().rng_seed(seed).build();
    runtime.expect("a runtime without I/O and time takes nothing of the system")
}

/// Runs a scenario under a seed, with a bug or none.
pub fn run(scenario: &'static Scenario, seed: u64, bug: Option<Bug>) -> Report {
    catch_panics();
    let world = World::default();
    let outcome: Arc<Mutex<Outcome>> = Arc::default();
    let thread = {
        let (world, outcome) = (world.clone(), outcome.clone());
        // A thread has one order of its hash maps, which the simulator seeds: so each run has its own.
        std::thread::Builder::new().name(format!("{}-{seed}", scenario.name)).spawn(move || {
            planted::plant(bug);
            let mut runtime = Runtime::with_seed_and_config(seed, madsim::Config::default());
            runtime.set_time_limit(RUN_TIMEOUT);
            let chance = seeded_tokio(seed);
            let done = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
                // Tokio would make each channel wait at times, so that other tasks get their turn: it has
                // none.
                chance.block_on(unconstrained(async {
                    runtime.block_on(play(scenario, world.clone(), outcome.clone()));
                }));
            }));
            if done.is_err() {
                let panic = LAST_PANIC.take().unwrap_or_else(|| panic_at(None, "a panic without a message"));
                lock(&outcome).panic = Some(panic);
                // What is left of it may panic again.
                std::mem::forget(runtime);
            }
        })
    };
    let joined = thread.expect("the system gives a thread").join();
    let outcome = std::mem::take(&mut *lock(&outcome));
    let panicked =
        joined.is_err().then(|| panic_at(None, "a panic while the run was cleared away")).or(outcome.panic);
    let trace = world.trace();
    let (milestones, last_events) = trace.lines();
    Report {
        scenario: scenario.name,
        seed,
        settings: outcome.settings,
        hash: trace.hash(),
        events: trace.events(),
        virtual_time: outcome.virtual_time,
        figures: world.figures(),
        checked: outcome.checked,
        violation: world.violation().or(panicked),
        milestones,
        last_events,
    }
}

#[derive(Default)]
struct Outcome {
    settings: Option<Settings>,
    virtual_time: Duration,
    checked: u64,
    panic: Option<Violation>,
}

async fn play(scenario: &'static Scenario, world: World, outcome: Arc<Mutex<Outcome>>) {
    let settings = Arc::new((scenario.settings)());
    lock(&outcome).settings = Some((*settings).clone());
    let cluster = Cluster::new(world.clone(), settings);
    let run = Run { cluster: cluster.clone(), oracle: Arc::new(Mutex::new(Oracle::default())) };
    let played = tokio::select! {
        biased;
        () = world.violated() => Ok(()),
        played = (scenario.script)(run.clone()) => played,
    };
    if let Err(violation) = played {
        world.broken(violation);
    }
    {
        let mut outcome = lock(&outcome);
        outcome.virtual_time = madsim::time::TimeHandle::current().elapsed();
        outcome.checked = lock(&run.oracle).checks();
    }
    cluster.close();
    // The tasks of what was ended are dropped when their turn comes.
    madsim::time::sleep(Duration::from_millis(10)).await;
}

thread_local! {
    static LAST_PANIC: RefCell<Option<Violation>> = const { RefCell::new(None) };
}

/// Describes a panic. Aspen panics only at a broken invariant, so a panic in its sources counts as an
/// assertion. A panic in a library or in the simulation does not.
fn panic_at(location: Option<&Location<'_>>, message: &str) -> Violation {
    let repository =
        Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2).expect("this crate is in tests/sim");
    let seen = location.map_or_else(|| message.to_owned(), |at| format!("panicked at {at}: {message}"));
    if location.is_some_and(|at| Path::new(at.file()).starts_with(repository.join("src"))) {
        return Violation::new(ASSERTION, message.lines().next().unwrap_or_default(), "it holds", seen);
    }
    Violation::new("no panic", "a task panicked", "none does", seen)
}

/// Keeps panics of runs, which are findings, off the terminal.
fn catch_panics() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        let usual = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |info| {
            if std::thread::current().name().is_some_and(|name| name.contains('-')) {
                LAST_PANIC.with_borrow_mut(|last| {
                    last.get_or_insert_with(|| {
                        panic_at(info.location(), info.payload_as_str().unwrap_or_default())
                    });
                });
            } else {
                usual(info);
            }
        }));
    });
}
