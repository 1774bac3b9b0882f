//! Runs `examples/replicated.rs` as a process.
//!
//! Cargo builds no examples for a single test, so the example is compiled into the tests' binary, and each
//! such process is that binary.

use std::ffi::OsStr;
use std::path::Path;
use std::process::{Command, ExitCode};

use crate::support::node::coverage_file;

#[path = "../../../examples/replicated.rs"]
mod example;

/// The test that calls [`run_if_this_is_one`].
const TEST: &str = "embedded::copies::three_copies_keep_one_linearizable_history_under_faults";

/// It is set in the environment of the example's process.
const MARK: &str = "EMBEDDED_TEST_IS_HOST";

/// This line separates the test harness's output from the example's. A process that executed itself again
/// would repeat both in place of an answer, which fails the test.
pub(super) const FIRST_LINE: &str = "the example starts";

/// Runs the example instead of the test if this process is a host.
pub(super) fn run_if_this_is_one() {
    if std::env::var_os(MARK).is_some() {
        println!("\n{FIRST_LINE}");
        std::process::exit(i32::from(example::main() != ExitCode::SUCCESS));
    }
}

/// Returns the command that runs the example. `program` is a path of the tests' binary.
pub(super) fn command(program: impl AsRef<OsStr>, dir: &Path, settings: &Path) -> Command {
    let mut command = Command::new(program);
    // To the test harness, the example's arguments are filters that match nothing. With one thread, the
    // harness prints no warning about a long test between the answers.
    command.arg(dir).arg(settings).args([
        TEST,
        "--exact",
        "--nocapture",
        "--quiet",
        "--test-threads=1",
        "--",
    ]);
    command.env_clear().env(MARK, "1").envs(coverage_file());
    command
}
