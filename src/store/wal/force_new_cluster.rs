//! Makes a stopped node the only member of its cluster, by appending a membership entry to its log.

use std::collections::{BTreeMap, BTreeSet};
use std::iter;
use std::path::Path;
use std::sync::Arc;

use aspen_model::{NodeId, NodeInfo};
use openraft::vote::RaftLeaderId;
use openraft::{EntryPayload, Membership};

use super::OpenLogError;
use super::files::{Durability, Files};
use super::format::RecordKind;
use super::verify::LogSummary;
use crate::files::disk::{Disk, RealDisk};
use crate::types::{Entry, LogId, Proposal, TypeConfig, Vote};

type LeaderId = openraft::alias::LeaderIdOf<TypeConfig>;

/// The summary of a stopped node's log, and the last entry that its state has applied.
pub(crate) struct Ends<'s> {
    pub(crate) log: &'s LogSummary,
    pub(crate) applied: Option<LogId>,
}

/// Appends a membership entry that makes `node_id` the only member, followed by one entry for each of
/// `requests`. Returns the ID of the membership entry.
///
/// The entries get a new term, which is higher than the stored vote's term and all terms in the log. A vote
/// for the new term is stored in the same atomic write.
pub(crate) fn append_sole_member(
    path: &Path,
    ends: Ends<'_>,
    node_id: NodeId,
    info: NodeInfo,
    requests: Vec<Proposal>,
) -> Result<LogId, OpenLogError> {
    let Ends { log, applied } = ends;
    let last = log.last.max(applied);
    let voted = log.vote.map_or(0, |vote| vote.leader_id.term());
    let term = voted.max(last.map_or(0, |last| last.leader_id.term)) + 1;
    let index = last.map_or(0, |last| last.index + 1);
    let id = |index| LogId::new(LeaderId::new(term, node_id), index);
    let membership = Membership::new(vec![BTreeSet::from([node_id])], BTreeMap::from([(node_id, info)]));
    let membership = membership.expect("the voter has its node");
    let payloads = iter::once(EntryPayload::Membership(membership))
        .chain(requests.into_iter().map(EntryPayload::Normal));
    let entries: Vec<Entry> =
        (index..).zip(payloads).map(|(index, payload)| Entry { log_id: id(index), payload }).collect();
    let vote = Vote::new_committed(term, node_id);

    let disk: Arc<dyn Disk> = Arc::new(RealDisk);
    let (mut files, catalog) = Files::open(&disk, path)?;
    let written = files.write(&catalog.start, catalog.committed, Durability::Synced, &mut |write| {
        write.put(RecordKind::Vote, &vote);
        // The state may be ahead of the log if it was installed from a snapshot. In that case, purge the log
        // up to the last applied entry, so that the new entries follow without a gap.
        if let Some(applied) = applied.filter(|applied| Some(*applied) > log.last) {
            write.put(RecordKind::Purge, &applied);
        }
        for entry in &entries {
            write.put(RecordKind::Entry, entry);
        }
    });
    let marked = written.and_then(|()| files.write_commit_marker(catalog.committed, Durability::Synced));
    marked.map_err(|source| OpenLogError::Io { path: path.to_owned(), source })?;
    Ok(id(index))
}
