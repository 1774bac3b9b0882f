//! Parses this process's command line, and reports usage errors.
//!
//! An error message may quote an argument that was typed in the wrong place. Join tickets and the passwords
//! in addresses are hidden in it, because they are secrets.

pub(crate) mod etcdctl;
pub(crate) mod help;
mod short_help;

use std::ffi::OsString;
use std::io::{self, Write};
use std::{env, process};

use anstyle::Style;
use aspen_client::{environment, printable};
use aspen_transport::ticket::join::JoinTicket;
use clap::Parser;
use clap::error::{ContextValue, ErrorKind};

use crate::commands::Cli;
use crate::host;
use crate::terminal::colour::{Colours, STRONG};

/// Parses the command line of this process, or exits with the error or the help.
pub fn parse<P: Parser>() -> P {
    parse_or_exit(print)
}

/// Like [`parse`], for the `aspen` binary. If the rejected command line has the syntax of `etcdctl`, the
/// error includes a hint with the command to use instead.
pub fn parse_with_hints() -> Cli {
    parse_or_exit(print_with_hint)
}

fn parse_or_exit<P: Parser>(report: fn(&clap::Error, &[OsString])) -> P {
    P::try_parse().unwrap_or_else(|error| {
        let arguments = Vec::from_iter(env::args_os().skip(1));
        if !print_short_help(P::command(), &arguments) {
            report(&error, &arguments);
        }
        process::exit(error.exit_code());
    })
}

/// Prints the short help if `arguments` ask `program` for it with `-h`, and returns whether they do.
pub(crate) fn print_short_help(program: clap::Command, arguments: &[OsString]) -> bool {
    let Some(text) = short_help::requested(program, arguments) else { return false };
    print_help(&mut io::stdout(), &text, Colours::out);
    true
}

/// Prints clap's help or error. If the arguments use `etcdctl`'s syntax, the error ends with a hint about the
/// equivalent command. The hint replaces clap's own tips, which would conflict with it.
pub(crate) fn print_with_hint(error: &clap::Error, arguments: &[OsString]) {
    let Some(hint) = error.use_stderr().then(|| etcdctl::hint(arguments)).flatten() else {
        return print(error, arguments);
    };
    let text = shown(error, arguments);
    let problem = text.split("\n\n").next().unwrap_or_default().trim_end();
    writeln!(io::stderr(), "{}", JoinTicket::hide_in(&format!("{problem}\n\n{}", printable::lines(&hint))))
        .ok();
}

/// Prints clap's help or usage error, with any passwords and join tickets in the error hidden. An error has
/// no colours if the arguments include `--json`.
pub(crate) fn print(error: &clap::Error, arguments: &[OsString]) {
    if error.kind() == ErrorKind::DisplayHelp {
        return print_help(&mut io::stdout(), &error.to_string(), Colours::out);
    }
    let shown = JoinTicket::hide_in(&shown(error, arguments));
    if error.kind() == ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand {
        return print_help(&mut io::stderr(), &shown, Colours::err);
    }
    // clap's coloured output would show the quoted values as they are, including escape sequences. So print
    // the sanitised plain text instead if anything has to be hidden or escaped.
    let is_changed =
        shown != error.to_string() || quoted(error).any(|value| value.contains(printable::needs_escape));
    if error.use_stderr() && (is_changed || arguments.iter().any(|word| word == "--json")) {
        write!(io::stderr(), "{shown}").ok();
    } else {
        error.print().ok();
    }
}

/// Prints the help at a terminal's width. `paint` styles the headings for `stream`.
fn print_help(stream: &mut dyn Write, text: &str, paint: fn(Colours, Style, &str) -> String) {
    let colours = Colours::detect();
    let mut begins_paragraph = true;
    for line in help::fit(&host::reword(text)) {
        let style = if begins_paragraph && line.ends_with(':') { STRONG } else { Style::new() };
        writeln!(stream, "{}", paint(colours, style, &line)).ok();
        begins_paragraph = line.is_empty();
    }
}

/// Returns the text of clap's `error` as it is safe to print: with control characters escaped and passwords
/// hidden.
fn shown(error: &clap::Error, arguments: &[OsString]) -> String {
    // Search the complete arguments for passwords too, and not only the values that clap quotes. From a
    // comma-separated list, clap quotes only the refused item. That item may be a fragment of a password, and
    // not recognisable on its own.
    let given = arguments.iter().cloned().chain(env::var_os(environment::ADDR));
    let text = given.fold(error.to_string(), |text, given| {
        printable::without_passwords_of(&text, &given.to_string_lossy())
    });
    let text = quoted(error)
        .fold(text, |text, value| text.replace(value, &printable::address_without_password(value)));
    printable::lines(&printable::without_passwords(&text))
}

/// Returns the flags and values that clap quotes in the message of `error`.
fn quoted(error: &clap::Error) -> impl Iterator<Item = &str> {
    error.context().filter_map(|(_, value)| match value {
        ContextValue::String(value) => Some(value.as_str()),
        _ => None,
    })
}
