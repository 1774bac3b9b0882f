//! The name by which other members find a node's control actor.
//!
//! ractor has one registry for a process, and a session announces the control actors of all nodes in it. So
//! the name must tell two nodes apart that have the same ID, but belong to different clusters. A node's
//! server states that name when a session opens. Releases before 0.1.8 do not read it, and call `control-ID`.
//!
//! # Invariants
//!
//! - At most one node of a process has the name `control-ID`. It keeps that name until its sessions have
//!   ended.
//! - A node with another name has no session with a release before 0.1.8, which would call the wrong actor.

use std::collections::BTreeSet;
use std::sync::Mutex;

use aspen_model::NodeId;
use aspen_store::mutex::lock_anyway;
use aspen_store::runtime::threads;

/// In the name of a node server, this stands before the name of the node's control actor. It must stay
/// stable.
const SEPARATOR: char = '/';

/// The IDs whose name `control-ID` a node of this process has. ractor's own check of names is no guard,
/// because a proxy of a remote actor unregisters the local actor of the same name when it stops.
static TAKEN: Mutex<BTreeSet<NodeId>> = Mutex::new(BTreeSet::new());

/// The name of one node's control actor.
#[derive(Clone, Debug, PartialEq, Eq, derive_more::Display)]
pub struct ActorName(String);

/// Frees the name `control-ID` when it is dropped.
struct Claim(NodeId);

impl Drop for Claim {
    fn drop(&mut self) {
        lock_anyway(&TAKEN).remove(&self.0);
    }
}

impl ActorName {
    /// The name `control-ID`, which all releases know. It must stay stable.
    pub fn released(node_id: NodeId) -> Self {
        Self(format!("control-{node_id}"))
    }

    /// A name that no other start of any node has. `boot` is the random number of this start.
    pub(crate) fn unique(node_id: NodeId, boot: u64) -> Self {
        Self(format!("control-{node_id}-{boot:016x}"))
    }

    /// Chooses the name for the calling thread's node: the released one, unless another node has it.
    pub(crate) fn claim(node_id: NodeId, boot: u64) -> Self {
        let is_free = lock_anyway(&TAKEN).insert(node_id);
        if !is_free {
            return Self::unique(node_id, boot);
        }
        threads::keep_until_ended(Claim(node_id));
        Self::released(node_id)
    }

    /// Whether `name` has the form of [`Self::released`] or of [`Self::unique`].
    pub(crate) fn is_of_a_node(name: &str) -> bool {
        let Some(rest) = name.strip_prefix("control-") else { return false };
        let is_boot = |boot: &str| boot.len() == 16 && u64::from_str_radix(boot, 16).is_ok();
        let id = rest.split_once('-').filter(|(_, boot)| is_boot(boot)).map_or(rest, |(id, _)| id);
        id.parse::<u64>().is_ok()
    }

    /// Appends this name to the name of a node server.
    pub(crate) fn state_in(&self, server_name: &str) -> String {
        format!("{server_name}{SEPARATOR}{self}")
    }

    /// Reads the name from that of a peer's node server, which has the form `NAME@HOST`. Returns `None` for a
    /// release before 0.1.8.
    pub(crate) fn stated_in(server_name: &str) -> Option<Self> {
        let (name, _host) = server_name.split_once('@')?;
        Some(Self(name.split_once(SEPARATOR)?.1.to_owned()))
    }
}
