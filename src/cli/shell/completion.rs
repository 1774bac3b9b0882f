//! Tab completion for the interactive shell. Commands and flags come from the clap definition, and keys are
//! read from the cluster.

use std::ffi::OsString;

use aspen_client::KnownClusters;
use clap::Arg;
use rustyline::Context;
use rustyline::completion::{Completer, Pair};
use tokio::runtime::Runtime;

use super::definition;
use super::keys::{self, Level};
use super::words::{Typed, escape};
use crate::connection::Target;

pub(super) struct Completion<'a> {
    pub(super) runtime: &'a Runtime,
    pub(super) target: &'a Target,
    pub(super) known: Option<KnownClusters>,
}

impl Completer for Completion<'_> {
    type Candidate = Pair;

    fn complete(&self, line: &str, cursor: usize, _: &Context<'_>) -> rustyline::Result<(usize, Vec<Pair>)> {
        let typed = Typed::scan(&line[..cursor]);
        let (start, word) = typed.last.unwrap_or((cursor, Vec::new()));
        let candidates = match expected(&typed.words, &word) {
            Expected::OneOf(names) => names
                .into_iter()
                .map(|name| Pair { replacement: format!("{name} "), display: name })
                .collect(),
            Expected::Key => {
                // Create a new client for each completion, because the async runtime does not run between two
                // presses of Tab, and so cannot keep connections alive.
                let client = self.target.client(self.known.clone());
                let level = client.map(|client| self.runtime.block_on(keys::list(&client, &word)));
                key_candidates(&level.unwrap_or_default(), &word)
            }
        };
        Ok((start, candidates))
    }
}

impl rustyline::Helper for Completion<'_> {}
impl rustyline::highlight::Highlighter for Completion<'_> {}
impl rustyline::validate::Validator for Completion<'_> {}
impl rustyline::hint::Hinter for Completion<'_> {
    type Hint = String;
}

#[derive(Debug, PartialEq)]
enum Expected {
    Key,
    OneOf(Vec<String>),
}

/// Decides how to complete `word`, the partly typed word at the cursor, given the words `before` it. The
/// result is either "a key of the store", or the commands, flags or values that begin with `word`.
fn expected(before: &[OsString], word: &[u8]) -> Expected {
    let mut root = definition();
    root.build();
    let (mut command, mut position, mut open_flag) = (&root, 0, None::<&Arg>);
    for earlier in before {
        if open_flag.take().is_some() {
            continue;
        }
        if let Some(long) = earlier.to_string_lossy().strip_prefix("--") {
            if long.is_empty() {
                return Expected::OneOf(Vec::new());
            }
            let flag = command.get_arguments().find(|flag| flag.get_long() == Some(long));
            open_flag = flag.filter(|flag| flag.get_action().takes_values());
        } else if let Some(below) = command.find_subcommand(earlier) {
            command = below;
        } else {
            position += 1;
        }
    }
    let is_flag = word.starts_with(b"-");
    let positional = command
        .get_positionals()
        .nth(position)
        .filter(|value| !is_flag && !value.is_last_set() && !value.is_hide_set());
    let mut names: Vec<String> = match open_flag.or(positional) {
        Some(argument) if takes_key(argument) => return Expected::Key,
        Some(argument) => {
            argument.get_possible_values().iter().map(|value| value.get_name().to_owned()).collect()
        }
        None if command.has_subcommands() && position == 0 && !is_flag => {
            command.get_subcommands().map(|below| below.get_name().to_owned()).collect()
        }
        None => command.get_arguments().filter_map(Arg::get_long).map(|long| format!("--{long}")).collect(),
    };
    names.retain(|name| name.as_bytes().starts_with(word));
    names.sort();
    Expected::OneOf(names)
}

fn takes_key(argument: &Arg) -> bool {
    let names = argument.get_value_names().unwrap_or_default();
    argument.get_id() != "public_key" && names.iter().any(|name| name == "KEY" || name == "PREFIX")
}

fn key_candidates(level: &Level, prefix: &[u8]) -> Vec<Pair> {
    let directory = &prefix[..prefix.iter().rposition(|byte| *byte == b'/').map_or(0, |slash| slash + 1)];
    // Leave out keys that cannot be passed as an argument. No argument can hold a zero byte, and a key such
    // as `--all` would be taken for a flag.
    let usable = level.names.iter().filter(|name| !name.contains(&0) && !name.starts_with(b"-"));
    let mut candidates: Vec<_> = usable
        .map(|name| Pair {
            display: escape(name.strip_prefix(directory).filter(|rest| !rest.is_empty()).unwrap_or(name)),
            replacement: escape(name) + if name.ends_with(b"/") { "" } else { " " },
        })
        .collect();
    if !level.is_complete && !candidates.is_empty() {
        // Show that the list is incomplete. This extra entry also keeps the line editor from inserting the
        // common prefix of the listed keys, which the unlisted keys may not share.
        candidates.push(Pair { display: "(and more)".to_owned(), replacement: escape(prefix) });
    }
    candidates
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at_end_of(line: &str) -> Expected {
        let typed = Typed::scan(line);
        expected(&typed.words, &typed.last.unwrap_or_default().1)
    }

    #[test]
    fn keys_are_expected_where_a_command_takes_one() {
        for line in ["get ", "aspen --json get --rev 2 a", "del --prefix ", "range --prefix ", "range --to a"]
        {
            assert_eq!(at_end_of(line), Expected::Key, "{line}");
        }
        for line in ["put a ", "get --rev ", "watch --from ", "watch -- ", "client add a --public-key "] {
            assert_eq!(at_end_of(line), Expected::OneOf(Vec::new()), "{line}");
        }
    }

    #[test]
    fn commands_and_flags_are_completed_at_every_depth() {
        for (line, name) in
            [("exi", "exit"), ("member pro", "promote"), ("help wat", "watch"), ("lease list --j", "--json")]
        {
            assert_eq!(at_end_of(line), Expected::OneOf(vec![name.to_owned()]), "{line}");
        }
    }

    #[test]
    fn key_that_looks_like_a_flag_is_not_offered() {
        assert!(key_candidates(&Level { names: vec!["--all".into()], is_complete: true }, b"").is_empty());
    }
}
