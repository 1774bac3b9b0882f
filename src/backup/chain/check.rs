//! Verifies the backup chains in a directory by reading their files, and finds the periods that the chains
//! cannot restore. Files after a gap in a chain are not read.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use aspen_store::copies::backup::Position;

use super::base::BaseReader;
use super::directory::Directory;
use super::listing::Chain;
use super::name::stem;
use super::outline::add_detail;
use super::replay::Replay;
use super::target::Stop;
use super::timeline::{self, Hole};
use crate::access::Access;
use crate::error::Error;
use crate::error::chain::{ChainError, Fault, Why};
use crate::error::storage::StorageError;
use crate::progress::byte_bar;

/// What the check has found in one chain.
pub struct Report<'c> {
    pub name: String,
    pub chain: &'c Chain,
    pub last: Option<Position>,
    pub fault: Option<Fault>,
}

/// What the check has found in all chains of the directory.
pub struct Checked {
    pub holes: Vec<Hole>,
    /// The error for the newest broken chain. If no chain is broken, it is the error for the first chain that
    /// needs another decryption key or was archived by the S3 store.
    pub failure: Option<Error>,
    /// The ordinary backups in the directory that belong to no chain. The check does not read them.
    pub backups: Vec<PathBuf>,
}

pub fn check(path: &Path, access: &Access, visit: &mut dyn FnMut(&Report<'_>)) -> Result<Checked, Error> {
    let (mut directory, chains) = Directory::list(path, access)?;
    let backups: Vec<_> = directory.single_backups()?.iter().map(|name| directory.path(&name.text)).collect();
    if chains.is_empty() && backups.is_empty() {
        return Err(StorageError::Directory { path: path.to_owned() }.into());
    }
    let mut checked = Checked { holes: Vec::new(), failure: None, backups };
    let mut restorable = BTreeMap::new();
    let mut verified = Vec::new();
    for (index, chain) in chains.iter().enumerate() {
        let name = directory.path(&stem(chain.id)).display().to_string();
        let mut files = directory.expand(chain)?;
        let (last, fault) = match verify(&mut directory, &files, Stop::end_of(chain)) {
            Ok(Replay { at, skipped_fault, catalogs, .. }) => {
                let unmarked = catalogs.unmarked.iter();
                checked.holes.extend(unmarked.map(|it| Hole {
                    chain: chain.id,
                    from: it.from,
                    to: it.to,
                    why: Why::Users,
                }));
                (Some(at), skipped_fault)
            }
            // Skip a chain that failed only because the backup command is deleting it as too old (`--keep`)
            // during the check. The newest chain is never deleted, so it is never skipped.
            Err(_) if index + 1 < chains.len() && directory.is_expiring(chain)? => continue,
            Err(Error::Chain(ChainError::Broken { fault, last })) => (last, Some(fault)),
            Err(Error::Storage(error)) if error.is_locked() => {
                visit(&Report { name, chain, last: None, fault: Some(Fault::Locked(error.to_string())) });
                checked.failure = checked.failure.or(Some(error.into()));
                verified.push(chain.clone());
                continue;
            }
            Err(error) => return Err(error),
        };
        let report = Report { name, chain, last, fault };
        visit(&report);
        if let Some(last) = last {
            files.changes.retain(|file| last.includes(file.to));
            verified.push(files.outline(&[]));
        }
        let of_cluster = restorable.entry(chain.id.cluster_id).or_default();
        *of_cluster = last.max(*of_cluster);
        if let Some(fault) = report.fault.filter(|_| !chain.is_dispensable(&chains)) {
            checked.failure = Some(ChainError::Broken { fault, last: *of_cluster }.into());
        }
    }
    directory.request(async |stored| add_detail(stored, &mut verified, None).await)?;
    checked.holes.extend(timeline::holes(&verified));
    checked.holes.sort_by_key(|hole| hole.from.time_ms);
    Ok(checked)
}

fn verify(directory: &mut Directory, chain: &Chain, stop: Stop) -> Result<Replay, Error> {
    let bar = byte_bar("check", chain.base.map_or(0, |base| base.bytes));
    BaseReader::open(directory, chain, &bar)?.0.for_each(|_| Ok(()))?;
    drop(bar);
    Replay::run(directory, chain, stop, &mut |_| Ok(()))
}
