//! Chooses the chain that has a time or revision, and opens it as a backup.
//!
//! # Invariants
//! - The newest state is the one with the highest revision, whatever the clocks said.
//! - Another chain replaces a broken one only if it reaches the target too.

use std::collections::BTreeSet;
use std::path::Path;
use std::rc::Rc;

use aspen_model::Revision;

use super::directory::{Directory, is_chain};
use super::listing::Chain;
use super::merge::{Merged, UNRECORDED_LEASE_TTL_S};
use super::name::{PREFIX, stem};
use super::replay::Target;
use crate::access::Access;
use crate::error::Error;
use crate::error::chain::{ChainError, Fault, describe};
use crate::progress::Notes;
use crate::source::Source;

/// Opens a backup, or the merge of a chain up to `target`. It blocks until the merge is complete.
pub fn open(path: &Path, args: &Access, target: Target, notes: Notes<'_>) -> Result<Source, Error> {
    if !is_chain(path) {
        let source = Source::new(path, args)?;
        if target == Target::End {
            return Ok(source);
        }
        // A mistyped directory is reported as missing.
        source.open()?;
        return Err(ChainError::SingleBackup { path: path.to_owned() }.into());
    }
    let (mut directory, chains) = Directory::list(path, args)?;
    let clusters: BTreeSet<_> = chains.iter().map(|chain| chain.id.cluster_id).collect();
    if clusters.len() > 1 {
        let choices =
            clusters.iter().map(|id| directory.path(&format!("{PREFIX}{id}")).display().to_string());
        return Err(ChainError::SeveralClusters { choices: choices.collect() }.into());
    }
    let (chain, merged) = merge(&mut directory, &chains, target)?;
    if let Some(fault) = &merged.passed_over {
        notes(&format!("warning: {fault}. The restore uses other files"));
    }
    if merged.unrecorded_leases > 0 {
        notes(&format!(
            "warning: the chain lacks the time to live of {} of the leases, so their keys expire {UNRECORDED_LEASE_TTL_S} s after a full restore unless the leases are renewed",
            merged.unrecorded_leases
        ));
    }
    let end = chain.extent();
    let is_out_of_order =
        |other: &&Chain| other.id.base.time_ms > end.time_ms && other.id.base.revision < end.revision;
    if let Some(other) = chains.iter().rfind(is_out_of_order) {
        notes(&format!(
            "warning: {} begins at a later time but a lower revision, so a clock was corrected or the cluster was rolled back. To restore that chain instead, pass its name",
            directory.path(&stem(other.id)).display()
        ));
    }
    notes(&format!("merged {} up to {}", stem(chain.id), describe(merged.at)));
    let merged = Rc::new(merged);
    Ok(Source::generated(path, Box::new(move || merged.open())))
}

fn merge<'c>(
    directory: &mut Directory,
    chains: &'c [Chain],
    target: Target,
) -> Result<(&'c Chain, Merged), Error> {
    let mut begun: Vec<_> = chains.iter().filter(|chain| target.includes(chain.id.base)).collect();
    if begun.is_empty() {
        let first = chains.iter().find(|chain| chain.base.is_some()).unwrap_or(&chains[0]);
        return Err(ChainError::TooEarly { target: target.to_string(), base: first.id.base }.into());
    }
    if target == Target::End {
        begun.sort_by_cached_key(|chain| chain.extent());
    }
    let (mut first_fault, mut restorable) = (None, None);
    // A chain whose clock was ahead seems to cover later times. Its successors show which revision they had at least.
    let mut known = Revision(0);
    for chain in begun.into_iter().rev() {
        let floor = known;
        if let Target::Time(time_ms) = target {
            known = known.max(chain.revision_before(time_ms));
        }
        let Some(target) = target_in(chain, chains, target) else {
            restorable = restorable.max(chain.base.map(|_| chain.end()));
            continue;
        };
        if chain.extent().revision < floor {
            continue;
        }
        match Merged::new(directory, chain, target) {
            Ok(merged) if merged.at.revision < floor => {}
            Ok(mut merged) => {
                merged.passed_over = first_fault.or(merged.passed_over);
                return Ok((chain, merged));
            }
            Err(Error::Chain(ChainError::Broken { fault, last })) => {
                // An unfinished chain must not hide the fault of the one that it was to follow.
                if matches!(first_fault, None | Some(Fault::NoBase { .. })) {
                    first_fault = Some(fault);
                }
                restorable = restorable.max(last);
            }
            Err(error) => return Err(error),
        }
    }
    Err(Error::Chain(match first_fault {
        Some(fault) => ChainError::Broken { fault, last: restorable },
        None => ChainError::NotCovered { target: target.to_string(), last: restorable },
    }))
}

/// How far to merge a chain for `target`, if the names of its files reach that far.
fn target_in(chain: &Chain, all: &[Chain], target: Target) -> Option<Target> {
    let (end, newest) =
        (chain.extent(), all.iter().filter(|chain| !chain.is_superseded(all)).map(Chain::extent).max()?);
    if target.is_reached(end, newest) || chain.changes.iter().any(|file| target.is_reached(file.to, newest)) {
        return Some(target);
    }
    // No key has changed between the end of a chain and a later full backup of the same revision.
    let is_idle =
        all.iter().any(|next| next.id.base.revision == end.revision && !target.includes(next.id.base));
    is_idle.then_some(Target::End)
}
