//! Prints, as text or JSON, the changes of a command that writes selected keys: `aspen restore` of some keys,
//! `aspen import` of files, or `aspen undo`.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;

use aspen_backup::history::AuthorName;
use aspen_backup::selection::Selector;
use aspen_backup::undo::{Action, Basis, Change, PastWrite, Plan, Revisions, Tally};
use aspen_client::KvClient;
use aspen_model::{AuthorKind, Revision, key_count};
use aspen_store::suggest::PLACEHOLDER;
use bytes::Bytes;
use serde_json::json;

use crate::arguments::mistakes::needs_literal;
use crate::authors;
use crate::commands::Reach;
use crate::failure::Failure;
use crate::terminal::{Encoded, Terminal, diff, readable};
use crate::words::{Words, quoted};

/// Returns the two texts for an action: its label beside each key in the list, and its description in the
/// summary.
fn texts(action: Action, plan: &Plan) -> (&'static str, &'static str) {
    // `aspen import` gets its own wording. Its input has no revision, so a key in the cluster
    // cannot be described as "changed since" the file was exported.
    let is_import = plan.rules.basis == Basis::Export;
    // Whether the texts must not suggest `--replace`. `aspen undo` has no such flag, and the other commands
    // refuse it if a selector matches all keys.
    let lacks_replace = plan.rules.is_undo() || plan.selectors.iter().any(Selector::is_blank);
    match action {
        Action::Create if is_import => ("add", "added"),
        Action::Overwrite if is_import => ("change", "changed"),
        Action::KeepChanged if is_import => {
            ("keep value", "kept with a different value; add --overwrite to write the file's")
        }
        Action::KeepNew if is_import && lacks_replace => ("keep extra", "kept, although not in the file"),
        Action::KeepNew if is_import => {
            ("keep extra", "kept, although not in the file; use --replace to delete")
        }
        Action::KeepChanged if lacks_replace => ("keep changed", "changed since, and kept"),
        Action::KeepNew if lacks_replace => ("keep new", "created since, and kept"),
        Action::Create => ("create", "created"),
        Action::Overwrite => ("overwrite", "overwritten"),
        Action::Delete => ("delete", "deleted"),
        Action::Unchanged => ("unchanged", "already equal"),
        Action::KeepChanged => ("keep changed", "changed since, and kept; add --replace to overwrite"),
        Action::KeepNew => ("keep new", "created since, and kept; add --replace to delete"),
        Action::KeepLeased => {
            ("keep leased", "left alone, because a key with a lease may be a lock; see --include-leased")
        }
        Action::LeaseEnded => ("lease ended", "left out, because the lease has ended; see --grant-leases"),
        Action::Conflict => ("conflict", "written by a client meanwhile, and kept"),
        Action::TooLarge => ("too large", "too large for one write"),
    }
}

/// Prints the changes of `plan`, and then a summary. It lists keys that differ between the source and the
/// cluster, and keys that an undo has skipped or only partly undone, each with its action. JSON output has
/// that list only for a dry run, an undo or an import. Values may be secrets, so they are shown only with
/// `--diff`.
pub(crate) fn print(terminal: &mut Terminal<'_>, plan: &mut Plan, undo: Option<&str>) -> Result<(), Failure> {
    if terminal.is_json() {
        let has_list = plan.rules.is_dry_run || plan.rules.is_undo() || plan.rules.basis == Basis::Export;
        return if has_list { list_as_json(terminal, plan, undo) } else { terminal.json(&plan.tally) };
    }
    while let Some(Change { action, key, value, current_value, lease, later, restored, .. }) = plan.pop()? {
        let is_leased = plan.rules.basis == Basis::Export && lease != 0;
        let word = if is_leased { "keep leased" } else { texts(action, plan).0 };
        let reason = match (later, restored) {
            (Some(later), _) => format!("  ({})", describe(&later)),
            (_, Some(restored)) => format!("  (partly undone: back to {})", describe(&restored)),
            _ => String::new(),
        };
        terminal.line(&format!("{word:12}  {}{reason}", readable(&key)))?;
        if plan.rules.shows_values && action.writes() {
            diff::print(terminal, current_value.as_deref(), value.as_deref())?;
        }
    }
    // Print no summary if the command was refused before it wrote anything. The caller reports an error
    // instead.
    if plan.refused_key.is_some() && plan.tally.writes == 0 {
        return Ok(());
    }
    terminal.line(&if plan.rules.is_dry_run { prediction(plan) } else { outcome(plan) })?;
    print_counts(terminal, plan)
}

