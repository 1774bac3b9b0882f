//! The `aspen` binary. It connects `aspen_cli`, which implements the commands, to the process's arguments,
//! terminal and exit code.

#![deny(missing_docs)]

use std::process::ExitCode;

use aspen_cli::Shell;
use aspen_client::KnownClusters;
use aspen_transport::network::endpoint::netwatch;

fn main() -> anyhow::Result<ExitCode> {
    netdev::show_only(|| Some(netwatch::shown_to_client()));
    let known = KnownClusters::of_user();
    let exit = aspen_cli::on_terminal(|runtime, terminal| match Shell::requested() {
        Some(shell) => shell.run(runtime, known, terminal),
        None => runtime.block_on(aspen_cli::run(aspen_cli::parse_with_hints(), known, terminal)),
    })?;
    Ok(u8::from(exit).into())
}
