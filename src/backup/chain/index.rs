//! Finds the chains in a directory, and chooses those whose files must be listed. A directory may have
//! millions of files, so on S3 this takes one small request for each chain, and skips the other names.
//!
//! # Invariants
//!
//! Memory grows with the number of chains, and not with the number of files.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use aspen_store::copies::backup::{ChainId, Position};

use super::name::{self, Entry, PREFIX, Parser};
use super::target::Target;
use crate::destination::Destination;
use crate::error::storage::StorageError;

/// The most files of a local directory that are in memory at once, unless one chain has more. They take about
/// 28 MB. Each batch needs a pass over the whole directory.
const BATCH_FILES_MAX_COUNT: usize = 500_000;

/// A restore lists this many chains that have a full backup on each side of its target. They can stand in for
/// a broken chain, or show that a clock was wrong. It is as many as the service keeps by default.
const NEIGHBOURS_COUNT: usize = 7;

/// A chain is not continued once this many chains have begun after its end. The margin is for full backups
/// that are still being uploaded.
const OVERTAKING_COUNT: usize = NEIGHBOURS_COUNT - 2;

/// What is known about a chain before its files are listed.
#[derive(Clone, Copy, Debug)]
pub struct Indexed {
    pub id: ChainId,
    pub has_base: bool,
    /// How many of the chain's files were seen. In a local directory, those are all.
    files: usize,
}

/// Finds the chains whose names begin with `prefix`, ordered by the revision of their full backups.
pub async fn index(directory: &Destination, prefix: &str) -> Result<Vec<Indexed>, StorageError> {
    let mut parser = Parser::default();
    let mut chains = BTreeMap::new();
    let add = |name: &str| {
        let Some((id, entry)) = parser.parse(name, 0) else { return };
        let chain = chains.entry(id).or_insert(Indexed { id, has_base: false, files: 0 });
        chain.has_base |= matches!(entry, Entry::Base(_));
        chain.files += 1;
    };
    let skip = |name: &str| Parser::default().parse(name, 0).map(|(id, _)| name::after_changes(id));
    directory.skim(prefix, add, skip).await?;
    Ok(chains.into_values().collect())
}

/// Whether so many chains have begun after `end` that a restore could overlook a file that continues `chain`
/// from there.
pub async fn is_overtaken(
    directory: &Destination,
    chain: ChainId,
    end: Position,
) -> Result<bool, StorageError> {
    let chains = index(directory, &format!("{PREFIX}{}", chain.cluster_id)).await?;
    let later =
        chains.iter().filter(|other| other.has_base && other.id > chain && other.id.base.includes(end));
    Ok(later.count() >= OVERTAKING_COUNT)
}

/// Divides chains into groups whose files fit into memory together.
pub fn batches(directory: &Destination, chains: &[Indexed]) -> Vec<Vec<ChainId>> {
    let is_local = matches!(directory, Destination::File(_));
    let mut batches = Vec::<Vec<ChainId>>::new();
    let mut files = 0;
    for chain in chains {
        files += chain.files;
        match batches.last_mut() {
            Some(batch) if is_local && files <= BATCH_FILES_MAX_COUNT => batch.push(chain.id),
            _ => {
                batches.push(vec![chain.id]);
                files = chain.files;
            }
        }
    }
    batches
}

/// Chooses the chains of one cluster that matter for the states from `first` to `last`. Those are the chains
/// that begin near these states, and any earlier chain that was still written when they began.
pub(super) async fn relevant(
    directory: &Destination,
    chains: &[Indexed],
    first: Target,
    last: Target,
) -> Result<Vec<Indexed>, StorageError> {
    let near = neighbourhood(chains, first, last);
    if near.start == 0 {
        return Ok(chains[near].to_vec());
    }
    let oldest = chains[near.start].id;
    let reaching = written_after(directory, oldest).await?;
    let is_relevant = |chain: &&Indexed| {
        chain.id >= oldest || chain.id.base.time_ms > oldest.base.time_ms || reaching.contains(&chain.id)
    };
    Ok(chains[..near.end].iter().filter(is_relevant).copied().collect())
}

fn neighbourhood(chains: &[Indexed], first: Target, last: Target) -> Range<usize> {
    // If a clock was wrong, the chains are not ordered by time. The range then spans all that are out of
    // order.
    let start = chains.iter().position(|chain| !first.includes(chain.id.base)).unwrap_or(chains.len());
    let end = chains.iter().rposition(|chain| last.includes(chain.id.base)).map_or(0, |index| index + 1);
    let has_base = |index: &usize| chains[*index].has_base;
    let before = (0..start).rev().filter(has_base).nth(NEIGHBOURS_COUNT - 1);
    let after = (end.max(start)..chains.len()).filter(has_base).nth(NEIGHBOURS_COUNT);
    before.unwrap_or(0)..after.unwrap_or(chains.len())
}

/// Finds the cluster's chains that have changes after the start of `chain`. On S3, it is sure to find only
/// those in which a file begins after that start. That suffices for the newest state, because a writer asks
/// [`is_overtaken`] before it stores a file that spans a pause.
async fn written_after(directory: &Destination, chain: ChainId) -> Result<BTreeSet<ChainId>, StorageError> {
    let mut parser = Parser::default();
    let mut found = BTreeSet::new();
    let add = |name: &str| {
        if let Some((id, Entry::Changes(file))) = parser.parse(name, 0)
            && file.to > chain.base
        {
            found.insert(id);
        }
    };
    let skip = |name: &str| match Parser::default().parse(name, 0)? {
        (id, Entry::Changes(file)) if file.to <= chain.base => Some(name::before_changes(id, chain.base)),
        (id, _) => Some(name::after_changes(id)),
    };
    directory.skim(&format!("{PREFIX}{}", chain.cluster_id), add, skip).await?;
    Ok(found)
}
