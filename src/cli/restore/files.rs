//! `aspen import` of a directory, or of a file of `aspen export`.

use std::os::unix::ffi::OsStrExt;

use aspen_backup::export::{self, EXPORT_MAX_BYTES, directory};
use aspen_backup::rows::{At, Rows};
use aspen_backup::selection::Selector;
use aspen_backup::undo::{Action, Basis, Plan, PlanId, Rules};
use aspen_client::KvClient;
use bytes::Bytes;

use super::selected::{carry_out, select};
use crate::args::ImportArgs;
use crate::error::import::ImportError;
use crate::error::{CliError, Exit};
use crate::hints::Reach;
use crate::kv;
use crate::output::{Terminal, readable};

pub(crate) async fn import(
    client: &KvClient,
    terminal: &mut Terminal<'_>,
    reach: &Reach,
    args: &ImportArgs,
) -> Result<Exit, CliError> {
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
        return Err(Box::pin(explain_difference(client, plan, demanded)).await.into());
    }
    // Only a dry run prints the value. After the writes it would describe a state that is gone.
    plan.tally.plan.take_if(|_| !args.dry_run);
    let done = carry_out(client, terminal, reach, &mut plan).await;
    let differing = plan.tally.sum(&Action::ALL) - plan.tally.counts[&Action::Unchanged];
    let unapplied = plan.tally.sum(&[Action::KeepChanged, Action::Conflict]);
    match done {
        _ if args.exit_code && differing > 0 => Err(ImportError::Drift { count: differing }.into()),
        Ok(Exit::Done) if unapplied > 0 && !args.dry_run && !args.missing_only => {
            Err(ImportError::Unapplied { count: unapplied }.into())
        }
        done => done,
    }
}

/// Returns the prefix and the keys to import.
async fn read(
    client: &KvClient,
    terminal: &mut Terminal<'_>,
    args: &ImportArgs,
) -> Result<(Bytes, Rows<'static>), CliError> {
    if let Some((root, prefix)) = args.dir.as_ref().zip(args.prefix.as_ref()) {
        let rows = directory::read(client, root, prefix.as_bytes()).await?;
        return Ok((Bytes::copy_from_slice(prefix.as_bytes()), rows));
    }
    let path = args.file.as_ref().expect("the command line requires a URL, --dir or --file");
    Ok(export::read(client, &kv::read_input(path, terminal, EXPORT_MAX_BYTES)?).await?)
}

/// Finds out why `plan` is not the `demanded` one.
async fn explain_difference(client: &KvClient, plan: Plan, demanded: PlanId) -> ImportError {
    if !plan.tally.plan.is_some_and(|own| own.has_input_of(demanded)) {
        return ImportError::OtherPlan;
    }
    if let Some(key) = &plan.refused_key {
        return ImportError::WrittenSincePlan { key: readable(key), has_written: false };
    }
    match plan.first_deleted(client, demanded.revision).await {
        Ok(Some(key)) => ImportError::DeletedSincePlan { key: readable(&key) },
        Ok(None) | Err(_) => ImportError::UnknownDeletion,
    }
}
