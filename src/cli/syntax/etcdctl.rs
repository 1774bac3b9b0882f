//! Hints for users who type the commands and flags of `etcdctl`.
//!
//! When `aspen` rejects a command line, this module parses the line again in `etcdctl`'s syntax. The hint
//! explains how the two programs differ, and suggests the equivalent `aspen` command with the user's own
//! arguments. If there is no equivalent, the hint suggests an `etcdctl` command for the same cluster.
//!
//! # Invariants
//!
//! - A hint runs nothing, and never repeats a password.
//! - A suggested `aspen` command parses, and covers the same keys as the command that was typed.

mod call;
mod connection;
mod translate;

use std::ffi::OsString;

use aspen_client::printable;
use aspen_store::suggest::PLACEHOLDER;
use clap::error::ErrorKind;

use self::call::Call;
use self::connection::Connection;
use self::translate::{Equivalent, caution, translate};
use crate::commands::Cli;
use crate::words::Words;

/// Builds the hint for a command line that `aspen` rejected. Returns `None` unless the line uses a command or
/// flag in `etcdctl`'s syntax.
pub(crate) fn hint(arguments: &[OsString]) -> Option<String> {
    let (connection, rest) = Connection::split_off(arguments);
    // Give no hint for `restore`, `undo` or `history` with `--key`. There, the flag selects keys, and is not
    // etcdctl's TLS key. A suggested command that lost the flag would change other keys too.
    let has_key = arguments.iter().any(|word| word.as_encoded_bytes().starts_with(b"--key"));
    if has_key
        && rest
            .iter()
            .any(|word| word == "restore" || word == "undo" || word == "revert" || word == "history")
    {
        return None;
    }
    let typed = if rest.is_empty() { Words::of(&["status"]) } else { Words::of(&rest) };
    let call = Call::parse(&rest);
    let (note, equivalent) = match &call {
        Some(call) if has_other_syntax(&typed) => translate(call).unzip(),
        _ => (None, None),
    };
    let mut lines: Vec<_> = note.into_iter().chain(connection.notes.iter().cloned()).collect();
    if lines.is_empty() {
        return None;
    }
    lines.extend(call.as_ref().and_then(caution).map(str::to_owned));
    let command = match equivalent.unwrap_or(Equivalent::Aspen(typed)) {
        Equivalent::Aspen(words) if !connection.needs_etcdctl() => connection.aspen(&words),
        _ => call.and_then(|call| connection.etcdctl(&call.words()?)),
    };
    // Drop the suggested command if any part of it looks like a password. That part would be masked when the
    // hint is printed, so the pasted command would do something else.
    let command = command.filter(|command| {
        printable::without_passwords(&printable::without_passwords_of_arguments(command)) == *command
    });
    if command.as_ref().is_some_and(|command| command.starts_with("ETCDCTL_USER=")) {
        lines.push("If the file holds a client's token, replace root with the client's name.".to_owned());
    }
    lines.extend(command.map(|command| match command.contains(PLACEHOLDER) {
        // The command contains a placeholder, so it is printed as a shell comment. Run with the placeholder
        // in it, it could delete or overwrite the wrong keys.
        true => {
            format!("Put your own text in place of {PLACEHOLDER}, and remove the #.\nTry:\n  # {command}")
        }
        false => format!("Try:\n  {command}"),
    }));
    Some(lines.join("\n"))
}

/// Whether `aspen`'s parser rejects `command` for any reason other than an invalid argument value. An invalid
/// value needs no hint about `etcdctl`'s syntax, because clap's error explains it best.
fn has_other_syntax(command: &Words) -> bool {
    command.parse::<Cli>().is_err_and(|error| error.kind() != ErrorKind::ValueValidation)
}
