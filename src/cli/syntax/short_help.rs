//! The help of `-h`, which fits a screen: what the command does, its examples, and then its arguments.
//!
//! It is derived from clap's definition, so a new command needs nothing here. A flag that there is no space
//! to describe is only named. The flags that all commands share appear only in the program's own `-h`.

use std::cmp::Reverse;
use std::ffi::OsString;

use clap::error::ErrorKind;
use clap::{Arg, Command};

use super::help;
use crate::host;

/// The height of a terminal that has not been resized, less one line for the prompt.
const SCREEN_MAX_LINES: usize = 23;

/// Further examples would take the space of the flags.
const EXAMPLES_MAX_LINES: usize = 5;

/// More names of flags would be too many to scan. Only `aspen-node` has more.
const NAMED_MAX_COUNT: usize = 24;

/// A description is cut at the first of these.
const CLAUSE_ENDS: [&str; 4] = ["; ", ". ", ", such as ", " [default"];

/// What precedes a command's path in the answer to `-h`. The answer to `--help` lacks it.
const MARK: &str = "-h";

/// A name and its description.
type Row = (String, String);

/// Returns the short help that `arguments` ask `program` for, or `None` if they do not ask for one.
pub(crate) fn requested(program: Command, arguments: &[OsString]) -> Option<String> {
    let mut program = program.no_binary_name(true);
    let answer = answering_with_paths(program.clone(), MARK).try_get_matches_from(arguments).err()?;
    let answer = (answer.kind() == ErrorKind::DisplayHelp).then(|| answer.to_string())?;
    program.build();
    let mut path = answer.strip_prefix(MARK)?.split_whitespace();
    Some(of(&program, path.try_fold(&program, |command, name| command.find_subcommand(name))?))
}

/// Makes each command answer `-h` with its path, and `--help` with nothing. clap's error says neither which
/// flag was given, nor to which command.
fn answering_with_paths(command: Command, path: &str) -> Command {
    let command = command.help_template("{before-help}").before_help(path.to_owned()).before_long_help("");
    command.mut_subcommands(|below| {
        let path = format!("{path} {}", below.get_name());
        answering_with_paths(below, &path)
    })
}

/// Returns the short help of `command` that describes the most, and still fits the screen.
fn of(program: &Command, command: &Command) -> String {
    let is_program = std::ptr::eq(program, command);
    let examples = examples(command);
    let about = command.get_about().unwrap_or_default();
    let head = format!("{about}\n\n{examples}{}", command.clone().render_usage());
    let footer = footer(program, is_program);
    let positionals = Vec::from_iter(command.get_positionals().map(row));
    let is_listed = |flag: &&Arg| {
        !(flag.is_positional() || flag.is_hide_set() || flag.get_id() == "help")
            && (is_program || !flag.is_global_set())
    };
    let (s3, mut flags): (Vec<&Arg>, Vec<&Arg>) =
        command.get_arguments().filter(is_listed).partition(|flag| name(flag).starts_with("--s3-"));
    flags.sort_by_key(|flag| Reverse(examples.split_whitespace().any(|word| word == name(flag))));

    let mut text = String::new();
    for commands in [described_commands(command), named_commands(command)] {
        for count in (0..=flags.len()).rev() {
            let (described, named) = flags.split_at(count);
            let described = described.iter().copied().map(row);
            let rows = positionals.iter().chain(&commands).cloned().chain(described);
            let label = if count == 0 { "Flags" } else { "Other flags" };
            // The flags for S3 share one name, because many commands have all five.
            let named = named.iter().copied().map(name).chain(s3.first().map(|_| "--s3-*".to_owned()));
            let named = list(named.collect()).map(|names| (label.to_owned(), names));
            text = format!("{head}\n{}\n{footer}", table(&Vec::from_iter(rows.chain(named))));
            if height(&text) <= SCREEN_MAX_LINES {
                return text;
            }
        }
    }
    text
}

fn height(text: &str) -> usize {
    help::fit(&host::reword(text)).len()
}

/// Returns the paragraph of examples, cut after a complete one, and an empty line. It is empty without any.
fn examples(command: &Command) -> String {
    let notes = command.get_after_help().unwrap_or_default().to_string();
    let Some(all) = notes.split("\n\n").find(|paragraph| paragraph.starts_with("Example")) else {
        return String::new();
    };
    let mut shown = String::new();
    let mut read = String::new();
    for line in all.lines() {
        read += &format!("{line}\n");
        let ends_example = line.contains("aspen") && !line.ends_with('\\');
        if ends_example && (shown.is_empty() || height(&read) <= 1 + EXAMPLES_MAX_LINES) {
            shown.clone_from(&read);
        }
    }
    shown + "\n"
}

fn footer(program: &Command, is_program: bool) -> String {
    let name = program.get_bin_name().unwrap_or(program.get_name());
    if is_program {
        format!("--help has the details, and `{name} COMMAND -h` describes a command.")
    } else if program.get_arguments().any(Arg::is_global_set) {
        format!("--help has the details, and `{name} -h` names the flags of every command.")
    } else {
        "--help has the details.".to_owned()
    }
}

fn described_commands(command: &Command) -> Vec<Row> {
    let commands = command.get_subcommands().filter(|below| below.get_name() != "help");
    let row = |below: &Command| {
        (below.get_name().to_owned(), clause(&below.get_about().unwrap_or_default().to_string()))
    };
    commands.map(row).collect()
}

/// Returns a row of names for each group of commands that the complete help has.
fn named_commands(command: &Command) -> Vec<Row> {
    let help = command.clone().render_help().to_string();
    let group = |paragraph: &str| {
        let (heading, rows) =
            paragraph.split_once(":\n").filter(|(heading, _)| heading.ends_with("ommands"))?;
        let names = Vec::from_iter(rows.lines().filter_map(|row| row.split_whitespace().next()));
        Some((heading.trim_end_matches(" commands").to_owned(), names.join(", ")))
    };
    help.split("\n\n").filter_map(group).collect()
}

fn row(argument: &Arg) -> Row {
    let mut description = clause(&argument.get_help().unwrap_or_default().to_string());
    let choices = argument.get_possible_values();
    if !choices.is_empty() {
        description += &format!(": {}", Vec::from_iter(choices.iter().map(|it| it.get_name())).join(", "));
    }
    (argument.to_string(), description)
}

fn clause(text: &str) -> String {
    let end = CLAUSE_ENDS.iter().filter_map(|end| text.find(end)).min();
    text[..end.unwrap_or(text.len())].to_owned()
}

fn name(flag: &Arg) -> String {
    format!("--{}", flag.get_long().unwrap_or_default())
}

/// Joins the `names` of flags, if there are any.
fn list(mut names: Vec<String>) -> Option<String> {
    if names.len() > NAMED_MAX_COUNT {
        let more = names.split_off(NAMED_MAX_COUNT).len();
        names.push(format!("and {more} more"));
    }
    (!names.is_empty()).then(|| names.join(", "))
}

fn table(rows: &[Row]) -> String {
    let width = rows.iter().map(|(name, _)| name.len()).max().unwrap_or(0);
    rows.iter().map(|(name, description)| format!("  {name:width$}  {description}\n")).collect()
}
