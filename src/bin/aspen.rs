//! The `aspen` binary. It connects `aspen_cli`, which implements the commands, to the process's arguments,
//! terminal and exit code.

#![deny(missing_docs)]

use std::io::{BufWriter, IsTerminal};
use std::process::ExitCode;

use aspen_cli::{Colours, Shell, Terminal};
use aspen_client::KnownClusters;
use aspen_transport::network::endpoint::netwatch;

fn main() -> anyhow::Result<ExitCode> {
    netdev::show_only(|| Some(netwatch::shown_to_client()));
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let stdout = std::io::stdout();
    let terminal = Terminal {
        // Do not lock the standard input, because the interactive shell's line editor reads it too.
        stdin: &mut std::io::stdin(),
        colours: Colours::detect(),
        is_interactive: stdout.is_terminal(),
        stdout: &mut BufWriter::new(stdout.lock()),
        stderr: &mut std::io::stderr(),
    };
    let known = KnownClusters::of_user();
    let exit = match Shell::requested() {
        Some(shell) => shell.run(&runtime, known, terminal),
        None => runtime.block_on(aspen_cli::run(aspen_cli::parse_with_hints(), known, terminal)),
    };
    // Shut the runtime down without waiting. Dropping it would block on DNS lookups that have timed out,
    // because those cannot be cancelled and keep running.
    runtime.shutdown_background();
    Ok(exit.into())
}
