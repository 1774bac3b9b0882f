//! Builds the findings of `aspen doctor` about access that the settings do not declare, but that the cluster
//! still grants.
//!
//! A message does not name the node that has found it, so that `doctor` shows it once for all members.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;

use aspen_client::printable;
use aspen_model::auth_change::Change;
use aspen_model::messages::authpb::Permission;
use aspen_model::shell::quoted;
use aspen_model::status::Finding;
use aspen_model::{ClusterVersion, KeyRange, NodeId, Severity};
use aspen_store::mvcc::declared::{Item, RoleKeys};

use super::revocations::{self, Answer, Answers};
use super::{Declared, Stored};

/// The most names or commands that one finding lists. The rest is summarized as "and N more".
const LISTED_MAX_COUNT: usize = 5;

/// Returns the findings of a node that declares `declared`. They leave out each item for which
/// `is_declared_elsewhere` holds, because the finding `users_differ` covers it.
pub fn unrevoked(
    declared: &Declared,
    stored: &Stored,
    answers: &Answers,
    is_declared_elsewhere: impl Fn(&Item) -> bool,
    named: impl Fn(NodeId) -> String,
) -> Vec<Finding> {
    let undeclared = |mut items: BTreeSet<Item>| {
        items.retain(|item| !is_declared_elsewhere(item));
        items
    };
    let blockers = revocations::blockers(declared, answers);
    let reasons: Vec<String> = blockers
        .iter()
        .map(|(node_id, answer)| format!("node {} {}", named(*node_id), reason(answer)))
        .collect();
    let taken_out = undeclared(revocations::taken_out(declared, stored));
    let mut findings = Vec::new();
    if declared.is_empty() {
        // If another member declares something, that member reports what this one blocks.
        if !taken_out.is_empty() && !answers.values().any(|it| matches!(it, Answer::Digest(_))) {
            findings.push(abandoned(stored, &taken_out));
        }
        return findings;
    }
    if !stored.keeps_record() {
        findings.push(unavailable(&reasons));
    } else if !taken_out.is_empty() && !reasons.is_empty() {
        findings.push(blocked(&taken_out, &reasons));
    }
    let excess = undeclared(revocations::excess(declared, stored));
    findings.extend((!excess.is_empty()).then(|| exceeding(stored, &excess)));
    findings
}

/// Removes the users, roles and keys that `finding` names, for a reader who may not list them.
pub fn hide_grants(finding: &mut Finding) {
    if matches!(&*finding.code, "revocation_blocked" | "declarations_gone" | "grants_exceed_settings") {
        "the cluster grants access that the settings do not declare".clone_into(&mut finding.message);
        "to see which, run `aspen doctor` as an administrator".clone_into(&mut finding.action);
    }
}

/// Joins the first few of `names`, and counts the rest.
pub fn list(names: impl IntoIterator<Item = impl ToString>) -> String {
    let mut names = names.into_iter();
    let first: Vec<_> = names.by_ref().take(LISTED_MAX_COUNT).map(|name| name.to_string()).collect();
    match names.count() {
        0 => first.join(", "),
        more => format!("{} and {more} more", first.join(", ")),
    }
}

fn reason(answer: &Answer) -> &'static str {
    match answer {
        Answer::Down => "does not answer",
        Answer::Nothing => "declares no users or roles",
        Answer::Digest(_) => "declares other users or roles",
    }
}

fn blocked(taken_out: &BTreeSet<Item>, reasons: &[String]) -> Finding {
    let message = format!(
        "what was taken out of the settings is not revoked, because {}: {}",
        reasons.join(", and "),
        described(taken_out)
    );
    let action = "run all members with the same `users` and `roles`, or remove a member that will not return. To revoke at once, use `aspen user` or `aspen role`";
    Finding::new(Severity::Warning, "revocation_blocked", message, action)
}

fn abandoned(stored: &Stored, taken_out: &BTreeSet<Item>) -> Finding {
    let message = format!(
        "what was taken out of the settings is not revoked, because each running member declares no users or roles: {}",
        described(taken_out)
    );
    let action = format!(
        "if you now manage them by commands, do nothing. Otherwise declare at least the user root on all members, or run {}",
        commands(stored, taken_out)
    );
    Finding::new(Severity::Note, "declarations_gone", message, action)
}

