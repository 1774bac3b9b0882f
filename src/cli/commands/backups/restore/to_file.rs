//! `aspen restore --output`: converts a backup chain (a full backup plus files of later changes) into an
//! ordinary backup, as of one point in time. It contacts no cluster.

use std::path::Path;

use aspen_backup::destination::Destination;
use aspen_backup::encryption::Recipients;
use aspen_backup::error::storage::StorageError;
use aspen_backup::restore::{Users, without_users};
use aspen_backup::rewrite::rewrite;
use aspen_backup::stored::{Stored, warn_of_conversion};
use aspen_model::key_count;

use super::RestoreArgs;
use crate::commands::backups::backup::{discard_if_failed, interruption};
use crate::failure::{Exit, Failure};
use crate::terminal::Terminal;

pub(super) async fn run(
    terminal: &mut Terminal<'_>,
    stored: &Stored<'_>,
    path: &Path,
    args: &RestoreArgs,
) -> Result<Exit, Failure> {
    let recipients = Recipients::read(&args.recipient, &args.recipients_file)?;
    if !args.source.identity.is_empty() && !recipients.any() && !args.unprotected {
        return Err(Failure::bad_input(
            "the output of an encrypted backup would not be encrypted; nothing was written",
            "encrypt it with --recipient, or add --unprotected",
        ));
    }
    let no_file =
        || StorageError::Location { path: path.to_owned(), reason: "--output needs the name of a file" };
    if path.as_os_str() == "-" {
        return Err(no_file().into());
    }
    let destination = Destination::new(path, &stored.access.s3)?;
    if destination.is_directory() {
        return Err(no_file().into());
    }
    let mut output = if args.force { destination.replace()? } else { destination.create().await? };
    let source = stored.open(&mut terminal.notes(), args.rev, args.at, args.part())?;
    let skips_users = args.users == Some(Users::Skip);
    let adjust = |catalog| if skips_users { without_users(catalog) } else { catalog };
    let written = tokio::select! {
        written = rewrite(&source, adjust, &recipients, &mut output) => written.map_err(Failure::from),
        error = interruption(&destination) => Err(error),
    };
    let header = discard_if_failed(terminal, output, written).await?;
    warn_of_conversion(&mut terminal.notes(), &source);
    if skips_users {
        terminal.note("warning: the output has no users, roles and clients, so a restore of it does not enable authentication");
    }
    let file = path.display().to_string();
    let keys = header.keys;
    let revision = header.revision;
    terminal.result(
        &serde_json::json!({ "file": file, "keys": keys, "backup_revision": revision }),
        &format!("{file}: {} at revision {revision}", key_count(keys)),
    )?;
    Ok(Exit::Done)
}
