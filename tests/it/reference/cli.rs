//! The page of both command lines, from clap's definitions.

use std::collections::BTreeSet;

use aspen_cli::Cli;
use aspen_node::config::{Flags, KEYS};
use clap::{Arg, Command, CommandFactory};

use super::{assert_complete, assert_page, row_names, spans};

const TEMPLATE: &str = include_str!("cli.md");

/// A program and all its commands, in the order of its help.
fn commands(mut program: Command) -> Vec<Command> {
    program.build();
    let (mut all, mut pending) = (Vec::new(), vec![program]);
    while let Some(command) = pending.pop() {
        let mut below: Vec<_> = subcommands(&command).cloned().collect();
        below.reverse();
        pending.extend(below);
        all.push(command);
    }
    all
}

fn subcommands(command: &Command) -> impl Iterator<Item = &Command> {
    command.get_subcommands().filter(|below| below.get_name() != "help" && !below.is_hide_set())
}

/// The words that run a command, such as `aspen member list`.
fn path(command: &Command) -> &str {
    command.get_bin_name().unwrap_or(command.get_name())
}

/// Help text as Markdown. Help has code spans of its own, and no other markup.
fn markdown(help: &str) -> String {
    let escaped = |(index, part): (usize, &str)| match index % 2 {
        0 => part.replace('*', "\\*").replace('<', "\\<"),
        _ => part.to_owned(),
    };
    help.split('`').enumerate().map(escaped).collect::<Vec<_>>().join("`")
}

fn about(command: &Command) -> String {
    let about = command.get_long_about().or(command.get_about());
    let about = about.unwrap_or_else(|| panic!("`{}` has no description", path(command)));
    format!("{}.", markdown(&about.to_string()).trim_end_matches('.'))
}

fn row(argument: &Arg) -> String {
    let help = argument.get_long_help().or(argument.get_help());
    let help = help.unwrap_or_else(|| panic!("{argument} has no description")).to_string();
    let mut help = markdown(&help.split_whitespace().collect::<Vec<_>>().join(" "));
    if argument.get_action().takes_values() {
        let choices = argument.get_possible_values();
        if !choices.is_empty() {
            help += &format!(" [values: {}]", spans(choices.iter().map(|choice| choice.get_name())));
        }
        let defaults = argument.get_default_values();
        if !defaults.is_empty() && !argument.is_hide_default_value_set() {
            help += &format!(" [default: {}]", spans(defaults.iter().map(|value| value.to_string_lossy())));
        }
    }
    if let Some(variable) = argument.get_env() {
        help += &format!(" [env: `{}`]", variable.to_string_lossy());
    }
    let short = argument.get_short().map(|letter| format!("`-{letter}`, ")).unwrap_or_default();
    format!("| {short}`{}` | {} |\n", argument.to_string().replace('|', "\\|"), help.replace('|', "\\|"))
}

fn is_setting(argument: &Arg) -> bool {
    let flag = format!("--{}", argument.get_long().unwrap_or_default());
    KEYS.iter().any(|key| key.flag_names().into_iter().any(|name| name == flag))
}

fn section(command: &Command) -> String {
    let is_program = !path(command).contains(' ');
    let usage = command.clone().render_usage().to_string();
    let usage: Vec<_> = usage.trim_start_matches("Usage:").lines().map(str::trim).collect();
    // A bare `aspen-node` would have the same anchor as `aspen node`.
    let level = if is_program { "## The program" } else { "###" };
    let mut text =
        format!("{level} {}\n\n{}\n\n```text\n{}\n```\n\n", path(command), about(command), usage.join("\n"));

    let is_node = path(command) == "aspen-node";
    let is_listed = |argument: &&Arg| {
        !argument.is_hide_set()
            && !["help", "version"].contains(&argument.get_id().as_str())
            && (is_program || !argument.is_global_set())
    };
    let rows: String = command
        .get_arguments()
        .filter(is_listed)
        .filter(|argument| !(is_node && is_setting(argument)))
        .map(row)
        .collect();
    if !rows.is_empty() {
        text += &format!("| argument | description |\n|---|---|\n{rows}\n");
    }
    if is_node {
        text += "All other flags are listed with their [settings](configuration.md).\n\n";
    }
    if let Some(notes) = command.get_after_long_help().or(command.get_after_help()) {
        text += &format!("```text\n{notes}\n```\n\n");
    }
    let link = |below: &Command| format!("[{}](#{})", below.get_name(), path(below).replace(' ', "-"));
    let links: Vec<_> = subcommands(command).map(link).collect();
    if !links.is_empty() {
        text += &format!("Commands: {}.\n\n", links.join(", "));
    }
    text
}

#[test]
fn cli_page_is_current() {
    let sections = |program| commands(program).iter().map(section).collect::<String>();
    let parts = [("aspen", sections(Cli::command())), ("aspen-node", sections(Flags::command()))];
    assert_page("cli.md", TEMPLATE, &parts);
}

#[test]
fn the_json_of_every_command_is_described() {
    let runnable =
        commands(Cli::command()).into_iter().filter(|command| !command.is_subcommand_required_set());
    let names: BTreeSet<_> =
        runnable.filter_map(|command| Some(path(&command).strip_prefix("aspen ")?.to_owned())).collect();
    assert_complete("JSON outputs", &TEMPLATE.lines().flat_map(row_names).collect(), &names);
}
