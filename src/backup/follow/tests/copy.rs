//! One copy of the command. It makes the real decisions and writes real files, without any wait.

use std::collections::VecDeque;
use std::fs;
use std::path::Path;

use aspen_model::{BackupOrigin, ClusterId, NodeId, Revision};
use aspen_store::copies::backup::{BackupHeader, BackupRow, BackupWriter, ChainId};
use futures::FutureExt;

use super::Fault;
use super::cluster::Cluster;
use crate::chain::mark::Sum;
use crate::chain::{self, Chain, ChangeFile, Indexed};
use crate::destination::Destination;
use crate::encryption::Recipients;
use crate::follow::authors::Authors;
use crate::follow::clock::Clock;
use crate::follow::continuable;
use crate::follow::draft::{self, Draft};
use crate::follow::feed::Pending;
use crate::follow::poll::Poll;
use crate::follow::tail::Tail;

/// Revisions in memory. As many again wait in the connection, where no compaction reaches them.
const PENDING_MAX_COUNT: usize = 12;

fn index(dir: &Path) -> Vec<Indexed> {
    chain::index(&Destination::File(dir.to_owned()), chain::PREFIX).now_or_never().unwrap().unwrap()
}

pub(super) fn chains(dir: &Path) -> Vec<Chain> {
    let ids = Vec::from_iter(index(dir).iter().map(|chain| chain.id));
    chain::list(&Destination::File(dir.to_owned()), &ids).now_or_never().unwrap().unwrap()
}

pub(super) fn recipients() -> Recipients {
    Recipients::read(&[], &[]).unwrap()
}

fn cluster_id() -> ClusterId {
    "7ab6271e-ca92-46c2-865a-39464a5ce2dd".parse().unwrap()
}

#[derive(Default)]
pub(super) struct Copy {
    tail: Option<Tail>,
    previous: Option<ChainId>,
    clock: Option<Clock>,
    pending: VecDeque<Pending>,
    seen: u64,
    sent: u64,
}

impl Copy {
    pub(super) fn watch(&mut self, cluster: &Cluster) {
        while self.tail.is_some() {
            if self.sent + 1 >= cluster.compacted {
                self.sent = cluster.state.revision.min(self.seen + PENDING_MAX_COUNT as u64);
            }
            if self.seen == self.sent || self.pending.len() == PENDING_MAX_COUNT {
                return;
            }
            self.seen += 1;
            self.pending.push_back(Pending {
                changes: Cluster::changes(self.seen),
                received: cluster.now,
                bytes: 0,
            });
        }
    }

    pub(super) fn round(&mut self, dir: &Path, cluster: &Cluster, faults: &[Fault]) {
        if faults.contains(&Fault::NoQuorum) {
            if let Some(tail) = self.tail.as_ref().filter(|_| !self.pending.is_empty()) {
                self.store(dir, &tail.provisional(&self.pending, Revision(self.seen), cluster.now), faults);
            }
            return;
        }
        let poll = cluster.poll(self.tail.as_ref().map_or(Revision(1), Tail::first_to_poll));
        self.clock.get_or_insert(Clock::new(poll.reading)).observe(poll.reading);
        if self.tail.is_none() && !faults.contains(&Fault::StoreDown) {
            self.next_chain(dir, cluster, &poll);
        }
        let Some(tail) = &mut self.tail else { return };
        if tail.observe(&poll, Revision(self.seen)).is_err() {
            self.tail = None;
            return;
        }
        loop {
            self.watch(cluster);
            let draft = self.tail.as_ref().unwrap().draft(&poll, &self.pending, Revision(self.seen));
            if !draft.has_content() && !draft.is_complete {
                // The next changes are compacted.
                self.tail = None;
                return;
            }
            let Some(file) = self.store(dir, &draft, faults) else { return };
            self.tail.as_mut().unwrap().stored(&draft, &file);
            self.pending.retain(|pending| pending.changes.revision > file.to.revision);
            if draft.is_complete {
                return;
            }
        }
    }

    fn store(&self, dir: &Path, draft: &Draft, faults: &[Fault]) -> Option<ChangeFile> {
        if faults.contains(&Fault::StoreDown) {
            return None;
        }
        let (file, content) = draft.encode(&self.pending, &Authors::default(), &recipients()).unwrap();
        fs::write(dir.join(file.name(draft.chain)), content).unwrap();
        (!faults.contains(&Fault::RepliesLost)).then_some(file)
    }

    fn next_chain(&mut self, dir: &Path, cluster: &Cluster, poll: &Poll) {
        let (all, clock) = (chains(dir), self.clock.unwrap());
        let newest = continuable(&index(dir), cluster_id(), poll.revision).next();
        let tail = match all.iter().find(|it| Some(it.id) == newest && newest != self.previous) {
            Some(chain) => Tail::resume(chain, recipients().digest(), clock, poll.users).unwrap(),
            None => {
                let base = clock.position(poll.revision, poll.reading);
                let id = ChainId { base, cluster_id: cluster_id(), tag: all.len().try_into().unwrap() };
                write_base(dir, id, cluster, poll);
                Tail::new(id, clock, poll.users)
            }
        };
        let (previous, seen) = (Some(tail.id), tail.end.revision.0);
        *self = Self {
            tail: Some(tail),
            previous,
            clock: self.clock,
            pending: VecDeque::new(),
            seen,
            sent: seen,
        };
    }
}

fn write_base(dir: &Path, id: ChainId, cluster: &Cluster, poll: &Poll) {
    let keys = cluster.keys(poll.revision.0);
    let origin = BackupOrigin { cluster_id: Some(id.cluster_id), node_id: NodeId(1), created_ms: 0 };
    let header = BackupHeader { origin, revision: poll.revision, keys: keys.len() as u64 };
    let mut writer = BackupWriter::begin(Vec::new(), header, &poll.catalog.as_ref().unwrap().1).unwrap();
    for (key, at) in keys.into_iter().map(|(key, at)| ([key], Revision(at))) {
        let row = BackupRow {
            key: &key,
            create_revision: at,
            mod_revision: at,
            version: 1,
            lease: 0,
            lease_ttl_s: 0,
            value: &[],
        };
        writer.push(&row).unwrap();
    }
    writer.finish().unwrap();
    let (seal, content) = draft::seal(id, Sum::default().with(writer.get_mut()), &recipients()).unwrap();
    fs::write(dir.join(seal.name(id)), content).unwrap();
    fs::write(dir.join(chain::base_name(id, false)), writer.get_mut()).unwrap();
}
