//! Work on modelled machines, whose disks and loads are generated from seeds.

use rand::rngs::Xoshiro256PlusPlus;
use rand::{RngExt, SeedableRng};

use super::*;

const MIB: u64 = 1024 * 1024;
const USUAL_SYNC: Duration = Duration::from_micros(500);

#[derive(Clone, Copy, Debug)]
struct Machine {
    seed: u64,
    state_bytes: u64,
    work_bytes_per_s: u64,
    growth_bytes_per_s: u64,
    /// The time for which clients write.
    writes_for: Duration,
    /// The shares of a step and of a pause that the log loses.
    delay_in_steps: f64,
    delay_in_pauses: f64,
}

#[derive(Debug, Default)]
struct Run {
    worked: Duration,
    paused: Duration,
    log_delay: Duration,
    last_pause_at: Duration,
    last_step_bytes: usize,
}

fn machines() -> impl Iterator<Item = Machine> {
    (0..100).map(|seed| {
        let mut rng = Xoshiro256PlusPlus::seed_from_u64(seed);
        Machine {
            seed,
            state_bytes: rng.random_range(1_000..4_000) * MIB,
            work_bytes_per_s: rng.random_range(5..300) * MIB,
            growth_bytes_per_s: rng.random_range(0..100) * MIB,
            writes_for: Duration::MAX,
            delay_in_steps: rng.random_range(0.0..1.0),
            delay_in_pauses: rng.random_range(0.0..1.0),
        }
    })
}

impl Machine {
    fn growth_in(self, time: Duration) -> u64 {
        self.growth_bytes_per_s * u64::try_from(time.as_millis()).unwrap() / 1_000
    }

    fn copy_state(self) -> Run {
        let mut rng = Xoshiro256PlusPlus::seed_from_u64(self.seed);
        let mut policy = ThrottlePolicy::new(self.state_bytes, USUAL_SYNC);
        let (mut run, mut pause, mut copied) = (Run::default(), Duration::ZERO, 0);
        while copied < self.state_bytes {
            assert!((STEP_MIN_BYTES..=STEP_MAX_BYTES).contains(&policy.step_bytes), "{self:?}");
            copied += policy.step_bytes as u64;
            let seconds = policy.step_bytes as f64 / self.work_bytes_per_s as f64;
            let took = Duration::from_secs_f64(seconds * rng.random_range(0.8..1.2));
            run.worked += took;
            let now = run.worked + run.paused;
            let grown_bytes = self.growth_in(now);
            let mut step = Step { took, elapsed: pause + took, grown_bytes, ..Step::default() };
            if now < self.writes_for {
                let delay = took.mul_f64(self.delay_in_steps) + pause.mul_f64(self.delay_in_pauses);
                step.log_syncs = rng.random_range(1..5);
                step.log_sync_time = USUAL_SYNC * step.log_syncs + delay;
                run.log_delay += delay;
            }
            (policy, pause) = policy.after(step);
            run.paused += pause;
            if !pause.is_zero() {
                run.last_pause_at = now;
            }
        }
        Run { last_step_bytes: policy.step_bytes, ..run }
    }
}

#[test]
fn work_runs_at_full_speed_while_the_log_is_idle() {
    for machine in machines().map(|machine| Machine { growth_bytes_per_s: 0, ..machine }) {
        let run = Machine { writes_for: Duration::ZERO, ..machine }.copy_state();
        assert_eq!((run.paused, run.last_step_bytes), (Duration::ZERO, STEP_MAX_BYTES), "{machine:?}");

        let writes_for = Duration::from_secs(1);
        let run = Machine { writes_for, ..machine }.copy_state();
        assert!(!run.paused.is_zero() && run.last_pause_at < writes_for + IDLE_AFTER, "{machine:?} {run:?}");
    }
}

#[test]
fn the_log_loses_no_more_than_its_share_and_the_work_pauses_no_more_than_needed() {
    for machine in machines() {
        let run = Machine { growth_bytes_per_s: 0, delay_in_pauses: 0.0, ..machine }.copy_state();
        let (took, needed) = (run.worked + run.paused, run.log_delay * LOG_DELAY_DIVISOR);
        assert!(took >= needed.mul_f64(0.99), "{machine:?} {run:?}");
        let shortest = needed.max(run.worked + run.worked / PAUSE_MIN_DIVISOR);
        assert!(took <= shortest.mul_f64(1.05), "{machine:?} {run:?}");
    }
}

#[test]
fn work_ends_although_no_pause_helps_the_log() {
    for machine in machines() {
        let run = Machine { growth_bytes_per_s: 0, delay_in_pauses: 1.0, ..machine }.copy_state();
        assert!(run.paused <= run.worked * (PAUSE_MAX_FACTOR + 1), "{machine:?} {run:?}");
    }
}

#[test]
fn pauses_add_no_more_than_the_allowance_to_the_growth_of_the_state() {
    for machine in machines() {
        let run = machine.copy_state();
        assert!(
            machine.growth_in(run.paused) <= machine.state_bytes / ALLOWANCE_DIVISOR,
            "{machine:?} {run:?}"
        );
    }
}

#[test]
fn pauses_end_before_the_spare_disk_space_does() {
    let step = Step { took: STEP_TARGET, log_syncs: 1, grown_bytes: 30 * MIB, ..Step::default() };
    let pauses =
        |mib: u64| !ThrottlePolicy::new(4_000 * MIB, USUAL_SYNC).within(mib * MIB).after(step).1.is_zero();
    assert_eq!([0, 100, 1_000].map(pauses), [false, false, true]);
}

#[test]
fn unhurried_work_takes_a_tenth_of_the_time_however_much_is_written() {
    let policy = ThrottlePolicy::new(MIB, USUAL_SYNC).unhurried();
    let idle = Step { took: STEP_TARGET, elapsed: STEP_TARGET, grown_bytes: 10_000 * MIB, ..Step::default() };
    assert_eq!(policy.after(idle).1, Duration::ZERO);
    assert_eq!(policy.after(Step { log_syncs: 1, log_sync_time: USUAL_SYNC, ..idle }).1, 9 * STEP_TARGET);
}