fn list_as_json(terminal: &mut Terminal<'_>, plan: &mut Plan, undo: Option<&str>) -> Result<(), Failure> {
    write!(terminal.stdout, r#"{{"differences":["#)?;
    let mut has_any = false;
    while let Some(Change { action, key, value, current_value, later, restored, .. }) = plan.pop()? {
        writeln!(terminal.stdout, "{}", if has_any { "," } else { "" })?;
        terminal.json_element(&Encoded::new(|encoding| {
            let mut form = json!({ "action": action, "key": encoding.encode(&key, &"key")? });
            if let Some(later) = &later {
                form["later_write"] = to_json(later);
            }
            if let Some(restored) = &restored {
                form["restored_write"] = to_json(restored);
            }
            if plan.rules.shows_values {
                let encode = |value: &Bytes| encoding.encode(value, &"value");
                form["old_value"] = json!(current_value.as_ref().map(encode).transpose()?);
                form["new_value"] = json!(value.as_ref().map(encode).transpose()?);
            }
            Ok(form)
        })?)?;
        has_any = true;
    }
    let before = if has_any { "\n" } else { "" };
    let mut summary = json!(plan.tally);
    if let Some(undo) = undo.filter(|_| plan.rules.basis == Basis::Export) {
        summary["undo"] = undo.into();
    }
    Ok(writeln!(terminal.stdout, "{before}],{}", &summary.to_string()[1..])?)
}

/// Names what an undo takes back, as in "revisions 7..9 by client web".
fn undone(plan: &Plan, revisions: Revisions) -> String {
    match &plan.tally.author {
        Some(author) => format!("{} by {}", revisions.describe(), authors::shown(Some(author))),
        None => revisions.describe(),
    }
}

fn prediction(plan: &Plan) -> String {
    let keys = key_count(plan.tally.changed());
    let what = match (plan.rules.basis, plan.tally.source_revision) {
        (Basis::Undo(revisions), _) => format!("undo {} for {keys}", undone(plan, revisions)),
        (_, Some(source)) => format!("restore {keys} as of revision {source}"),
        (_, None) => of_import(&plan.tally, "import", "delete"),
    };
    format!("would {what}; nothing was changed")
}

fn outcome(plan: &Plan) -> String {
    let Tally { source_revision, previous_revision, revision, writes, .. } = plan.tally;
    let keys = key_count(plan.tally.changed());
    let how = if writes == 1 { "one write".to_owned() } else { format!("{writes} writes") };
    let how = format!("in {how}; the cluster went from revision {previous_revision} to {revision}");
    match (plan.rules.basis, source_revision, writes) {
        (Basis::Undo(revisions), _, 0) => {
            format!("undid no keys of {}; nothing was changed", undone(plan, revisions))
        }
        (Basis::Undo(revisions), ..) => format!("undid {} for {keys} {how}", undone(plan, revisions)),
        (_, Some(source), 0) => format!("restored no keys of revision {source}; nothing was changed"),
        (_, Some(source), _) => format!("restored {keys} as of revision {source} {how}"),
        (_, None, 0) => "imported no keys; nothing was changed".to_owned(),
        (_, None, _) => format!("{} {how}", of_import(&plan.tally, "imported", "deleted")),
    }
}

/// Formats how many keys an import adds or changes, and how many it deletes, as in "imported 3 keys and
/// deleted 2". `import` and `delete` are the two verbs, in the tense that the caller needs.
fn of_import(tally: &Tally, import: &str, delete: &str) -> String {
    match (tally.sum(&[Action::Create, Action::Overwrite]), tally.counts[&Action::Delete]) {
        (imported, 0) => format!("{import} {}", key_count(imported)),
        (0, deleted) => format!("{delete} {}", key_count(deleted)),
        (imported, deleted) => format!("{import} {} and {delete} {deleted}", key_count(imported)),
    }
}

/// Prints advice after the result. For a dry run, it warns if the changes are too large for one atomic write.
/// It also suggests `aspen undo` commands, such as the one that reverts this command's writes.
pub(super) fn advise(
    client: &KvClient,
    terminal: &mut Terminal<'_>,
    reach: &Reach,
    plan: &Plan,
    undo_of_writes: Option<&str>,
) -> Result<(), Failure> {
    if terminal.is_json() {
        return Ok(());
    }
    if plan.rules.is_dry_run && !plan.fits_one_write() {
        terminal.line("the changes exceed the default limits of one write, so they may not be atomic")?;
    }
    if let Some(id) = plan.tally.plan {
        terminal.line(&format!("to apply exactly this, pass: --plan {id}"))?;
    }
    // Suggest no undo for the Hiqlite backend, which keeps no history. Its clusters are recognised by having
    // no cluster ID.
    if client.cluster_id().is_none() {
        return Ok(());
    }
    let later_writes =
        plan.tally.sum(&[Action::Overwrite, Action::Delete, Action::KeepChanged, Action::KeepNew]);
    if plan.rules.basis == Basis::History && later_writes > 0 {
        let undo = undo_command("REVISION", &plan.selectors)
            .switch("--include-longer-names", plan.rules.includes_longer_names);
        let undo = reach.aspen(&undo);
        terminal.line(&format!("to take back one change and keep later writes, use: {undo}"))?;
    }
    match undo_of_writes {
        Some(undo) => terminal.line(&format!("to undo this, run: {undo}")),
        None if plan.tally.writes == 0 => Ok(()),
        None => terminal.line(
            "other clients wrote in between, so an undo of these revisions would cover their writes too",
        ),
    }
}

/// Builds the command that takes back this command's writes. If other clients have written in between, it
/// selects this command's author. It is `None` if nothing was written, or if the command would also take
/// back a write of someone else.
pub(super) async fn undo_of_writes(client: &KvClient, plan: &Plan) -> Option<Words> {
    let (first, last) = (plan.tally.first_write?, plan.tally.revision);
    let author = match plan.tally.own_revisions {
        Some(_) => None,
        None => Some(sole_author(client, first, last, plan.tally.writes).await?.to_string()),
    };
    let revisions = Revisions::after(Revision(first.0 - 1), last)?;
    let undo = undo_command(&revisions.to_string(), &plan.selectors)
        .flag("--by", author)
        .switch("--include-leased", plan.writes_leased)
        .switch("--include-longer-names", plan.rules.includes_longer_names);
    Some(undo)
}

/// Returns the author of the revision `last`, if that author has made only this command's `writes` revisions
/// from `first` on. Another program may use the same credential.
async fn sole_author(client: &KvClient, first: Revision, last: Revision, writes: u64) -> Option<AuthorName> {
    let own = client.revision_authors(last, last).await.ok()?.author(last)?.clone();
    let (mut next, mut count) = (Some(first), 0);
    while let Some(from) = next {
        let page = client.revision_authors(from, last).await.ok()?;
        for span in page.spans.iter().filter(|span| span.author == own) {
            count += span.last.min(last.0) + 1 - span.first.max(from.0);
        }
        next = page.next.map(Revision);
    }
    (count == writes).then(|| AuthorName::from(&own))
}

/// Builds the arguments of a suggested `aspen undo REVISIONS` command. They include `selectors` as `--key`,
/// `--prefix` and `--match` flags. Without these flags, the undo would work only for a user who may read all
/// keys.
pub(crate) fn undo_command(revisions: &str, selectors: &[Selector]) -> Words {
    let words = Words::of(&["undo", revisions]);
    let flags = selectors.iter().map(|selector| match selector {
        Selector::Key(key) => ("--key", OsStr::from_bytes(key)),
        Selector::Prefix(prefix) => ("--prefix", OsStr::from_bytes(prefix)),
        Selector::Pattern(pattern) => ("--match", OsStr::from_bytes(pattern)),
    });
    // Omit all selectors in two cases. If one matches all keys, `aspen undo` would refuse it. If one cannot
    // be printed, it would become a placeholder, and the pasted undo would silently miss that selector's
    // keys.
    if selectors.iter().any(Selector::is_blank) || flags.clone().any(|(_, text)| quoted(text) == PLACEHOLDER)
    {
        return words;
    }
    let is_literal = flags.clone().any(|(flag, text)| flag == "--prefix" && needs_literal(text));
    flags.fold(words, |words, (flag, text)| words.flag(flag, Some(text))).switch("--literal", is_literal)
}

pub(super) fn several_writes(plan: &Plan) -> String {
    let what = match plan.tally.source_revision {
        Some(source) if !plan.rules.is_undo() => format!("restore of revision {source}"),
        _ => command(plan).to_owned(),
    };
    format!(
        "the {} changes do not fit into one write, so the {what} is not atomic; if it stops, repeat it. The cluster was at revision {} before",
        plan.planned(),
        plan.tally.previous_revision
    )
}

/// Adds to the failure of a write how many of the planned changes were made, and how to make the rest.
pub(super) fn failure(plan: &Plan, failure: Failure) -> Failure {
    let (source, previous) =
        (plan.tally.source_revision.map(|source| source.0), plan.tally.previous_revision.0);
    let caution = match (plan.rules.basis, source) {
        (Basis::Export, _) => format!(
            ". The undo command of that run will not cover this one's writes, which follow revision {previous}"
        ),
        (Basis::Undo(_), _) | (_, None) => String::new(),
        (_, Some(source)) => format!(", with --rev {source} in place of any --at"),
    };
    let advice = format!("{}. To finish it, repeat the command{caution}", failure.body.action);
    let (command, done, planned) = (command(plan), plan.tally.changed(), plan.planned());
    failure
        .explained(|cause| format!("the {command} stopped after {done} of {planned} changes: {cause}"))
        .with_advice(advice)
        .with_detail("source_revision", source)
        .with_detail("previous_revision", previous)
}

fn command(plan: &Plan) -> &'static str {
    match plan.rules.basis {
        Basis::Undo(_) => "undo",
        Basis::Export => "import",
        _ => "restore",
    }
}

