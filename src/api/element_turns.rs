//! Lets connections take turns at the memory for decoded list elements.
//!
//! That memory serves its waiters in order, and writes hold it while they wait for the write window. So only one request at a
//! time waits there, and the others wait here, where a backlog delays mostly its own connection.

use std::time::Duration;

use aspen_model::KvError;
use aspen_raft::service::reply_memory::{
    FEW_OPERATIONS_MAX_COUNT, ReplyMemory, Reserved, UNCOUNTED_OPERATIONS_MAX_COUNT,
};
use aspen_store::memory::MemorySizes;

use crate::Shared;
use crate::auth::authenticate::Credentials;
use crate::fair_queue::{FairQueue, Flow};

/// A queue before each pool, and the pool's size.
pub(crate) struct ElementTurns {
    few: (FairQueue, usize),
    many: (FairQueue, usize),
}

/// Reserves memory for the elements of a request, before they are decoded.
pub(crate) async fn reserve(
    shared: &Shared,
    sender: &Credentials,
    count: usize,
) -> Result<Option<Reserved>, KvError> {
    if count <= UNCOUNTED_OPERATIONS_MAX_COUNT {
        return Ok(None);
    }
    let reserving = shared.element_turns.reserve(&shared.replies, sender.flow(), count, shared.bounds.wait());
    sender.deadline().suspend_for(Box::pin(reserving)).await
}

impl ElementTurns {
    pub(crate) fn new(memory: &MemorySizes) -> Self {
        let queue = || FairQueue::new(1, memory.queued_count);
        Self { few: (queue(), memory.few_operations_bytes), many: (queue(), memory.many_operations_bytes) }
    }

    async fn reserve(
        &self,
        memory: &ReplyMemory,
        flow: Flow,
        count: usize,
        timeout: Duration,
    ) -> Result<Option<Reserved>, KvError> {
        let (queue, max_bytes) = if count <= FEW_OPERATIONS_MAX_COUNT { &self.few } else { &self.many };
        let _turn = queue
            .acquire(flow, count, timeout)
            .await
            .ok_or(KvError::RepliesFull { max_bytes: *max_bytes })?;
        memory.reserve_operations(count).await
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_transaction_overtakes_the_backlog_of_another_connection() {
        let (turns, memory) = (ElementTurns::new(&MemorySizes::LARGEST), ReplyMemory::default());
        let served = RefCell::new(Vec::new());
        let run = async |(flow, count)| {
            let _held = turns.reserve(&memory, Flow(flow), count, Duration::from_secs(28)).await.unwrap();
            served.borrow_mut().push(flow);
            tokio::time::sleep(Duration::from_secs(10)).await;
        };
        futures::future::join_all(std::iter::repeat_n((1, 128), 2_000).chain([(2, 9)]).map(run)).await;
        let place = served.borrow().iter().position(|flow| *flow == 2).unwrap();
        assert!(place < 300, "256 fill the pool, but {place} went first");
    }
}
