//! Parses every command that a message, a help text, an alert or the dashboard suggests.
//!
//! The messages are read from `tests/snapshots/messages/`, which `scripts/check/messages.py` keeps equal to
//! the source.

use std::fs;
use std::path::PathBuf;

use aspen_cli::Cli;
use aspen_node::config::Flags;
use clap::error::ErrorKind;
use clap::{Command, CommandFactory};

/// A placeholder stands for one of these.
const VALUES: [&str; 3] = ["1", "127.0.0.1:1", "7ab6271e-ca92-46c2-865a-39464a5ce2dd"];

/// The commands in a text: between backquotes, or indented in a message of several lines.
fn commands(text: &str) -> Vec<String> {
    // The snapshots hold string literals, with their escapes.
    let text = text.replace("\\\"", "\"").replace("\\x20", " ").replace(" \\--", " --");
    let mut commands = Vec::new();
    for (at, _) in text.match_indices("aspen") {
        let (before, rest) = text.split_at(at);
        let ends: &[&str] = if before.ends_with('`') {
            &["`", " | ", " > "]
        } else if ["  ", "| ", "; "].iter().any(|start| before.ends_with(start)) {
            &["\n", "\\n", "  ", "`", ";", " | ", " > ", " < ", " &", " #"]
        } else {
            continue;
        };
        let end = ends.iter().filter_map(|end| rest.find(end)).min().unwrap_or(rest.len());
        if matches!(rest[..end].split(' ').next(), Some("aspen" | "aspen-node")) {
            commands.push(rest[..end].to_owned());
        }
    }
    commands
}

/// Splits at spaces outside quotes, and keeps the quotes.
fn words(command: &str) -> Vec<&str> {
    let mut is_quoted = false;
    let separates = |character: char| {
        is_quoted ^= matches!(character, '"' | '\'');
        character.is_whitespace() && !is_quoted
    };
    command.split(separates).filter(|word| !word.is_empty()).collect()
}

fn is_placeholder(word: &str) -> bool {
    word.contains(['{', '$', '…']) || word.contains("HOST:PORT") || word.starts_with(char::is_uppercase)
}

/// Parses a command with each choice of values for its placeholders from `from` on, until one is accepted.
fn parse(program: &Command, words: &mut [&str], from: usize) -> Result<(), clap::Error> {
    let Some(at) = (from..words.len()).find(|at| is_placeholder(words[*at])) else {
        return match program.clone().try_get_matches_from(&*words) {
            Err(error) if error.use_stderr() => Err(error),
            _ => Ok(()),
        };
    };
    let placeholder = words[at];
    let mut parsed = Ok(());
    for value in VALUES {
        words[at] = value;
        parsed = parse(program, words, at + 1);
        if parsed.is_ok() {
            break;
        }
    }
    words[at] = placeholder;
    parsed
}

/// Why a command is rejected. The bare name of a command, such as `aspen backup`, may lack its arguments.
fn mistake(command: &str) -> Option<String> {
    let mut words = words(command);
    let program = if words[0] == "aspen" { Cli::command() } else { Flags::command() };
    let is_name =
        words[1..].iter().try_fold(&program, |command, word| command.find_subcommand(word)).is_some();
    let error = parse(&program, &mut words, 0).err()?;
    let lacks_arguments = matches!(
        error.kind(),
        ErrorKind::MissingRequiredArgument
            | ErrorKind::MissingSubcommand
            | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand
    );
    (!(is_name && lacks_arguments)).then(|| error.to_string().lines().next().unwrap().to_owned())
}

#[test]
fn every_command_that_a_message_suggests_is_accepted() {
    let snapshots = fs::read_dir("tests/snapshots/messages").unwrap().map(|file| file.unwrap().path());
    let monitoring = ["nixos/monitoring/alerts.yml", "nixos/monitoring/dashboard.json"].map(PathBuf::from);
    let (mut wrong, mut count) = (Vec::new(), 0);
    for file in snapshots.chain(monitoring) {
        for command in commands(&fs::read_to_string(&file).unwrap()) {
            count += 1;
            wrong.extend(mistake(&command).map(|why| format!("{}: `{command}`: {why}", file.display())));
        }
    }
    assert!(count > 150, "only {count} commands were found");
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn commands_are_found_and_their_mistakes_too() {
    let text = r#"run `aspen status`, aspen put\nSteps:\n\x20 1. here:  aspen-node --peer \"$(cat a)\"; aspen range  # all"#;
    assert_eq!(commands(text), ["aspen status", r#"aspen-node --peer "$(cat a)""#, "aspen range"]);
    for right in
        ["aspen member remove {id}", "aspen --cluster-id ID status", "aspen backup", "aspen txn --help"]
    {
        assert_eq!(mistake(right), None, "{right}");
    }
    for wrong in
        ["aspen member erase {id}", "aspen get KEY --prefix", "aspen backup --check", "aspen-node --join"]
    {
        assert!(mistake(wrong).is_some(), "{wrong}");
    }
}