fn print_counts(terminal: &mut Terminal<'_>, plan: &Plan) -> Result<(), Failure> {
    let tally = &plan.tally;
    let of_leased =
        if tally.counts[&Action::KeepChanged] > 0 { Action::KeepChanged } else { Action::Conflict };
    let lines = tally.counts.iter().map(|(&action, count)| {
        (count - if action == of_leased { tally.leased_keys } else { 0 }, texts(action, plan).1)
    });
    let leased = (tally.leased_keys, "kept, because an import changes no key that has a lease");
    let partly = (
        tally.partly_undone.unwrap_or(0),
        "of the changed keys only partly undone, because someone else wrote between the author's changes",
    );
    for (count, text) in lines.chain([leased, partly]).filter(|(count, _)| *count > 0) {
        terminal.line(&format!("  {count} {text}"))?;
    }
    match tally.granted_leases {
        0 => Ok(()),
        count => terminal
            .line(&format!("leases granted again: {count}; their keys expire unless the leases are renewed")),
    }
}

/// Names a write, as in "revision 7 by client web".
pub(crate) fn describe(write: &PastWrite) -> String {
    let author = match write.author() {
        None => "an unknown author".to_owned(),
        Some(author) if author.kind == AuthorKind::Hidden => "another author".to_owned(),
        author => authors::shown(author.as_ref()),
    };
    format!("revision {} by {author}", write.revision)
}

/// The JSON of a write. Its author is null if it is unknown.
pub(crate) fn to_json(write: &PastWrite) -> serde_json::Value {
    json!({ "revision": write.revision, "author": write.author() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn suggested_undo_has_all_selectors_or_none() {
        let command = |second: &'static str| {
            undo_command("7", &[Selector::Key("a".into()), Selector::Prefix(second.into())]).to_string()
        };
        assert_eq!(command("b/"), "undo 7 --key a --prefix b/");
        assert_eq!(command("*/"), "undo 7 --key a --prefix '*/' --literal");
        assert_eq!(command("b\t"), "undo 7");
        assert_eq!(command(""), "undo 7");
    }
}