fn unavailable(reasons: &[String]) -> Finding {
    let mut message = format!(
        "taking a user, a role or a permission out of the settings revokes nothing below cluster version {}",
        ClusterVersion::SEVENTH
    );
    if !reasons.is_empty() {
        message = format!("{message}, and {}", reasons.join(", and "));
    }
    let action = "let the cluster version rise, as `aspen status` describes. Until then, revoke with `aspen user` or `aspen role`";
    Finding::new(Severity::Note, "revocation_unavailable", message, action)
}

fn exceeding(stored: &Stored, excess: &BTreeSet<Item>) -> Finding {
    let message = format!(
        "declared users or roles have more than the settings give them, which no member revokes: {}",
        described(excess)
    );
    let action = format!("declare that too, or remove it with {}", commands(stored, excess));
    Finding::new(Severity::Warning, "grants_exceed_settings", message, action)
}

fn described(items: &BTreeSet<Item>) -> String {
    let keys_of = |it: &RoleKeys| keys(&KeyRange { key: it.key.clone(), range_end: it.range_end.clone() });
    printable::line(&list(items.iter().map(|item| match item {
        Item::User(user) => format!("the user {user}"),
        Item::Role(role) => format!("the role {role}"),
        Item::Grant { user, role } => format!("the role {role} of the user {user}"),
        Item::Read(it) => format!("read access of the role {} to {}", it.role, keys_of(it).join(" ")),
        Item::Write(it) => format!("write access of the role {} to {}", it.role, keys_of(it).join(" ")),
    })))
}

fn commands(stored: &Stored, items: &BTreeSet<Item>) -> String {
    list(revocations::removals(stored, items).iter().filter_map(command).map(|it| format!("`{it}`")))
}

/// The command that makes `change`, if it is a removal.
fn command(change: &Change) -> Option<String> {
    let (verb, words) = match change {
        Change::DeleteUser(it) => ("aspen user delete", vec![quoted(&it.name)]),
        Change::DeleteRole(it) => ("aspen role delete", vec![quoted(&it.role)]),
        Change::RevokeRole(it) => ("aspen user revoke-role", vec![quoted(&it.name), quoted(&it.role)]),
        Change::RevokePermission(it) => {
            let permission =
                Permission { key: it.key.clone(), range_end: it.range_end.clone(), perm_type: 0 };
            ("aspen role revoke-permission", [vec![quoted(&it.role)], keys(&permission.range())].concat())
        }
        Change::GrantPermission(it) => {
            let permission = it.perm.as_ref()?;
            let access = permission.perm_type().as_str_name().to_lowercase();
            (
                "aspen role grant-permission",
                [vec![quoted(&it.name), access], keys(&permission.range())].concat(),
            )
        }
        _ => return None,
    };
    let is_flag = |word: &String| word == "--prefix" || word == "--from-key";
    if !words.iter().any(|word| !is_flag(word) && word.trim_start_matches('\'').starts_with('-')) {
        return Some(format!("{verb} {}", words.join(" ")));
    }
    // A name or a key that looks like a flag must follow `--`.
    let (mut flags, values): (Vec<_>, Vec<_>) = words.into_iter().partition(is_flag);
    flags.push("--".to_owned());
    Some(format!("{verb} {} {}", flags.join(" "), values.join(" ")))
}

/// The arguments that name `range` on the command line.
fn keys(range: &KeyRange) -> Vec<String> {
    let word = |bytes: &[u8]| quoted(OsStr::from_bytes(bytes));
    match &range.range_end[..] {
        [] => vec![word(&range.key)],
        _ if *range == KeyRange::all() => vec!["--prefix".to_owned(), word(b"")],
        _ if *range == KeyRange::prefix(&range.key) => vec!["--prefix".to_owned(), word(&range.key)],
        [0] => vec!["--from-key".to_owned(), word(&range.key)],
        end => vec![word(&range.key), word(end)],
    }
}
