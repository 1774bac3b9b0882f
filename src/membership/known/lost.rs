//! A membership that this node has signed, and that its history lacks.
//!
//! Either this node's data directory was rolled back, or the entry was never committed. Admitting the nodes lets their
//! hellos decide which it is.
//!
//! # Invariants
//! - A removed member is never admitted here, whether or not its key is still remembered.
//! - These nodes are not stored, never become past members, and stand in the way of no declaration. The next membership
//!   in the log ends their admission, until they show the voucher again.

use aspen_model::{NodeId, NodeInfo, PublicKey};
use aspen_store::apply::FORMER_MEMBERS_MAX_COUNT;
use aspen_store::types::LogId;

use super::KnownNodes;
use crate::members::Members;

impl KnownNodes {
    /// Whether `key` was certainly never a member's in this node's history. `named_at` is the log ID of a membership that lists the key.
    pub(crate) fn never_had_as_member(&self, key: &PublicKey, named_at: Option<LogId>) -> bool {
        // Until the state has applied the membership, it may lack a removal.
        let Some(former) = self.former.as_ref().filter(|_| self.is_former_current) else { return false };
        // The state keeps a limited number of removed keys. Below this total of removed and current members, it has evicted none.
        let remembers_all = former.len() + self.members.nodes.len() + 1 < FORMER_MEMBERS_MAX_COUNT;
        // An evicted key was removed long ago, so it cannot be in a membership that is newer than this node's.
        let cannot_be_forgotten = remembers_all || named_at > self.members.log_id;
        cannot_be_forgotten && !former.contains(key) && !self.members.has_key(key)
    }

    /// Admits the nodes of a lost membership, unless a newer one is known, and returns whether it did. The log ID of this
    /// node's own membership does not matter, because a fork may have a higher one.
    pub(crate) fn admit_lost(&mut self, mut members: Members) -> bool {
        if !self.is_former_current || members.log_id <= self.lost.log_id {
            return false;
        }
        let log_id = members.log_id;
        // The current members stay in it, because they may have signed the next voucher of a chain.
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

    /// Replaces the membership that this node admits although its history lacks it. Returns the keys that are no longer admitted.
    pub(super) fn replace_lost(&mut self, members: Members) -> Vec<PublicKey> {
        let before = std::mem::replace(&mut self.lost, members);
        before.keys().filter(|key| self.admitted(key).is_none()).collect()
    }
}
