//! `aspen restore --prefix`: puts the keys of one prefix back with ordinary writes, from a backup or from the history.
//!
//! # Invariants
//! - Nothing is written before the source has been read to its end. A corrupt backup therefore changes nothing, and a
//!   compaction cannot stop a restore halfway.
//! - A value that a client writes after the command has begun is never overwritten or deleted.
//! - No lease is granted, and no key is written without the lease that it had.

mod comparison;
mod leases;
mod report;
mod spool;
mod writer;

use aspen_backup::rows::{BackupKeys, ClusterKeys, OldKeys};
use aspen_backup::source::Source;
use aspen_client::KvClient;
use aspen_model::{KeyRange, Revision};
use bytes::Bytes;
use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};

use self::comparison::{Action, Comparison};
use self::report::Report;
use self::spool::Spool;
use self::writer::Writer;
use crate::args::RestoreArgs;
use crate::error::{CliError, Exit};
use crate::history;
use crate::output::{Terminal, readable};

/// Restores a prefix from what `open_source` returns, or from the history if there is none.
pub(super) async fn run(
    client: &KvClient,
    terminal: &mut Terminal<'_>,
    json: bool,
    prefix: Bytes,
    open_source: impl FnOnce(&mut Terminal<'_>) -> Result<Option<Source>, CliError>,
    args: &RestoreArgs,
) -> Result<Exit, CliError> {
    // An unset shell variable must not roll back the whole store.
    if prefix.is_empty() && args.replace {
        return Err(CliError::ReplaceOfEmptyPrefix);
    }
    let range = KeyRange::prefix(prefix.clone());
    // This read comes first, because later writes are kept, and a chain or a snapshot can take minutes to open.
    let mut current = ClusterKeys::open(client, range.clone(), None).await?;
    let source = open_source(terminal)?;
    let (mut old, source_revision) = open(client, terminal, source.as_ref(), range, args).await?;
    let progress = progress_line();
    // Only the cluster's own history may empty a prefix. A backup without it is more likely the wrong file.
    let may_empty = args.replace && source.is_none() && !current.page().await?.is_empty();
    if old.page(|skipped| progress.inc(skipped)).await?.is_empty() && !may_empty {
        return Err(CliError::NothingToRestore { prefix: readable(&prefix), revision: source_revision.0 });
    }
    if args.dry_run {
        // The keys are printed in its place.
        progress.finish_and_clear();
    }
    let mut report = Report::new(json, source_revision, current.first_revision());
    let mut comparison = Comparison::new(client, old, current, args, progress);
    let mut spool = Spool::default();
    while let Some(change) = comparison.next().await? {
        if args.dry_run {
            report.list(terminal, &change)?;
        } else if change.action.writes() {
            spool.push(&change)?;
        } else {
            report.count(change.action);
        }
    }
    // This clears its progress line.
    drop(comparison);
    if args.dry_run {
        return report.print_preview(terminal).map(|()| Exit::Done);
    }
    let too_large = write(client, terminal, spool, &mut report).await?;
    let printed = report.print(terminal);
    match too_large {
        Some(key) => Err(CliError::TooLargeToRestore { count: report.count_of(Action::TooLarge), key }),
        // Without --replace, a key that exists is to be kept anyway.
        None if args.replace && report.count_of(Action::Conflict) > 0 => Ok(Exit::NotFound),
        None => printed.map(|()| Exit::Done),
    }
}

fn progress_line() -> ProgressBar {
    let style = ProgressStyle::with_template("compare  {pos} keys read in {elapsed}");
    ProgressBar::no_length()
        .with_style(style.expect("the template is valid"))
        .with_finish(ProgressFinish::AndClear)
}

/// Returns the keys to restore, and their revision.
async fn open<'c>(
    client: &'c KvClient,
    terminal: &mut Terminal<'_>,
    source: Option<&Source>,
    range: KeyRange,
    args: &RestoreArgs,
) -> Result<(OldKeys<'c>, Revision), CliError> {
    let Some(source) = source else {
        let revision = history::revision(client, args.rev, args.at).await?;
        let revision = revision.expect("--prefix requires a file, --at or --rev");
        return Ok((OldKeys::History(ClusterKeys::open(client, range, Some(revision)).await?), revision));
    };
    let (keys, revision) = BackupKeys::open(source, range)?;
    for warning in source.converted().iter().flat_map(|converted| &converted.warnings) {
        terminal.note(&format!("warning: {warning}"));
    }
    Ok((OldKeys::Backup(Box::new(keys)), revision))
}

/// Writes all changes, and returns the first key that is too large for the cluster. An error says how far it came.
async fn write(
    client: &KvClient,
    terminal: &mut Terminal<'_>,
    spool: Spool,
    report: &mut Report,
) -> Result<Option<String>, CliError> {
    let planned = spool.size().changes;
    let writer = Writer::new(client, spool, report)?;
    let cause = tokio::select! {
        written = writer.run(terminal) => match written {
            Ok(too_large) => return Ok(too_large),
            Err(error) => error,
        },
        _ = tokio::signal::ctrl_c() => CliError::WritesInterrupted,
    };
    Err(report.failure(planned, cause))
}
