//! What tests over real processes have in common.

pub mod bearer;
pub mod cluster;
pub mod disk;
pub mod etcd;
pub mod grpc;
pub mod grpc_call;
pub mod grpc_stream;
#[cfg(feature = "hiqlite")]
pub mod hiqlite;
pub mod hosts;
pub mod http;
pub mod memory;
pub mod node;
mod ports;
pub mod preload;
pub mod programs;
pub mod releases;
pub mod tunnel;
pub mod writers;

use std::io::Write;
use std::sync::LazyLock;
use std::time::{Duration, Instant};

use rand::SeedableRng;
use rand::distr::{Alphanumeric, SampleString};
use rand::rngs::Xoshiro256PlusPlus;

/// The longest that anything in these tests waits for something to become true.
pub const PATIENCE: Duration = Duration::from_secs(30);

/// Waits until the condition holds, on the thread of a test.
pub fn wait_until(what: &str, condition: impl FnMut() -> bool) {
    wait_within(PATIENCE, what, condition);
}

/// The same for a condition that takes longer than others.
pub fn wait_within(patience: Duration, what: &str, mut condition: impl FnMut() -> bool) {
    let until = Instant::now() + patience;
    while !condition() {
        assert!(Instant::now() < until, "not within {patience:?}: {what}");
        std::thread::sleep(Duration::from_millis(10));
    }
}

/// Waits until the condition holds.
pub async fn eventually(what: &str, condition: impl AsyncFn() -> bool) {
    eventually_within(PATIENCE, what, condition).await;
}

/// Waits until the condition holds that takes longer than others.
pub async fn eventually_within(patience: Duration, what: &str, condition: impl AsyncFn() -> bool) {
    let until = Instant::now() + patience;
    while !condition().await {
        assert!(Instant::now() < until, "not within {patience:?}: {what}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// Says that a test found out nothing, and why. The test passes, so this bypasses the capture of output.
/// `scripts/test.sh` counts these lines, and fails if it runs as root.
pub fn skipped(test: &str, reason: &str) {
    writeln!(std::io::stderr(), "skipped: {test}: {reason}").ok();
}

/// Text that a node cannot compress, for values that must fill a disk, a log or a link. Each number gives
/// another one.
pub fn noise(number: usize, bytes: usize) -> String {
    // LZ4 finds no repetition that is more than 64 KiB away.
    static LETTERS: LazyLock<String> =
        LazyLock::new(|| Alphanumeric.sample_string(&mut Xoshiro256PlusPlus::seed_from_u64(1), 70_000));
    let start = number % LETTERS.len();
    LETTERS.repeat((start + bytes).div_ceil(LETTERS.len()))[start..start + bytes].to_owned()
}

/// Waits for a fixed time, for tests which show that something does not happen within it.
pub fn let_pass(time: Duration) {
    let until = Instant::now() + time;
    wait_until("the time has passed", || Instant::now() >= until);
}
