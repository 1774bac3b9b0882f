//! A member's part in a [comparison](super::comparison) of all members' keys. The member hashes chunks of its keys, and stores
//! the comparison's outcome.

pub mod chunk;
pub mod differences;

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use aspen_model::{ClusterStatus, Finding, Member};
use aspen_store::state::StateReader;
use serde::{Deserialize, Serialize};

use self::chunk::{Chunk, Hashed};
use self::differences::{Differences, Names, Outcome};

/// Time for a member to catch up with the caller and to hash a chunk. A healthy member lags by at most half
/// of this time.
pub(crate) const HASH_TIMEOUT: Duration = Duration::from_secs(10);

/// A request from the member that runs a comparison of keys to the other members. Its JSON must stay stable.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum HashCall {
    /// Hash a chunk.
    Hash(Chunk),
    /// Store the outcome of the comparison.
    Note(Outcome),
}

/// The results of the comparisons in which this process has taken part.
#[derive(Default)]
pub struct Hashes {
    differences: Mutex<Differences>,
    is_covered: AtomicBool,
}

impl Hashes {
    /// Serves a call. Returns a hash if the call asks for one and this node computes it in time.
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
                self.lock().note(outcome, &names(&status.members));
                for Finding { message, action, .. } in
                    self.findings(&status.members).iter().filter(|it| !before.contains(it))
                {
                    tracing::error!("{message}; {action}");
                }
                None
            }
        }
    }

    /// Whether a member with a lower ID is running a comparison, which makes this node's own unnecessary. Returns true if such a
    /// member has asked for a hash since the last call of this function.
    pub(crate) fn take_is_covered(&self) -> bool {
        self.is_covered.swap(false, Ordering::Relaxed)
    }

    /// The known differences between these members.
    pub(crate) fn findings(&self, members: &[Member]) -> Vec<Finding> {
        self.lock().findings(&names(members))
    }

    fn lock(&self) -> MutexGuard<'_, Differences> {
        self.differences.lock().expect("no code panics while it holds this lock")
    }
}

fn names(members: &[Member]) -> Names<'_> {
    members.iter().map(|member| (member.node_id, member.name.as_deref())).collect()
}
