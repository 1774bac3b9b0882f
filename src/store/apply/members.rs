//! Decides which nodes may join the cluster. It issues and redeems join tickets, records which data directory
//! each member uses, and ensures that all members support the cluster's version.
//!
//! # Invariants
//!
//! - Redeeming a ticket atomically consumes one of its uses and assigns one node ID. If the same node asks
//!   again with the same ticket, it gets the same answer and consumes no further use.
//! - A newly assigned ID has never been assigned before, and has never belonged to a member.
//! - The state keeps at most `JOIN_TICKETS_MAX_COUNT` tickets, `PEERS_MAX_COUNT` nodes, and the public keys
//!   of `FORMER_MEMBERS_MAX_COUNT` former members.
//! - A pending removal (`Departure`) is recorded only for members. A node's machine (`Machine`) is recorded
//!   only for members and former members.

use std::collections::{BTreeMap, BTreeSet};

use aspen_model::admission::Op;
use aspen_model::{
    Admission, AdmissionReply, Admitted, ClusterVersion, DepartureChange, JoinRefusal, KvError, MemberRecord,
    NodeId, PublicKey, SecretHash, TicketId, TicketIssue, TicketRedemption,
};
use serde::Serialize;

use super::{Applier, Failure};
use crate::metadata::PEERS_MAX_COUNT;
use crate::mvcc::admissions::{self, Departure, FormerMember, IssuedTicket};
use crate::mvcc::error::StateError;
use crate::mvcc::head;
use crate::mvcc::machine::Machine;
use crate::mvcc::table::Table;
use crate::types::StoredMembership;

/// The most join tickets that a cluster may have, including the expired ones that it still remembers. Each is
/// a row in the state of every member.
pub(super) const JOIN_TICKETS_MAX_COUNT: usize = 1_024;

/// How long the cluster remembers expired tickets, and nodes that redeemed a ticket but have not joined.
/// During this time, an expired ticket is refused as expired rather than as unknown, and such a node can
/// still join.
pub(super) const JOIN_REMEMBERED_MS: u64 = 24 * 60 * 60 * 1_000;

/// The most removed members whose public keys the cluster remembers and refuses. Beyond this number, the
/// member that was removed first is forgotten. A cluster that replaces a member every day reaches it after
/// three years.
pub const FORMER_MEMBERS_MAX_COUNT: usize = 1_024;

/// The members of the cluster as of the entry that is being applied.
pub(super) type Members = BTreeMap<NodeId, PublicKey>;

fn members_of(membership: &StoredMembership) -> Members {
    membership.nodes().map(|(node_id, info)| (*node_id, info.public_key)).collect()
}

