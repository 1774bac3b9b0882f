//! The interactive shell: `aspen` without a command, on a terminal.
//!
//! Each command runs as a child process of this same program. Ctrl-C therefore does what it does on the
//! command line: it ends a command even in a blocking read, `lock` waits for its child, and `elect` resigns.
//! The shell itself only has to survive the signal.

mod completion;
mod history;
mod keys;
mod words;

use std::ffi::{OsStr, OsString};
use std::io::{self, IsTerminal};
use std::ops::ControlFlow;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use std::{env, process};

use aspen_client::{KnownClusters, Login};
use aspen_model::code;
use clap::parser::ValueSource;
use clap::{ArgMatches, CommandFactory, FromArgMatches};
use rustyline::error::ReadlineError;
use rustyline::history::FileHistory;
use rustyline::{CompletionType, Config, Editor};
use signal_hook::consts::{SIGINT, SIGQUIT};
use tokio::runtime::Runtime;

use self::completion::Completion;
use self::history::HistoryFile;
use crate::arguments::Globals;
use crate::commands::{Cli, Reach, Row, listing};
use crate::connection::{Target, password};
use crate::failure::{Exit, Failure};
use crate::job::cannot_run;
use crate::syntax;
use crate::terminal::Terminal;
use crate::terminal::colour::{Colours, FAINT, STRONG};

/// Longest timeout of the health request that the shell sends at startup to see which cluster answers. It
/// leaves time to try a second member if the first is unresponsive.
const GREETING_TIMEOUT: Duration = Duration::from_secs(3);

const HELP: &str = "\
{usage-heading} {usage}; `help COMMAND` shows the options

{subcommands}
  exit        Leave the shell

Tab completes commands, flags and keys. Ctrl-C stops a command, Ctrl-R searches
the history, Ctrl-L clears the screen, and Ctrl-D exits.
A line that begins with a space is not saved in the history.
Write spaces as 'a b' or a\\ b, and other bytes as \\n or \\x1b outside quotes.";

/// The interactive `aspen` shell. It holds the global flags that it was started with, and passes them on to
/// each command.
pub struct Shell {
    target: Target,
    /// Why the context cannot be used, if it cannot.
    unresolved: Option<Failure>,
    is_json: bool,
    flags: ArgMatches,
    /// The user's password, which is read once and passed to each command.
    password: Option<String>,
}

impl Shell {
    /// Returns a shell if this process runs on a terminal and has only global flags as arguments.
    pub fn requested() -> Option<Self> {
        if !io::stdin().is_terminal() || !io::stdout().is_terminal() {
            return None;
        }
        let flags = Globals::command().try_get_matches().ok()?;
        let globals = Globals::from_arg_matches(&flags).ok()?;
        let (target, resolved) = Target::resolve(&globals);
        Some(Self { target, unresolved: resolved.err(), is_json: globals.json, flags, password: None })
    }

    /// Reads and runs commands until the user leaves or the terminal fails.
    pub fn run(
        mut self,
        runtime: &Runtime,
        known: Option<KnownClusters>,
        mut terminal: Terminal<'_>,
    ) -> Exit {
        if self.is_json {
            terminal.colours = Colours::OF_JSON;
        }
        let greeted = runtime.block_on(self.greet(known.clone(), &mut terminal));
        match greeted.and_then(|()| self.read_commands(runtime, known, &mut terminal)) {
            Ok(()) => Exit::Done,
            Err(failure) => Reach::of(&self.target).report(&mut terminal, failure),
        }
    }

