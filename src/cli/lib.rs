//! The commands of the `aspen` binary, which make the client library available to people and scripts.
//!
//! Results go to the standard output, as text or, with `--json`, as JSON. Errors go to the standard error,
//! and the exit code shows the kind of error. `aspen` remembers which cluster answers at each address
//! ([`KnownClusters`]), so that it notices if another cluster answers there later.
//!
//! This file connects, runs and reports for every command, by the command's row. `commands.rs` lists them.

mod arguments;
mod authors;
mod commands;
mod connection;
mod failure;
mod host;
mod job;
pub mod lent;
mod library_failures;
mod outage;
mod outcome;
mod shell;
mod syntax;
mod system;
mod terminal;
#[cfg(test)]
mod tests;
mod words;

use std::pin::Pin;

use aspen_client::KnownClusters;

pub use self::commands::Cli;
use self::commands::{Contact, Prepared, Reach, Row, Session, cluster_note};
use self::connection::{Target, password};
pub use self::failure::Exit;
use self::failure::Failure;
use self::outcome::{Output, Stdout};
pub use self::shell::Shell;
pub use self::syntax::{parse, parse_with_hints};
pub use self::terminal::Terminal;
pub use self::terminal::colour::Colours;
use self::terminal::private_output;
pub use self::terminal::process::on_terminal;

/// Runs one command, prints its results or its error, and returns its exit code.
pub fn run(
    cli: Cli,
    known: Option<KnownClusters>,
    terminal: Terminal<'_>,
) -> Pin<Box<dyn Future<Output = Exit> + '_>> {
    // Return the future as a trait object, so that it is compiled once in this crate, and not again in each
    // binary that calls this function.
    Box::pin(run_command(cli.prepare(), known, terminal))
}

async fn run_command(command: Prepared, known: Option<KnownClusters>, terminal: Terminal<'_>) -> Exit {
    let Prepared { globals, row, checked, start } = command;
    let Terminal { stdin, stdout, stderr, is_interactive, colours, .. } = terminal;
    let stdout = &mut Stdout { stream: stdout, output: row.output };
    let colours = if globals.json { Colours::OF_JSON } else { colours };
    let shows_report = row.output == Output::Report;
    let terminal = &mut Terminal { stdin, stdout, stderr, is_interactive, colours, shows_report };
    let checked =
        checked.and_then(|()| if row.output.is_secret() { private_output::protect() } else { Ok(()) });
    let (mut target, resolved) = Target::resolve(&globals);
    let is_connected = row.contact != Contact::None;
    let mut caught = None;
    let run = async {
        // A command that contacts no node needs the context only for the commands that it suggests.
        if is_connected { resolved.and(checked) } else { checked }?;
        let held_warning = announce(row, &target, terminal);
        let session = Session::open(row, &mut target, known, terminal).await?;
        let command = async {
            let exit = start(&session, terminal).await?;
            terminal.flush().map(|()| exit)
        };
        let exit = row.writing.supervise(&session.client, command, &mut caught).await?;
        if let Some(warning) = held_warning {
            writeln!(terminal.stderr, "{}", serde_json::json!({ "warning": warning })).ok();
        }
        Ok::<_, Failure>(exit)
    };
    let failure = match run.await {
        Ok(exit) => return exit,
        Err(failure) if failure.is_closed_pipe() && row.output.ends_with_its_reader() => {
            return Exit::Done;
        }
        Err(failure) if is_connected => target.explain(failure).await,
        Err(failure) => failure,
    };
    let exit = Reach::of(&target).report(terminal, failure);
    // After Ctrl-C, a shell aborts its script only if the command has died by that signal.
    if let Some(caught) = caught.filter(|caught| caught.is_from_keyboard) {
        caught.die().ok();
    }
    exit
}

/// Says which cluster the command uses, and warns of settings that it ignores. With `--json`, an error must
/// not follow a second JSON document. So the warning is then returned, to be printed if the command succeeds.
fn announce(row: Row, target: &Target, terminal: &mut Terminal<'_>) -> Option<String> {
    if let Some(note) = cluster_note(row.effect, target, terminal.is_json()) {
        terminal.note(&note);
    }
    let ignored_user = password::ignored_user_warning(target).filter(|_| row.logs_in());
    let ignored_destination = target.ignored_destination_warning().filter(|_| row.contact != Contact::None);
    let warnings: Vec<_> = ignored_user.into_iter().chain(ignored_destination.as_deref()).collect();
    warnings.iter().for_each(|warning| terminal.remark(&format!("warning: {warning}")));
    (terminal.is_json() && !warnings.is_empty()).then(|| warnings.join("; "))
}
