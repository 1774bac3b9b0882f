//! A member's part in a [comparison](super::comparison) of all members' keys. The member hashes chunks of its
//! keys, and stores the comparison's outcome.

pub mod chunk;
pub mod differences;

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use aspen_model::status::Finding;
use aspen_model::{ClusterStatus, Member};
use aspen_store::mutex::lock;
use aspen_store::state::StateReader;
use serde::{Deserialize, Serialize};

use self::chunk::{Chunk, Hashed};
use self::differences::{Differences, Names, Outcome};

/// Timeout for a member to apply the log up to the requested index and then hash a chunk of keys. A healthy
/// member lags by at most half of this time.
pub(crate) const HASH_TIMEOUT: Duration = Duration::from_secs(10);

/// A request in the consistency check that compares the members' keys, sent by the member that runs the
/// check. Its JSON must stay stable.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum HashCall {
    /// Hash a chunk.
    Hash(Chunk),
    /// Store the outcome of the comparison.
    Note(Outcome),
}

/// This node's state for the consistency checks that compare hashes of the members' keys. Remembers the
/// differences found since the process started.
#[derive(Default)]
pub struct Hashes {
    differences: Mutex<Differences>,
    is_covered: AtomicBool,
}

impl Hashes {
    /// Hashes a chunk of keys, or stores a comparison's outcome and logs any new differences. Returns a hash
    /// only if one was requested and computed in time.
    pub(crate) async fn serve(
        &self,
        reader: &StateReader,
        status: ClusterStatus,
        call: HashCall,
    ) -> Option<Hashed> {
        match call {
            HashCall::Hash(chunk) => {
                let hashed = tokio::time::timeout(HASH_TIMEOUT, chunk.hash(reader)).await.ok()?;
                let hashed = hashed.inspect_err(|error| tracing::debug!("cannot hash keys: {error}")).ok()?;
                self.is_covered.fetch_or(chunk.caller < status.node_id, Ordering::Relaxed);
                Some(hashed)
            }
            HashCall::Note(outcome) => {
                let before = self.findings(&status.members);
                lock(&self.differences).note(outcome, &names(&status.members));
                for Finding { message, action, .. } in
                    self.findings(&status.members).iter().filter(|it| !before.contains(it))
                {
                    tracing::error!("{message}; {action}");
                }
                None
            }
        }
    }

    /// Returns whether a member with a lower ID has asked this node for a hash since the last call, and
    /// clears that flag. If so, that member is running a comparison, which makes this node's own unnecessary.
    pub(crate) fn take_is_covered(&self) -> bool {
        self.is_covered.swap(false, Ordering::Relaxed)
    }

    /// Returns diagnostic findings about those of `members` whose keys or values are known to differ.
    pub(crate) fn findings(&self, members: &[Member]) -> Vec<Finding> {
        lock(&self.differences).findings(&names(members))
    }
}

fn names(members: &[Member]) -> Names<'_> {
    members.iter().map(|member| (member.node_id, member.name.as_deref())).collect()
}
