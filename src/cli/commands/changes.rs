//! Writes the changes of a plan, and reports them. `aspen undo`, `aspen import` of files and `aspen restore`
//! of selected keys end this way.

mod report;

use aspen_backup::selection::{Selection, Selector};
use aspen_backup::undo::{Action, Basis, Plan, Rules, Writer};
use aspen_client::KvClient;
use aspen_model::{code, key_count};
use bytes::Bytes;

pub(super) use self::report::{describe, print, to_json, undo_command};
use crate::arguments::mistakes;
use crate::commands::Session;
use crate::failure::{Exit, Failure};
use crate::terminal::signals::Interrupts;
use crate::terminal::{Terminal, cell};

pub(super) fn select(selectors: Vec<Selector>, rules: Rules) -> Result<Selection, Failure> {
    // Refuse `--replace` with a selector that matches all keys. An empty prefix may come from an unset shell
    // variable, and would revert the whole store.
    if rules.replaces && selectors.iter().any(Selector::is_blank) {
        return Err(Failure::usage(
            "empty_prefix",
            "an empty prefix matches every key, so it cannot be used with --replace; nothing was changed",
            "name a prefix, or omit --replace to bring back only the missing keys. An import also has --overwrite, which deletes no key",
        ));
    }
    Ok(Selection::new(selectors))
}

/// Writes the changes of `plan` to the cluster, and prints a report of them. A dry run only prints the
/// report. If writing fails partway, the error says how many changes were made. If the plan has refused a
/// key, the exit code is 1, and the caller says why.
pub(super) async fn carry_out(
    Session { client, reach, .. }: &Session,
    terminal: &mut Terminal<'_>,
    plan: &mut Plan,
) -> Result<Exit, Failure> {
    let rules = plan.rules;
    if let Some(key) = plan.neighbour.as_ref().filter(|_| !rules.includes_longer_names) {
        return Err(mistakes::longer_name(key));
    }
    let too_large = if rules.is_dry_run { None } else { write(client, terminal, plan).await? };
    // Return a printing error only after the other errors, so that a closed pipe does not hide a failure of
    // the writes.
    let undo = Box::pin(report::undo_of_writes(client, plan)).await.map(|undo| reach.aspen(&undo));
    let printed = report::print(terminal, plan, undo.as_deref())
        .and_then(|()| report::advise(client, terminal, reach, plan, undo.as_deref()))
        .and_then(|()| terminal.flush());
    let tally = &plan.tally;
    match too_large {
        Some(key) => Err(Failure::refused(
            code::REQUEST_TOO_LARGE,
            format!(
                "{} did not fit into one write, starting with {}; all other changes were made",
                key_count(tally.counts[&Action::TooLarge]),
                cell(&key)
            ),
            "raise kv.max_request_bytes on all members, and repeat the command",
        )),
        _ if plan.refused_key.is_some() => Ok(Exit::NotFound),
        _ if rules.is_dry_run => printed.map(|()| Exit::Done),
        // A conflict means that a client wrote the key while this command ran, so the key was kept. That is a
        // failure only with `--replace` or `--overwrite`. Without them, existing keys are kept anyway.
        _ if (rules.replaces || rules.overwrites) && tally.counts[&Action::Conflict] > 0 => {
            Ok(Exit::NotFound)
        }
        _ => printed.map(|()| Exit::Done),
    }
}

/// Writes the changes of `plan` to the cluster. Keys that are too large for one write are skipped, and the
/// first such key is returned.
async fn write(
    client: &KvClient,
    terminal: &mut Terminal<'_>,
    plan: &mut Plan,
) -> Result<Option<Bytes>, Failure> {
    let announce = |plan: &Plan| {
        if !terminal.is_json() || plan.rules.basis == Basis::Export {
            terminal.note(&report::several_writes(plan));
        }
    };
    let mut interrupts = Interrupts::new()?;
    let written = tokio::select! {
        written = Writer::new(client, plan).run(announce) => written.map_err(Failure::from),
        () = interrupts.next() => Err(Failure::unknown_outcome(code::OUTCOME_UNKNOWN, "it was interrupted, and one more write may take effect", "add --dry-run to see which keys still differ")),
    };
    written.map_err(|cause| report::failure(plan, cause))
}
