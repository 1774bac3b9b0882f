//! Lets a follower answer a forwarded write from its own state machine, without waiting for the leader's
//! reply.
//!
//! Every replica computes the same reply, so a follower that applies a write before the leader's reply
//! arrives can answer its client at once. It recognizes the write by the nonce in the request.

use std::collections::HashMap;
use std::sync::Mutex;

use aspen_model::Reply;
use openraft::storage::ApplyResponder;
use tokio::sync::oneshot;

use crate::mutex::lock;
use crate::types::{Applied, TypeConfig};

/// A write's log index and its reply.
type Written = (u64, Reply);

/// The forwarded writes whose callers wait for this node to apply them, keyed by nonce. Each belongs to a
/// client's request, so the limit on requests also bounds this map.
#[derive(Debug, Default)]
pub struct AwaitedWrites(Mutex<HashMap<u64, oneshot::Sender<Written>>>);

impl AwaitedWrites {
    /// Registers a write under a random nonce. Dropping the result unregisters it.
    pub fn register(&self) -> AwaitedWrite<'_> {
        let nonce = rand::random_range(1..=u64::MAX);
        let (sender, written) = oneshot::channel();
        lock(&self.0).insert(nonce, sender);
        AwaitedWrite { all: self, nonce, written }
    }

    /// Unregisters the write with this nonce, which is at log index `index`, and returns the responder that
    /// delivers its reply. Returns `None` if no task waits for that write.
    pub(crate) fn responder(&self, nonce: u64, index: u64) -> Option<Responder> {
        if nonce == 0 {
            return None;
        }
        lock(&self.0).remove(&nonce).map(|sender| Responder::Follower { index, sender })
    }
}

/// A forwarded write whose caller waits until this node has applied it.
#[derive(Debug)]
pub struct AwaitedWrite<'a> {
    all: &'a AwaitedWrites,
    nonce: u64,
    written: oneshot::Receiver<Written>,
}

impl AwaitedWrite<'_> {
    /// The random number that the caller must put in the request's `nonce`, so that this node recognizes the
    /// write when it applies it.
    pub fn nonce(&self) -> u64 {
        self.nonce
    }

    /// Waits until this node has applied the write, and returns its log index and reply. It never returns if
    /// the write reaches this node inside a snapshot.
    ///
    /// Returns `None` if the write was refused. The refusal is not passed on, because the right error for the
    /// client depends on earlier attempts, which only the caller knows.
    pub async fn applied(mut self) -> Option<Written> {
        (&mut self.written).await.ok()
    }
}

impl Drop for AwaitedWrite<'_> {
    fn drop(&mut self) {
        lock(&self.all.0).remove(&self.nonce);
    }
}

/// Delivers the result of an applied entry to the task that waits for it.
pub(crate) enum Responder {
    /// This node has proposed the entry as the leader.
    Raft(ApplyResponder<TypeConfig>),
    /// This node has forwarded the write to the leader.
    Follower { index: u64, sender: oneshot::Sender<Written> },
}

impl Responder {
    pub(crate) fn send(self, result: Applied) {
        match (self, result) {
            (Self::Raft(responder), result) => responder.send(result),
            // Ignore a send error, because the client may have disconnected.
            (Self::Follower { index, sender }, Applied::Request(Ok(reply))) => {
                sender.send((index, reply)).ok();
            }
            (Self::Follower { .. }, _) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use aspen_model::KvError;

    use super::*;

    #[tokio::test]
    async fn a_write_gets_its_own_reply_once_and_no_refusal() {
        let all = AwaitedWrites::default();
        let (written, refused, abandoned) = (all.register(), all.register(), all.register().nonce());
        let reply = Reply { revision: 7, ..Reply::default() };
        all.responder(refused.nonce(), 3).unwrap().send(Applied::Request(Err(KvError::LeaseNotFound)));
        all.responder(written.nonce(), 4).unwrap().send(Applied::Request(Ok(reply.clone())));
        assert!(all.responder(written.nonce(), 5).is_none(), "a retry has the same nonce");
        assert!(all.responder(abandoned, 6).is_none());
        assert_eq!(written.applied().await, Some((4, reply)));
        assert_eq!(refused.applied().await, None);
    }
}
