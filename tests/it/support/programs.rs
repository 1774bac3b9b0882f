//! The two programs under test.

use std::fmt::Display;
use std::process::Command;

use super::node::coverage_file;

pub const ASPEN: &str = env!("CARGO_BIN_EXE_aspen");
pub const NODE: &str = env!("CARGO_BIN_EXE_aspen-node");

/// Returns the command `aspen`, without the environment of the user who runs the tests.
pub fn aspen() -> Command {
    let mut command = Command::new(ASPEN);
    command.env_clear().envs(coverage_file());
    command
}

/// Returns that command for one node's address, or for several that are separated by commas.
pub fn aspen_at(addresses: impl Display) -> Command {
    let mut command = aspen();
    command.arg("--addr").arg(addresses.to_string());
    command
}
