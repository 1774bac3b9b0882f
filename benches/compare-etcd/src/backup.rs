//! Saves a backup of either store, and reads its keys back with `aspen`.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, ensure};
use base64::prelude::{BASE64_STANDARD, Engine};
use serde_json::Value;
use tempfile::TempDir;
use tokio::time::timeout;

use crate::expected::Expected;
use crate::store::{Cluster, aspen};

/// Time to save or to read tens of gigabytes on a slow disk.
const BACKUP_TIMEOUT: Duration = Duration::from_secs(3_600);

const FILE_NAME: &str = "backup";

/// A file that is deleted with its handle.
pub struct Backup {
    dir: TempDir,
    keys: Option<u64>,
    pub bytes: u64,
}

impl Backup {
    /// Saves a backup from the member at `endpoint`, below `dir`.
    pub async fn save(cluster: &impl Cluster, endpoint: &str, dir: &Path) -> anyhow::Result<Self> {
        let dir = tempfile::tempdir_in(dir)?;
        let file = dir.path().join(FILE_NAME);
        let saved = timeout(BACKUP_TIMEOUT, cluster.back_up(endpoint, &file)).await;
        let keys = saved.context("the backup did not finish")??;
        Ok(Self { dir, keys, bytes: file.metadata()?.len() })
    }

    /// Fails unless it has the expected keys, and `count` in all. `programs` is the directory of `aspen`.
    pub async fn compare(self, programs: &Path, expected: &Expected<'_>, count: u64) -> anyhow::Result<()> {
        if let Some(keys) = self.keys {
            ensure!(keys == count, "the backup has {keys} keys instead of {count}");
        }
        let file = self.dir.path().join(FILE_NAME);
        let range = ["--json", "range", "--backup", &file.to_string_lossy(), "--prefix", &expected.prefix];
        let listed = timeout(BACKUP_TIMEOUT, aspen::output(programs, &range)).await;
        let listed: Vec<Value> = serde_json::from_str(&listed.context("the backup was not read in time")??)?;
        let rows: Option<Vec<_>> = listed.iter().map(parse_row).collect();
        expected.compare(&rows.context("cannot parse the keys of the backup")?)
    }
}

fn parse_row(row: &Value) -> Option<(Vec<u8>, Vec<u8>, i64)> {
    let bytes = |field: &str| {
        let text = row[field].as_str()?;
        if row["encoding"] == "base64" { BASE64_STANDARD.decode(text).ok() } else { Some(text.into()) }
    };
    Some((bytes("key")?, bytes("value")?, row["mod_revision"].as_i64()?))
}
