//! `aspen restore --dry-run` of an entire backup. It checks for reasons to refuse the restore, such as a
//! missing permission, and fails with the error that the restore would get.
//!
//! The dry run must never begin a restore, because that would discard the upload of any other restore in
//! progress.

use aspen_backup::reader::BackupReader;
use aspen_backup::rows::{At, Rows};
use aspen_backup::source::Source;
use aspen_backup::undo::{self, Action, Basis, Rules};
use aspen_client::KvClient;
use aspen_model::{KeyRange, code};

use super::plan::{Plan, other_cluster, refuse_unasked_credentials};
use super::report;
use crate::args::RestoreArgs;
use crate::catalog;
use crate::error::{CliError, Exit};
use crate::output::Terminal;
use crate::stored::warn_of_conversion;

pub(super) async fn run(
    client: &KvClient,
    terminal: &mut Terminal<'_>,
    source: &Source,
    args: &RestoreArgs,
) -> Result<Exit, CliError> {
    let mut reader = BackupReader::open(source)?;
    let header = reader.header()?;
    let catalog = reader.catalog().cloned();
    drop(reader);
    warn_of_conversion(terminal, source);
    if let Err(error) = catalog::probe(client).await
        && (catalog::lacks_permission(&error)
            || error.is_unavailable()
            || error.code() == code::UNSUPPORTED_BY_BACKEND)
    {
        return Err(error.into());
    }
    refuse_unasked_credentials(client, header.origin, catalog.as_ref(), args).await?;
    let users = Plan::new(client, &header, catalog.as_ref(), args).await?;
    let current = Rows::of_cluster(client, KeyRange::all().into(), At::EachPage.into()).await?;
    let rules =
        Rules { replaces: true, is_dry_run: true, shows_values: args.diff, ..Rules::of(Basis::FullRestore) };
    let old = Rows::of_backup(source, KeyRange::all().into())?;
    let mut plan = undo::Plan::new(client, old, current, None, rules).await?;
    let printed = report::print(terminal, &mut plan, None).and_then(|()| terminal.flush());
    terminal.note("a full restore also replaces all leases, and ends the history and all watches");
    users.predict(terminal);
    let keys = plan.tally.sum(&[Action::Overwrite, Action::Delete, Action::Unchanged]);
    if keys > 0 && !args.replace {
        return Err(CliError::WouldReplace {
            keys,
            revision: plan.tally.revision.0,
            backup_keys: header.keys,
            other_cluster: other_cluster(client, header.origin).await?,
        });
    }
    printed.map(|()| Exit::Done)
}