impl Applier<'_> {
    /// Applies a logged operation on join tickets, on the records about members, or on the cluster version.
    /// `now_ms` is from the leader's clock.
    pub(crate) fn admit(&mut self, admission: &Admission, now_ms: u64) -> Result<AdmissionReply, Failure> {
        match admission.op.as_ref().expect("a leader says what is to be decided") {
            Op::IssueTicket(issue) => self.issue(issue, now_ms)?,
            Op::RedeemTicket(redemption) => {
                let NodeId(node_id) = self.redeem(redemption, None, now_ms)?;
                return Ok(AdmissionReply { node_id });
            }
            Op::RedeemListed(listed) => {
                let redemption = listed.redemption.as_ref().expect("a leader names the ticket");
                let NodeId(node_id) = self.redeem(redemption, Some(NodeId(listed.node_id)), now_ms)?;
                return Ok(AdmissionReply { node_id });
            }
            Op::RecordMachines(records) => {
                for (key, machine) in records.machines.iter().cloned().map(Machine::of) {
                    if self.members()?.get(&machine.node_id) == Some(&key) {
                        self.put_row(&admissions::machine_key(&key), &machine);
                    }
                }
            }
            Op::RevokeTicket(revocation) => self.revoke(TicketId::of_message(&revocation.id))?,
            Op::RecordMembers(record) => {
                record.members.iter().try_for_each(|member| self.record_member(member))?;
            }
            Op::RaiseVersion(raise) => self.raise_version(ClusterVersion(raise.version))?,
            Op::ChangeDeparture(change) => self.change_departure(*change)?,
        }
        Ok(AdmissionReply::default())
    }

    /// Applies a change of the Raft membership, and updates the record that the state keeps about each
    /// admitted node. A removed member's record is deleted, so that node can return only under a new ID. Its
    /// public key is kept, so that nodes which join later also know that it was removed.
    pub(crate) fn membership(&mut self, membership: &StoredMembership) -> Result<(), StateError> {
        let now = members_of(membership);
        for (node_id, admitted) in admissions::nodes(self.tables)? {
            let belongs = now.get(&node_id) == Some(&admitted.public_key);
            let votes = membership.voter_ids().any(|voter| voter == node_id);
            let wants_vote = admitted.wants_vote && !(belongs && votes);
            let next = Admitted { is_member: admitted.is_member || belongs, wants_vote, ..admitted };
            if admitted.is_member && !belongs {
                self.tables.remove(Table::Admissions, &admissions::node_key(node_id));
            } else if next != admitted {
                self.put_node(node_id, &next);
            }
        }
        for node_id in admissions::departures(self.tables)?.into_keys() {
            if !now.contains_key(&node_id) {
                self.tables.remove(Table::Admissions, &admissions::departure_key(node_id));
            }
        }
        self.note_former_members(&now, membership.log_id().map_or(0, |log_id| log_id.index))?;
        let highest = now.keys().next_back().copied().max(Some(self.highest_id()?));
        head::store_highest_id(self.tables, highest.unwrap_or_default());
        head::store_membership(self.tables, membership);
        self.members = Some(now);
        Ok(())
    }

    /// Updates the list of former members' public keys for the new membership `now`. Adds the members that
    /// were removed, and forgets the oldest entries beyond `FORMER_MEMBERS_MAX_COUNT`. A key is also taken
    /// off the list once its node is a member again. Redeeming a ticket is not enough for that, because the
    /// node may never join.
    fn note_former_members(&mut self, now: &Members, removed_at: u64) -> Result<(), StateError> {
        let before = self.members()?.clone();
        let keys: BTreeSet<&PublicKey> = now.values().collect();
        let gone: Vec<(NodeId, PublicKey)> =
            before.into_iter().filter(|(_, public_key)| !keys.contains(public_key)).collect();
        for (node_id, public_key) in &gone {
            let member = FormerMember { node_id: *node_id, removed_at };
            self.put_row(&admissions::former_key(public_key), &member);
        }
        let former = admissions::former_members(self.tables)?;
        let (back, out): (Vec<_>, Vec<_>) =
            former.iter().partition(|(public_key, _)| keys.contains(public_key));
        let excess = out.len().saturating_sub(FORMER_MEMBERS_MAX_COUNT);
        for (public_key, _) in back.into_iter().chain(out.into_iter().take(excess)) {
            self.tables.remove(Table::Admissions, &admissions::former_key(&public_key));
            if !keys.contains(&public_key) && admissions::machine(self.tables, &public_key)?.is_some() {
                self.tables.remove(Table::Admissions, &admissions::machine_key(&public_key));
            }
        }
        Ok(())
    }

    fn issue(&mut self, issue: &TicketIssue, now_ms: u64) -> Result<(), Failure> {
        let hash = SecretHash::of_message(&issue.secret_hash);
        self.forget_expired(now_ms)?;
        if admissions::ticket(self.tables, &hash)?.is_some() {
            return Ok(());
        }
        let max = JOIN_TICKETS_MAX_COUNT;
        if admissions::tickets(self.tables)?.len() >= max {
            return Err(refused(JoinRefusal::TooManyTickets { max }));
        }
        let ticket = IssuedTicket { expires_at_ms: issue.expires_at_ms, uses_left: issue.uses };
        self.put_row(&admissions::ticket_key(&hash), &ticket);
        Ok(())
    }

    /// Removes a ticket. An unknown ticket is no error.
    fn revoke(&mut self, id: TicketId) -> Result<(), StateError> {
        for (key, _) in admissions::tickets(self.tables)? {
            if admissions::ticket_id(&key)? == id {
                self.tables.remove(Table::Admissions, &key);
            }
        }
        Ok(())
    }

    fn redeem(
        &mut self,
        redemption: &TicketRedemption,
        listed: Option<NodeId>,
        now_ms: u64,
    ) -> Result<NodeId, Failure> {
        let hash = SecretHash::of_message(&redemption.secret_hash);
        let public_key = PublicKey::of_message(&redemption.public_key);
        let (incarnation, wants_vote) = (redemption.incarnation, redemption.wants_vote);
        let (version, supports) =
            (admissions::cluster_version(self.tables)?, ClusterVersion(redemption.supports));
        if supports < version {
            return Err(refused(JoinRefusal::TooOld { version, supports }));
        }
        let nodes = admissions::nodes(self.tables)?;
        let known = nodes.iter().find(|(_, admitted)| admitted.public_key == public_key);
        if let Some((node_id, admitted)) = known
            && (admitted.incarnation, admitted.ticket) == (incarnation, Some(hash))
        {
            return Ok(*node_id);
        }
        if let Some(node_id) = self.member_with(&public_key)? {
            return Err(refused(JoinRefusal::AlreadyMember { node_id }));
        }
        let ticket = match admissions::ticket(self.tables, &hash)? {
            None => return Err(refused(JoinRefusal::UnknownTicket)),
            Some(ticket) if now_ms >= ticket.expires_at_ms => {
                return Err(refused(JoinRefusal::Expired { ago_ms: now_ms - ticket.expires_at_ms }));
            }
            Some(ticket) => ticket,
        };
        let uses_left = ticket.uses_left.checked_sub(1).ok_or_else(|| refused(JoinRefusal::UsedUp))?;
        let max = PEERS_MAX_COUNT;
        if nodes.len() >= max {
            return Err(refused(JoinRefusal::TooManyNodes { max }));
        }
        let highest = self.highest_id()?;
        let members = self.members()?;
        let is_free = |id: &NodeId| {
            !members.contains_key(id)
                && nodes.iter().all(|(other, it)| other != id || it.public_key == public_key)
        };
        let node_id = listed.filter(is_free).or(highest.0.checked_add(1).map(NodeId));
        let node_id = node_id.ok_or_else(|| refused(JoinRefusal::NoIdLeft))?;
        if let Some((earlier, _)) = known {
            // A node with this public key was admitted before, with another data directory or ticket, but
            // never became a member. Remove that earlier record.
            self.tables.remove(Table::Admissions, &admissions::node_key(*earlier));
        }
        self.put_row(&admissions::ticket_key(&hash), &IssuedTicket { uses_left, ..ticket });
        head::store_highest_id(self.tables, node_id.max(highest));
        let ticket = Some(hash);
        let admitted = Admitted {
            public_key,
            incarnation,
            starts: 0,
            supports,
            wants_vote,
            is_member: false,
            ticket,
            since_ms: now_ms,
        };
        self.put_node(node_id, &admitted);
        Ok(node_id)
    }

    /// Records a member's report of how often it has started, and of the cluster version that its build
    /// supports.
    ///
    /// The report is ignored if its start count is not higher than the recorded one. It is also ignored if
    /// its `incarnation` (the data directory's random ID) differs from the recorded one, because the node has
    /// then lost its data directory.
    fn record_member(&mut self, member: &MemberRecord) -> Result<(), StateError> {
        let MemberRecord { incarnation, starts, .. } = *member;
        let (node_id, supports) = (NodeId(member.node_id), ClusterVersion(member.supports));
        let public_key = PublicKey::of_message(&member.public_key);
        let is_member = self.members()?.get(&node_id) == Some(&public_key);
        if !is_member {
            return Ok(());
        }
        let known = admissions::node(self.tables, node_id)?.filter(|known| known.public_key == public_key);
        let admitted = match known {
            Some(known) if known.incarnation == incarnation && known.starts < starts => {
                Admitted { starts, supports, ..known }
            }
            Some(_) => return Ok(()),
            None => Admitted {
                public_key,
                incarnation,
                starts,
                supports,
                wants_vote: self.take_pending(&public_key)?.is_some_and(|pending| pending.wants_vote),
                is_member,
                ticket: None,
                since_ms: 0,
            },
        };
        self.put_node(node_id, &admitted);
        Ok(())
    }

    /// Removes and returns a leftover record that admitted the member with public key `key` under a different
    /// node ID, if there is one. Does nothing below cluster version 4.
    ///
    /// A delayed join request from an earlier process on the member's machine can leave such a record. That
    /// request replaces the node's original record just before the node becomes a member.
    fn take_pending(&mut self, key: &PublicKey) -> Result<Option<Admitted>, StateError> {
        if admissions::cluster_version(self.tables)? < ClusterVersion::FOURTH {
            return Ok(None);
        }
        let mut nodes = admissions::nodes(self.tables)?.into_iter();
        Ok(nodes.find(|(_, it)| it.public_key == *key && !it.is_member).map(|(node_id, pending)| {
            self.tables.remove(Table::Admissions, &admissions::node_key(node_id));
            pending
        }))
    }

    /// Raises the cluster's version if all members support the new one. The leader has checked that already,
    /// but a member with an older build may have joined since.
    fn raise_version(&mut self, version: ClusterVersion) -> Result<(), StateError> {
        let nodes = admissions::nodes(self.tables)?;
        let supports = |(node_id, public_key): (&NodeId, &PublicKey)| {
            let is_it = |(id, known): &(NodeId, Admitted)| (id, &known.public_key) == (node_id, public_key);
            nodes.iter().find(|node| is_it(node)).is_some_and(|(_, known)| known.supports >= version)
        };
        if version > admissions::cluster_version(self.tables)? && self.members()?.iter().all(supports) {
            self.put_row(admissions::VERSION_KEY, &version);
        }
        Ok(())
    }

    fn change_departure(&mut self, change: DepartureChange) -> Result<(), StateError> {
        let node_id = NodeId(change.node_id);
        let key = admissions::departure_key(node_id);
        if change.stays {
            self.tables.remove(Table::Admissions, &key);
        } else if self.members()?.contains_key(&node_id) {
            self.put_row(&key, &Departure { successor: change.successor.map(NodeId) });
        }
        Ok(())
    }

    /// Removes tickets that expired more than `JOIN_REMEMBERED_MS` ago. Also removes the admissions of nodes
    /// that redeemed a ticket more than that long ago and never joined.
    fn forget_expired(&mut self, now_ms: u64) -> Result<(), StateError> {
        let before_ms = now_ms.saturating_sub(JOIN_REMEMBERED_MS);
        for (key, ticket) in admissions::tickets(self.tables)? {
            if ticket.expires_at_ms < before_ms {
                self.tables.remove(Table::Admissions, &key);
            }
        }
        for (node_id, admitted) in admissions::nodes(self.tables)? {
            if !admitted.is_member && admitted.since_ms < before_ms {
                self.tables.remove(Table::Admissions, &admissions::node_key(node_id));
            }
        }
        Ok(())
    }

    fn members(&mut self) -> Result<&Members, StateError> {
        if self.members.is_none() {
            self.members = Some(members_of(&head::load_membership(self.tables)?));
        }
        Ok(self.members.as_ref().expect("they were just loaded"))
    }

    fn member_with(&mut self, key: &PublicKey) -> Result<Option<NodeId>, StateError> {
        Ok(self.members()?.iter().find(|(_, known)| *known == key).map(|(node_id, _)| *node_id))
    }

    /// The highest id that a node has or had.
    fn highest_id(&mut self) -> Result<NodeId, StateError> {
        let member = self.members()?.keys().next_back().copied().unwrap_or_default();
        Ok(member.max(head::load_highest_id(self.tables)?))
    }

    fn put_node(&mut self, node_id: NodeId, admitted: &Admitted) {
        self.put_row(&admissions::node_key(node_id), admitted);
    }

    fn put_row<H: Serialize>(&mut self, key: &[u8], row: &H) {
        self.tables.put_header(Table::Admissions, key, row);
    }
}

fn refused(refusal: JoinRefusal) -> Failure {
    KvError::JoinRefused(refusal).into()
}

#[cfg(test)]
mod tests;
