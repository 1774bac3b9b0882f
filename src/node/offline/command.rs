//! Runs a subcommand of `aspen-node` in this process, and prints its result. `aspen-node` calls this, and so
//! does a program that lends out the operator's commands.

use std::fmt::Display;
use std::io::{self, IsTerminal, Write};
use std::path::{Path, PathBuf};

use aspen_client::{home, printable};

use super::{Host, OfflineError, Outcome};
use crate::config::flags::{Command, DataDirFlags};
use crate::identity;

/// The exit code of a command or a node that has failed.
pub const FAILED: u8 = 1;

/// The exit code for failures that a restart cannot fix, such as invalid flags or settings, or a lost data
/// directory. The service manager must not restart a node that exits with this code.
pub const REFUSED: u8 = 2;

/// The program whose command line runs the commands.
pub struct Program<'a> {
    /// The words with which a command line begins.
    pub name: &'a str,
    pub host: Host,
    /// Makes the commands that a text suggests name this program.
    pub reword: fn(&str) -> String,
}

impl Program<'_> {
    /// Runs `command` on the directory that `find_dir` returns for its flags. Returns the exit code.
    pub fn run<E: Display>(
        &self,
        command: &Command,
        find_dir: impl Fn(&DataDirFlags) -> Result<PathBuf, E>,
    ) -> u8 {
        let on_directory = |flags, operation: &dyn Fn(&Path) -> _| match find_dir(flags) {
            Ok(dir) => self.print_outcome(operation(&home::expand(dir))),
            Err(error) => self.fail(&error, REFUSED),
        };
        match command {
            Command::Keygen { out } => match identity::keygen(&home::expand(out.clone())) {
                Ok(public_key) => print_result(&public_key.to_string()),
                Err(error) => self.fail(&error, FAILED),
            },
            Command::Verify { data_dir, json } => on_directory(data_dir, &|dir| super::verify(dir, *json)),
            Command::Repair { data_dir, dry_run } => {
                on_directory(data_dir, &|dir| super::repair(dir, *dry_run, self.host))
            }
            Command::Recover { data_dir, yes } => {
                on_directory(data_dir, &|dir| super::recover(dir, *yes, self.host))
            }
            Command::Resume { data_dir } => on_directory(data_dir, &super::resume),
        }
    }

    fn print_outcome(&self, outcome: Result<Outcome, OfflineError>) -> u8 {
        match outcome {
            Ok(Outcome { text, is_healthy }) => match print_result(&(self.reword)(&text)) {
                0 if !is_healthy => FAILED,
                printed => printed,
            },
            Err(error) => self.fail(&error, if error.is_refusal() { REFUSED } else { FAILED }),
        }
    }

    /// Prints `error`, and returns `code`.
    pub fn fail(&self, error: &impl Display, code: u8) -> u8 {
        self.print_error(error);
        code
    }

    /// Prints an error or a warning to the standard error.
    pub fn print_error(&self, error: &impl Display) {
        writeln!(io::stderr().lock(), "{}: {}", self.name, (self.reword)(&shown(error))).ok();
    }
}

/// Prints a result to the standard output, and returns the exit code.
pub fn print_result(text: &str) -> u8 {
    let text = if io::stdout().is_terminal() { printable::lines(text) } else { text.to_owned() };
    writeln!(io::stdout().lock(), "{}", text.trim_end()).map_or(FAILED, |()| 0)
}

/// Makes a message safe to print outside the log, by hiding passwords and control characters. Line breaks are
/// kept.
pub fn shown(message: &impl Display) -> String {
    printable::lines(&printable::without_passwords(&printable::without_passwords_of_arguments(
        &message.to_string(),
    )))
}
