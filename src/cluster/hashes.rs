//! A member's part in a [comparison](super::comparison) of all members' keys. The member hashes chunks of its
//! keys, and stores the comparison's outcome. If that proves its own state wrong, it stops serving.

pub mod chunk;
pub mod differences;
pub(crate) mod proof;

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use aspen_model::status::Finding;
use aspen_model::{ClusterStatus, Member};
use aspen_raft::backend::ClusterController;
use aspen_service::members::RaftCluster;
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
    /// Set from the first sign of a difference until a comparison finds none.
    has_doubt: AtomicBool,
}

impl Hashes {
    /// Hashes a chunk of keys, or stores a comparison's outcome and logs any new differences. Returns a hash
    /// only if one was requested and computed in time.
    pub(crate) async fn serve(
        &self,
        reader: &StateReader,
        cluster: &RaftCluster,
        call: HashCall,
    ) -> Option<Hashed> {
        let status = cluster.status();
        match call {
            HashCall::Hash(chunk) => {
                let hashed = tokio::time::timeout(HASH_TIMEOUT, chunk.hash(reader)).await.ok()?;
                let hashed = hashed.inspect_err(|error| tracing::debug!("cannot hash keys: {error}")).ok()?;
                self.is_covered.fetch_or(chunk.caller < status.node_id, Ordering::Relaxed);
                self.has_doubt.fetch_or(hashed.digest.is_none(), Ordering::Relaxed);
                Some(hashed)
            }
            HashCall::Note(outcome) => {
                let before = self.findings(reader, &status);
                if !outcome.differing.is_empty() || outcome.compared.contains(&status.node_id) {
                    self.has_doubt.store(!outcome.differing.is_empty(), Ordering::Relaxed);
                }
                if outcome.outvoted.contains(&status.node_id) {
                    cluster.note_outvoted().await;
                }
                lock(&self.differences).note(outcome, &names(&status.members));
                for Finding { message, action, .. } in
                    self.findings(reader, &status).iter().filter(|it| !before.contains(it))
                {
                    tracing::error!("{message}; {action}");
                }
                None
            }
        }
    }

    /// Returns whether a member with a lower ID has asked this node for a hash since the last call, and
    /// clears that flag. If so, that member is running a comparison, which makes this node's own unnecessary.
    ///
    /// After a sign of a difference, this node relies on no other's comparison. That member may be the wrong
    /// one, and ask for revisions that only it has.
    pub(crate) fn take_is_covered(&self) -> bool {
        self.is_covered.swap(false, Ordering::Relaxed) && !self.has_doubt.load(Ordering::Relaxed)
    }

    /// Returns diagnostic findings about the members whose keys or values are known to differ.
    pub(crate) fn findings(&self, reader: &StateReader, status: &ClusterStatus) -> Vec<Finding> {
        let own = reader.is_outvoted().then_some(status.node_id);
        lock(&self.differences).findings(&names(&status.members), own)
    }
}

fn names(members: &[Member]) -> Names<'_> {
    members.iter().map(|member| (member.node_id, member.name.as_deref())).collect()
}