    /// Reads the user's password if needed, and prints the shell's greeting: which cluster and node answer,
    /// or why none does. An unreachable cluster is not an error. Unusable flags or a wrong password are
    /// errors, because no command could work with them.
    async fn greet(
        &mut self,
        known: Option<KnownClusters>,
        terminal: &mut Terminal<'_>,
    ) -> Result<(), Failure> {
        self.unresolved.take().map_or(Ok(()), Err)?;
        if let Some((user, password)) = password::of_user(&self.target)? {
            self.target.login = Some(Login::new(user, &password));
            // Each command reads a context's password itself, so one with another `--addr` does not get it.
            let is_of_context =
                self.target.password_file.is_some() && self.target.given().password_file.is_none();
            self.password = (!is_of_context).then_some(password);
        }
        let timeout = self.target.timeout.unwrap_or(Duration::MAX).min(GREETING_TIMEOUT);
        let client = self.target.clone().with_timeout(timeout).client(known)?;
        let name = (STRONG, concat!("Aspen ", env!("CARGO_PKG_VERSION")));
        terminal.highlighted("", name, ": `help` lists the commands, Tab completes, Ctrl-D exits")?;
        terminal.flush()?;
        match client.health().await {
            Ok(health) => {
                if let Some(cluster_id) = health.cluster_id {
                    let addresses: Vec<_> = self.target.addresses().iter().map(ToString::to_string).collect();
                    terminal.line(&format!("cluster {cluster_id} at {}", addresses.join(", ")))?;
                }
                terminal.node_state(health.node_id, health.state, &health.detail)?;
            }
            Err(error) if self.target.login.is_some() && error.code() == code::UNAUTHENTICATED => {
                return Err(error.into());
            }
            Err(error) => {
                Reach::of(&self.target).report(terminal, self.target.explain(error.into()).await);
            }
        }
        terminal.flush()
    }

    fn read_commands(
        &self,
        runtime: &Runtime,
        known: Option<KnownClusters>,
        terminal: &mut Terminal<'_>,
    ) -> Result<(), Failure> {
        // Look up this binary's path only once. After a package upgrade, the kernel would report the path of
        // the deleted old file.
        let program = env::current_exe().unwrap_or_else(|_| "aspen".into());
        // The shell must survive SIGINT and SIGQUIT. It catches them instead of ignoring them, because its
        // child processes would inherit an ignored signal.
        let is_interrupted = Arc::new(AtomicBool::new(false));
        for signal in [SIGINT, SIGQUIT] {
            signal_hook::flag::register(signal, is_interrupted.clone())?;
        }
        let config = Config::builder()
            .completion_type(CompletionType::List)
            .max_history_size(history::LINES_MAX_COUNT)
            .map_err(unusable_terminal)?
            .build();
        let mut editor = Editor::<_, FileHistory>::with_config(config).map_err(unusable_terminal)?;
        editor.set_helper(Some(Completion { runtime, target: &self.target, known }));
        let mut history = HistoryFile::load(editor.history_mut(), terminal);
        let plain = self.target.context_name().map_or("aspen> ".to_owned(), |name| format!("aspen {name}> "));
        let prompt = (plain.as_str(), terminal.colours.out(STRONG, &plain));
        loop {
            let text = match editor.readline(&prompt) {
                Ok(text) => text,
                Err(ReadlineError::Interrupted) => continue,
                Err(ReadlineError::Io(error)) if error.kind() == io::ErrorKind::InvalidData => {
                    terminal.note("the input is not UTF-8; write other bytes as \\xNN");
                    continue;
                }
                Err(ReadlineError::Eof) => return Ok(()),
                Err(error) => return Err(unusable_terminal(error)),
            };
            history.add(editor.history_mut(), &text, terminal);
            is_interrupted.store(false, Ordering::SeqCst);
            match self.run_text(&program, &text, &is_interrupted, terminal) {
                Ok(ControlFlow::Break(())) => return Ok(()),
                Ok(ControlFlow::Continue(())) => {}
                Err(failure) => _ = Reach::of(&self.target).report(terminal, failure),
            }
            // The next prompt would erase the command's last line of output if that line has no newline. So
            // print a full row of spaces and a carriage return. The spaces wrap to a new line only if the
            // cursor was in the middle of a line.
            let columns = editor.dimensions().map_or(0, |(columns, _)| usize::from(columns));
            write!(terminal.stdout, "{:columns$}\r", "")?;
            terminal.flush()?;
        }
    }

