//! Separates the requests that may wait for the write window from all others.
//!
//! A waiting write keeps its request slot and its body. So each class has its own slots and its own memory for small bodies,
//! and no number of writes can take those of reads and lease renewals.

use aspen_store::memory::MemorySizes;

use crate::fair_queue::FairQueue;

#[derive(Clone, Copy)]
pub(crate) enum Class {
    /// A put, a delete or a transaction. The class is needed before the body shows whether a transaction only reads.
    Write,
    Other,
}

impl Class {
    pub(crate) fn of(path: &str) -> Self {
        let of_gateway = path.strip_prefix("/v3/").or_else(|| path.strip_prefix("/v3beta/"));
        match of_gateway.unwrap_or(path) {
            "/write" | "kv/put" | "kv/deleterange" | "kv/txn" => Self::Write,
            "/etcdserverpb.KV/Put" | "/etcdserverpb.KV/DeleteRange" | "/etcdserverpb.KV/Txn" => Self::Write,
            _ => Self::Other,
        }
    }
}

/// A queue for each class.
pub(crate) struct ClassQueues {
    writes: FairQueue,
    others: FairQueue,
}

impl ClassQueues {
    pub(crate) fn new(capacity_of_writes: usize, capacity_of_others: usize, memory: &MemorySizes) -> Self {
        Self {
            writes: FairQueue::new(capacity_of_writes, memory.queued_count),
            others: FairQueue::new(capacity_of_others, memory.queued_count),
        }
    }

    pub(crate) fn of(&self, class: Class) -> &FairQueue {
        match class {
            Class::Write => &self.writes,
            Class::Other => &self.others,
        }
    }
}
