//! `aspen backup --list`: lists the backups and backup chains in a directory. It goes by the names and sizes
//! of their files, and does not verify their contents.

use aspen_backup::chain::{self, Chain, Hole};
use aspen_backup::destination::Destination;
use aspen_backup::moment::time_of;
use aspen_backup::retention::{self, Name};
use bytesize::ByteSize;
use serde_json::json;

use super::{BackupArgs, holes};
use crate::failure::{Exit, Failure};
use crate::terminal::Terminal;

/// Lists the single backups in a directory, and then its backup chains. Each list starts with the oldest.
pub(super) async fn list(terminal: &mut Terminal<'_>, args: &BackupArgs) -> Result<Exit, Failure> {
    let directory = Destination::new(&args.file, &args.source.access().s3)?.into_directory();
    let backups = retention::list(&directory).await?;
    let index = chain::index(&directory, chain::PREFIX).await?;
    let chains = chain::outlines(&directory, &index, None).await?;
    let holes = chain::holes(&Vec::from_iter(chains.iter().map(Chain::without_truncated)));
    let path = |name: &str| directory.join(name).path().display().to_string();
    if terminal.is_json() {
        let backups = backups.iter().map(|(name, bytes)| {
            let cluster_id = name.cluster_id.map(|id| id.to_string());
            json!({ "file": path(&name.text), "cluster_id": cluster_id, "bytes": bytes })
        });
        let chains = chains.iter().map(|chain| chain_to_json(chain, &path(&chain::stem(chain.id)), &holes));
        terminal.json(&backups.chain(chains).collect::<Vec<_>>())?;
        return Ok(Exit::Done);
    }
    if !backups.is_empty() {
        let row = |(name, bytes): &(Name, u64)| vec![path(&name.text), ByteSize(*bytes).to_string()];
        terminal.table(&["BACKUP", "SIZE"], backups.iter().map(row))?;
    }
    if !chains.is_empty() {
        let rows = chains.iter().map(|chain| chain_row(chain, path(&chain::stem(chain.id))));
        terminal.table(&["CHAIN", "FROM", "TO", "SIZE"], rows)?;
        holes.iter().try_for_each(|hole| terminal.line(&holes::line(hole)))?;
    } else if backups.is_empty() {
        terminal.note_with_names(&format!(
            "there are no backups with generated names in {}",
            directory.path().display()
        ));
    }
    Ok(Exit::Done)
}

fn chain_to_json(chain: &Chain, path: &str, holes: &[Hole]) -> serde_json::Value {
    let (from, to) = (chain.id.base, chain.without_truncated().end());
    json!({
        "file": path,
        "cluster_id": chain.id.cluster_id.to_string(),
        "bytes": chain.bytes(),
        "chain": {
            "from_revision": from.revision.0,
            "from_ms": from.time_ms,
            "to_revision": to.revision.0,
            "to_ms": to.time_ms,
            "is_complete": chain.is_complete(),
            "holes": Vec::from_iter(holes.iter().filter(|hole| hole.chain == chain.id).map(holes::to_json)),
        },
    })
}

/// Returns the table row for a backup chain. The chain's start time is rounded up and its end time down, so
/// that both printed times are valid values of `--at`.
fn chain_row(chain: &Chain, path: String) -> Vec<String> {
    let last = chain.last_restorable();
    let (from, to) =
        (time_of(chain.id.base.time_ms.next_multiple_of(1_000)), time_of(last.unwrap_or_default().time_ms));
    let to = match last {
        None if chain.base.is_some() => "truncated full backup".to_owned(),
        None => "no full backup".to_owned(),
        Some(_) if chain.is_complete() && to < from => "less than a second".to_owned(),
        Some(_) if chain.is_complete() => to,
        Some(_) => format!("{to}, then a gap"),
    };
    vec![path, from, to, ByteSize(chain.bytes()).to_string()]
}