    /// Runs the commands in `text`, which is one typed line or several pasted ones. If a command fails or is
    /// interrupted, the remaining ones are skipped. Returns `Break` if a command is `exit`.
    fn run_text(
        &self,
        program: &Path,
        text: &str,
        is_interrupted: &AtomicBool,
        terminal: &mut Terminal<'_>,
    ) -> Result<ControlFlow<()>, Failure> {
        let mut commands = words::commands(text)?.into_iter().peekable();
        while let Some(words) = commands.next() {
            match definition().try_get_matches_from(&words) {
                Ok(typed) if typed.subcommand_name() == Some("exit") => return Ok(ControlFlow::Break(())),
                Ok(typed) => {
                    let row = Cli::from_arg_matches(&typed).ok().map(|cli| cli.prepare().row);
                    let logs_in = row.is_some_and(Row::logs_in) && !names_caller(&typed);
                    let password = self.password.as_ref().filter(|_| logs_in);
                    let mut child = process::Command::new(program)
                        .args(self.kept_flags(&typed))
                        .args(words)
                        .envs(self.target.shell_variable())
                        .envs(password.map(|password| (password::SHELL_VARIABLE, password)))
                        .spawn()
                        .map_err(|error| cannot_run(program, &error))?;
                    // Print the hint only after the child has started. The hint may tell the user to press
                    // Ctrl-C, which must already reach the child by then.
                    if let Some(hint) = row.and_then(|row| row.shell_hint) {
                        let line = terminal.colours.err(FAINT, hint) + "\n";
                        terminal.stderr.write_all(line.as_bytes()).ok();
                    }
                    // A command such as `elect` exits successfully after Ctrl-C, so success alone does not
                    // show that the user wants to continue.
                    if child.wait()?.success() && !is_interrupted.load(Ordering::SeqCst) {
                        continue;
                    }
                }
                Err(_) if syntax::print_short_help(definition(), &words) => continue,
                Err(error) => {
                    syntax::print_with_hint(&error, &env::args_os().skip(1).chain(words).collect::<Vec<_>>());
                    if !error.use_stderr() {
                        continue;
                    }
                }
            }
            if commands.peek().is_some() {
                terminal.note("the remaining lines were not run");
            }
            break;
        }
        Ok(ControlFlow::Continue(()))
    }

    /// Returns the flags that the shell was started with, as arguments for the command `typed`. Flags that
    /// `typed` sets itself are left out. So are `--user` and `--password-file` if `typed` has its own
    /// credentials, and all flags of the connection if it is about another context.
    fn kept_flags(&self, typed: &ArgMatches) -> Vec<OsString> {
        let is_elsewhere = typed.subcommand_name() == Some("context")
            || typed.value_source("context") == Some(ValueSource::CommandLine);
        let mut kept = Vec::new();
        for argument in Globals::command().get_arguments() {
            let id = argument.get_id().as_str();
            let is_in = |matches: &ArgMatches| matches.value_source(id) == Some(ValueSource::CommandLine);
            let is_replaced = is_in(typed)
                || (matches!(id, "user" | "password_file") && names_caller(typed))
                || (is_elsewhere && !matches!(id, "json" | "timeout"));
            if !is_in(&self.flags) || is_replaced {
                continue;
            }
            let flag = OsString::from(format!("--{}", argument.get_long().expect("global flags are long")));
            if argument.get_action().takes_values() {
                let values = self.flags.get_raw(id).into_iter().flatten();
                kept.extend(values.map(|value| [flag.as_os_str(), value].join(OsStr::new("="))));
            } else {
                kept.push(flag);
            }
        }
        kept
    }
}

/// Whether the typed command has its own `--user`, `--token-file` or `--context`, which then replaces the
/// shell's login.
fn names_caller(typed: &ArgMatches) -> bool {
    ["user", "token_file", "context"]
        .iter()
        .any(|id| typed.value_source(id) == Some(ValueSource::CommandLine))
}

/// Builds the clap definition for lines typed in the shell: `aspen`'s usual commands, plus `exit` and the
/// shell's own help text.
fn definition() -> clap::Command {
    let exit = clap::Command::new("exit").alias("quit").about("Leave the shell");
    Cli::command()
        .no_binary_name(true)
        .subcommand(exit)
        .override_usage("COMMAND [OPTIONS]")
        .help_template(HELP.replace("{subcommands}", &listing(|_| true)))
        // Hide the global flags, except `--json`, in each command's help, where they would bury the command's
        // own flags.
        .mut_args(|flag| {
            let is_hidden = flag.get_id() != "json";
            flag.hide(is_hidden)
        })
}

fn unusable_terminal(error: ReadlineError) -> Failure {
    let advice = "run a single command instead of the shell, such as `aspen status`";
    Failure::usage("bad_terminal", format!("cannot use the terminal: {error}"), advice)
}
