//! `aspen backup --check` for chains: reads every file, and prints the times that each chain can restore.

use std::collections::BTreeMap;
use std::path::Path;

use aspen_store::backup::Position;

use super::base::BaseReader;
use super::directory::Directory;
use super::listing::Chain;
use super::name::stem;
use super::replay::{Replay, Target};
use crate::access::Access;
use crate::error::Error;
use crate::error::chain::{ChainError, Fault};
use crate::progress::byte_bar;

/// Reports on all chains, and returns the fault of the newest broken one.
pub fn check(path: &Path, args: &Access, visit: &mut dyn FnMut(&Report<'_>)) -> Result<Option<Error>, Error> {
    let (mut directory, chains) = Directory::list(path, args)?;
    let (mut failure, mut restorable) = (None, BTreeMap::new());
    for (index, chain) in chains.iter().enumerate() {
        let (last, fault) = match verify(&mut directory, chain) {
            Ok(replay) => (Some(replay.at), replay.passed_over),
            // Retention never deletes the newest chain.
            Err(_) if index + 1 < chains.len() && directory.is_expiring(chain)? => continue,
            Err(Error::Chain(ChainError::Broken { fault, last })) => (last, Some(fault)),
            Err(error) => return Err(error),
        };
        let report =
            Report { name: directory.path(&stem(chain.id)).display().to_string(), chain, last, fault };
        visit(&report);
        let of_cluster = restorable.entry(chain.id.cluster_id).or_default();
        *of_cluster = last.max(*of_cluster);
        let fault = report.fault.filter(|_| !chain.is_dispensable(&chains));
        failure = fault.map(|fault| ChainError::Broken { fault, last: *of_cluster }).or(failure);
    }
    Ok(failure.map(Error::from))
}

fn verify(directory: &mut Directory, chain: &Chain) -> Result<Replay, Error> {
    let bar = byte_bar("check", chain.base.map_or(0, |base| base.bytes));
    BaseReader::open(directory, chain, &bar)?.0.for_each(|_| Ok(()))?;
    drop(bar);
    Replay::run(directory, chain, Target::End, &mut |_, _| Ok(()))
}

pub struct Report<'c> {
    pub name: String,
    pub chain: &'c Chain,
    pub last: Option<Position>,
    pub fault: Option<Fault>,
}
