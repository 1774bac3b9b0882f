//! `aspen import` of a directory, or of a file of `aspen export`.

use std::os::unix::ffi::OsStrExt;

use aspen_backup::export::{self, EXPORT_MAX_BYTES, directory};
use aspen_backup::rows::{At, Rows};
use aspen_backup::selection::Selector;
use aspen_backup::undo::{Action, Basis, Plan, PlanId, Rules};
use aspen_client::KvClient;
use aspen_model::key_count;
use bytes::Bytes;

use super::ImportArgs;
use crate::commands::Session;
use crate::commands::changes::{carry_out, select};
use crate::failure::{Exit, Failure};
use crate::terminal::{Terminal, readable};

pub(super) async fn import(
    session: &Session,
    terminal: &mut Terminal<'_>,
    args: &ImportArgs,
) -> Result<Exit, Failure> {
    let client = &session.client;
    let rules = Rules {
        replaces: args.replace,
        overwrites: args.overwrite,
        includes_longer_names: args.include_longer_names,
        is_dry_run: args.dry_run,
        shows_values: args.diff,
        demanded: args.plan,
        ..Rules::of(Basis::Export)
    };
    let (prefix, rows) = read(client, terminal, args).await?;
    let current =
        Rows::of_cluster(client, select(vec![Selector::Prefix(prefix)], rules)?, At::EachPage.into()).await?;
    let mut plan = Plan::new(client, rows, current, None, rules).await?;
    if let Some(demanded) = args.plan.filter(|demanded| plan.tally.plan != Some(*demanded)) {
        return Err(Box::pin(explain_difference(client, plan, demanded)).await);
    }
    // Only a dry run prints the value. After the writes it would describe a state that is gone.
    plan.tally.plan.take_if(|_| !args.dry_run);
    let done = carry_out(session, terminal, &mut plan).await;
    let differing = plan.tally.sum(&Action::ALL) - plan.tally.counts[&Action::Unchanged];
    let unapplied = plan.tally.sum(&[Action::KeepChanged, Action::Conflict]);
    match (done, &plan.refused_key) {
        _ if args.exit_code && differing > 0 => Err(Failure::negative(
            "drift",
            format!("the cluster differs from the file in {}", key_count(differing)),
            "import the file with --replace, or export the prefix again. An import changes no key that has a lease",
        )),
        (Ok(_), Some(key)) => Err(written_since_plan(key, &plan)),
        (Ok(Exit::Done), None) if unapplied > 0 && !args.dry_run && !args.missing_only => {
            Err(Failure::negative(
                "drift",
                format!("the import has left {} with another value than its file has", key_count(unapplied)),
                "add --overwrite to write those values, or --missing-only to keep them. An import changes no key that has a lease",
            ))
        }
        (done, _) => done,
    }
}

/// Returns the prefix and the keys to import.
async fn read(
    client: &KvClient,
    terminal: &mut Terminal<'_>,
    args: &ImportArgs,
) -> Result<(Bytes, Rows<'static>), Failure> {
    if let Some((root, prefix)) = args.dir.as_ref().zip(args.prefix.as_ref()) {
        let rows = directory::read(client, root, prefix.as_bytes()).await?;
        return Ok((Bytes::copy_from_slice(prefix.as_bytes()), rows));
    }
    let path = args.file.as_ref().expect("the command line requires a URL, --dir or --file");
    Ok(export::read(client, &terminal.read_input(path, EXPORT_MAX_BYTES)?).await?)
}

/// Finds out why `plan` is not the `demanded` one.
async fn explain_difference(client: &KvClient, plan: Plan, demanded: PlanId) -> Failure {
    if !plan.tally.plan.is_some_and(|own| own.has_input_of(demanded)) {
        return Failure::negative(
            "other_plan",
            "the plan was made for other files, another prefix, other flags or another cluster; nothing was changed",
            "run the same command with --dry-run in place of --plan, and review the new plan",
        );
    }
    if let Some(key) = &plan.refused_key {
        return written_since_plan(key, &plan);
    }
    match plan.first_deleted(client, demanded.revision).await {
        Ok(Some(key)) => changed_since_plan(&format!(
            "the key {} was deleted after the plan was made; nothing was changed",
            readable(&key)
        )),
        Ok(None) | Err(_) => changed_since_plan(
            "a key of the files was deleted after the plan was made, and the history does not show which; nothing was changed",
        ),
    }
}

fn written_since_plan(key: &[u8], plan: &Plan) -> Failure {
    let rest = if plan.tally.writes > 0 { "the other changes were made" } else { "nothing was changed" };
    changed_since_plan(&format!(
        "the key {} was written after the plan was made, and is kept; {rest}",
        readable(key)
    ))
}

fn changed_since_plan(message: &str) -> Failure {
    Failure::negative(
        "changed_since",
        message,
        "to keep that change, make it in the files too. Then run the command with --dry-run in place of --plan, and review the new plan",
    )
}
