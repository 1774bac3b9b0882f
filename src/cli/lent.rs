//! The command line that a host lends out: the commands of `aspen`, and the offline commands of `aspen-node`.
//!
//! It has no shell and no completions, which would execute the host, and no contexts. No flag has a variable.

use std::ffi::OsString;
use std::io;

use clap::{Arg, CommandFactory, FromArgMatches, Subcommand};

use crate::commands::{AFTER_HELP, Cli, help_template, listing};
use crate::failure::Exit;
pub use crate::host::{HostNode, reword};
use crate::host::{NAME, NODE};
use crate::syntax;

/// The commands of `aspen` that a host does not have.
const LEFT_OUT: [&str; 2] = ["completion", "context"];

/// A command line of the host.
pub enum Parsed<Offline> {
    /// A command of `aspen`.
    Client(Box<Cli>),
    /// An offline command of `aspen-node`.
    Offline(Offline),
}

/// Makes this process a command of the host `name`, and parses its `arguments`. Exits with the error or the
/// help if they name no command to run.
pub fn parse<Offline: Subcommand>(name: &str, arguments: &[OsString]) -> Parsed<Offline> {
    NAME.get_or_init(|| name.to_owned());
    let root = || clap::Command::new("aspen").bin_name(name).no_binary_name(true).subcommand_required(true);
    let offline = Offline::augment_subcommands(root());
    let first = arguments.iter().find(|word| *word != "help");
    // An offline command has its own parser, so that it refuses a flag such as `--addr` instead of ignoring
    // it.
    if first.is_some_and(|word| offline.find_subcommand(word).is_some()) {
        Parsed::Offline(parse_or_exit(offline, arguments))
    } else {
        Parsed::Client(Box::new(parse_or_exit(client_commands(root(), &offline), arguments)))
    }
}

fn parse_or_exit<T: FromArgMatches>(command: clap::Command, arguments: &[OsString]) -> T {
    let command = with_flags_of_host(command);
    let parsed =
        command.clone().try_get_matches_from(arguments).and_then(|typed| T::from_arg_matches(&typed));
    parsed.unwrap_or_else(|error| {
        if !syntax::print_short_help(command, arguments) {
            syntax::print(&error, arguments);
        }
        std::process::exit(error.exit_code());
    })
}

/// Adds the commands of `aspen` to `root`. Its help lists the `offline` commands too.
fn client_commands(root: clap::Command, offline: &clap::Command) -> clap::Command {
    let is_lent = |name: &str| !LEFT_OUT.contains(&name);
    let mut listed = vec![listing(is_lent), "\nOffline commands:".to_owned()];
    listed.extend(
        offline
            .get_subcommands()
            .map(|it| format!("  {:12}{}", it.get_name(), it.get_about().unwrap_or_default())),
    );
    // The first paragraph is about the shell, and the last line is an example with addresses.
    let (_, after_help) = AFTER_HELP.split_once("\n\n").expect("the help has paragraphs");
    let (after_help, _) = after_help.rsplit_once('\n').expect("the help has lines");
    let aspen = Cli::command();
    root.about("Operate this program's store, which is a node of Aspen.")
        .version(env!("CARGO_PKG_VERSION"))
        .arg_required_else_help(true)
        .help_template(help_template(&listed.join("\n")))
        .after_help(after_help)
        .args(aspen.get_arguments())
        .subcommands(aspen.get_subcommands().filter(|command| is_lent(command.get_name())))
}

fn with_flags_of_host(command: clap::Command) -> clap::Command {
    command.mut_args(flag_of_host).mut_subcommands(with_flags_of_host)
}

/// Takes from a flag its variable, and any default that comes from another node than the host's.
fn flag_of_host(flag: Arg) -> Arg {
    let help = flag.get_help().map(ToString::to_string).unwrap_or_default();
    let (meaning, default) = help.split_once(" [default: ").unwrap_or_default();
    let refuse = |_: &str| Err::<String, _>("these commands use only the program's own settings, so omit it");
    let flag = flag.env(None);
    match flag.get_id().as_str() {
        "context" | "config" => flag.hide(true).value_parser(refuse),
        "addr" | "data_dir" => flag.help(format!("{meaning} [default: that of this program's node]")),
        "cluster_id" | "socket" => flag.help(meaning.to_owned()),
        _ if default.contains("ASPEN_") => flag.help(meaning.to_owned()),
        _ => flag,
    }
}

/// Runs a command of `aspen` for the host's `node`, on this process's terminal.
///
/// # Errors
/// If the runtime cannot start.
pub fn run(cli: Cli, node: HostNode) -> io::Result<Exit> {
    NODE.get_or_init(|| node);
    // No cluster is remembered, because the socket lies in the directory of the node that the user means.
    crate::on_terminal(|runtime, terminal| runtime.block_on(crate::run(cli, None, terminal)))
}
