//! Gives a command a runtime, and the standard streams of this process.

use std::io::{self, BufWriter, IsTerminal};

use tokio::runtime::{Builder, Runtime};

use crate::failure::Exit;
use crate::terminal::Terminal;
use crate::terminal::colour::Colours;

/// Calls `run` with a new runtime and this process's terminal.
///
/// # Errors
/// If the runtime cannot start.
pub fn on_terminal(run: impl FnOnce(&Runtime, Terminal<'_>) -> Exit) -> io::Result<Exit> {
    let runtime = Builder::new_current_thread().enable_all().build()?;
    let stdout = io::stdout();
    let terminal = Terminal {
        // Do not lock the standard input, because the interactive shell's line editor reads it too.
        stdin: &mut io::stdin(),
        colours: Colours::detect(),
        is_interactive: stdout.is_terminal(),
        shows_report: false,
        stdout: &mut BufWriter::new(stdout.lock()),
        stderr: &mut io::stderr(),
    };
    let exit = run(&runtime, terminal);
    // Shut the runtime down without waiting. Dropping it would block on DNS lookups that have timed out,
    // because those cannot be cancelled and keep running.
    runtime.shutdown_background();
    Ok(exit)
}
