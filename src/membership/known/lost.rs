//! Admits the nodes of a "lost" membership. That is a member list that this node once signed for a peer as
//! proof of membership, but that is missing from this node's log.
//!
//! There are two possible causes: this node's data directory was rolled back, or the membership's log entry
//! was never committed. Once the nodes are admitted, their hellos (the first messages on a connection) show
//! which cause applies.
//!
//! # Invariants
//!
//! - A removed member is never admitted here, whether or not its public key is still remembered.
//! - The admitted nodes are not stored, never become past members, and block no declaration of a peer. The
//!   next membership in the log ends their admission, until they present the signed member list (a voucher)
//!   again.

use aspen_model::{NodeId, NodeInfo, PublicKey};
use aspen_store::apply::FORMER_MEMBERS_MAX_COUNT;
use aspen_store::types::LogId;

use super::KnownNodes;
use crate::members::Members;

impl KnownNodes {
    /// Whether this node can be sure that `key` has never belonged to a member in its own history. Returns
    /// false if in doubt. `named_at` is the log ID of a membership that lists the key.
    pub(crate) fn never_had_as_member(&self, key: &PublicKey, named_at: Option<LogId>) -> bool {
        // The list of removed members may be incomplete until the state machine has applied the last
        // membership entry in the log.
        let Some(former) = self.former.as_ref().filter(|_| self.is_former_current) else { return false };
        // The replicated state remembers a limited number of removed keys. If removed and current members
        // together are below that limit, no key has been evicted yet.
        let remembers_all = former.len() + self.members.nodes.len() + 1 < FORMER_MEMBERS_MAX_COUNT;
        // If keys were evicted, they belong to members that were removed long ago. So `key` cannot be one of
        // them if a membership newer than this node's lists it.
        let cannot_be_forgotten = remembers_all || named_at > self.members.log_id;
        cannot_be_forgotten && !former.contains(key) && !self.members.has_key(key)
    }

    /// Admits the nodes of `members`, a membership that is missing from this node's log, for example after a
    /// rollback. Returns whether `members` was accepted. It is not accepted if an equally new or newer
    /// missing membership is already admitted, or if the list of removed members is not up to date.
    ///
    /// `members` is not compared with the membership in this node's own log, because a forked history may
    /// have a higher log ID.
    pub(crate) fn admit_lost(&mut self, mut members: Members) -> bool {
        if !self.is_former_current || members.log_id <= self.lost.log_id {
            return false;
        }
        let log_id = members.log_id;
        // Current members are kept in `members` too. The peer that presented this membership may present a
        // newer one next, and a current member may have signed that one.
        let is_current = |node_id: &NodeId, info: &NodeInfo| {
            self.members.nodes.get(node_id).is_some_and(|member| member.public_key == info.public_key)
        };
        members.nodes.retain(|node_id, info| {
            *node_id != self.own.0
                && info.public_key != self.own.1
                && (is_current(node_id, info) || self.never_had_as_member(&info.public_key, log_id))
        });
        let lapsed = self.replace_lost(members);
        self.lapsed.extend(lapsed);
        true
    }

    /// Sets `lost`, the membership whose nodes this node admits although its own history lacks that
    /// membership. Returns the keys that are no longer admitted as a result.
    pub(super) fn replace_lost(&mut self, members: Members) -> Vec<PublicKey> {
        let before = std::mem::replace(&mut self.lost, members);
        before.keys().filter(|key| self.admitted(key).is_none()).collect()
    }
}
