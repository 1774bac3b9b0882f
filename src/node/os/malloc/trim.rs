//! Returns free memory to the kernel when a burst of work has ended.
//!
//! By itself, glibc returns only the end of a heap, so one small allocation keeps everything below it.
//! `malloc_trim` returns all free pages. It locks each heap meanwhile, and a steady load would take the pages
//! back at once. So it runs only when the process has become less busy.

use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};

/// The interval in which the CPU time of the process is compared.
const INTERVAL: Duration = Duration::from_secs(2);

/// An interval with less CPU time is no burst. It is well above what an idle node takes.
const BURST_MIN: Duration = Duration::from_millis(50);

/// The CPU time of the busiest interval, which is halved by each trim.
#[derive(Default)]
struct Peak(Duration);

impl Peak {
    /// Takes the CPU time of an interval, and returns whether to trim now. After a large burst that is so
    /// several times, which also returns what the next checkpoints free.
    fn is_trim_due(&mut self, used: Duration) -> bool {
        self.0 = self.0.max(used);
        let is_due = self.0 >= BURST_MIN && used < self.0 / 2;
        if is_due {
            self.0 /= 2;
        }
        is_due
    }
}

pub(super) async fn after_bursts() {
    let mut peak = Peak::default();
    let mut before = Duration::ZERO;
    loop {
        aspen_raft::ticks::pause(INTERVAL).await;
        let now = clock_gettime(ClockId::ProcessCPUTime).try_into().expect("CPU time is not negative");
        if peak.is_trim_due(now - before) {
            tokio::task::spawn_blocking(trim).await.ok();
        }
        before = now;
    }
}

fn trim() {
    // SAFETY: malloc_trim takes a number by value, locks what it reads, and touches only free memory.
    #[expect(unsafe_code, reason = "the C library offers nothing else")]
    unsafe {
        libc::malloc_trim(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The intervals that end with a trim, given the milliseconds of CPU time in each.
    fn trimmed(used_ms: &[u64]) -> Vec<usize> {
        let mut peak = Peak::default();
        (0..used_ms.len()).filter(|at| peak.is_trim_due(Duration::from_millis(used_ms[*at]))).collect()
    }

    #[test]
    fn trims_follow_a_burst_and_then_end() {
        assert_eq!(trimmed(&[10, 400, 10, 10, 10, 10, 10, 10]), [2, 3, 4, 5]);
        assert_eq!(trimmed(&[2_000, 600, 600, 600]), [1]);
    }

    #[test]
    fn neither_a_steady_load_nor_an_idle_node_is_trimmed() {
        assert!(trimmed(&[1_800, 1_200, 2_000, 1_500]).is_empty());
        assert!(trimmed(&[30, 5, 40, 5]).is_empty());
    }
}
