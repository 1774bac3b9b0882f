//! The rows of [`Table::Admissions`], which decide who may join the cluster. The table has:
//!
//! - One row for each join ticket.
//! - One row for each admitted node.
//! - One row for each former member.
//! - One row for each member that is due to be removed.
//! - One row for each machine, which is identified by its public key and can outlast a node ID.
//! - One row for the cluster version.
//!
//! # Invariants
//!
//! These structures are stored, so they must never change. A new layout needs a new kind of row.

use std::collections::BTreeMap;
use std::ops::Bound;

use aspen_model::{Admitted, ClusterVersion, NodeId, OutstandingTicket, PublicKey, SecretHash, TicketId};
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::error::StateError;
use super::machine::Machine;
use super::table::Table;
use super::tables::{TableWriter, Tables};
use super::{encoding, read};

// The first byte of a row's key, which says what kind of row it is. These bytes must stay stable.
const TICKET: u8 = b't';
const NODE: u8 = b'n';
const FORMER: u8 = b'f';
const VERSION: u8 = b'v';
const DEPARTURE: u8 = b'd';
const MACHINE: u8 = b'm';

/// The row of a join ticket: its expiry and its remaining uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct IssuedTicket {
    pub(crate) expires_at_ms: u64,
    pub(crate) uses_left: u32,
}

impl IssuedTicket {
    fn is_open(&self, now_ms: u64) -> bool {
        self.uses_left > 0 && self.expires_at_ms > now_ms
    }
}

/// A member that was removed. The row's key holds its public key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FormerMember {
    /// The member's last node ID.
    pub(crate) node_id: NodeId,
    /// The index of the entry that removed it.
    pub(crate) removed_at: u64,
}

/// The row that marks a member as due to be removed. The row's key holds the member's node ID. Such rows
/// exist only from cluster version 4 on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Departure {
    /// The node that replaces the member.
    pub(crate) successor: Option<NodeId>,
}

/// Returns an in-memory copy of `Table::Admissions` and `Table::Auth`, which holds the users, roles and
/// clients. Both tables are small.
pub(crate) fn copy(tables: &Tables) -> Result<Tables, StateError> {
    let mut copy = TableWriter::default();
    for table in [Table::Admissions, Table::Auth] {
        for row in tables.all_rows(table)? {
            let (key, sealed) = row?;
            copy.put(table, &key, Bytes::copy_from_slice(&sealed));
        }
    }
    Ok(Tables::from(&copy))
}

/// The key of a ticket's row.
pub(crate) fn ticket_key(hash: &SecretHash) -> Vec<u8> {
    [&[TICKET][..], &hash.0].concat()
}

/// The key of a node's row.
pub(crate) fn node_key(node_id: NodeId) -> Vec<u8> {
    [&[NODE][..], &node_id.0.to_be_bytes()].concat()
}

/// The key of a former member's row.
pub(crate) fn former_key(public_key: &PublicKey) -> Vec<u8> {
    [&[FORMER][..], &public_key.0].concat()
}

/// The key of the row which says that a member is to be removed.
pub(crate) fn departure_key(node_id: NodeId) -> Vec<u8> {
    [&[DEPARTURE][..], &node_id.0.to_be_bytes()].concat()
}

/// The row key of the `Machine` record for the current or former member with this public key.
pub(crate) fn machine_key(public_key: &PublicKey) -> Vec<u8> {
    [&[MACHINE][..], &public_key.0].concat()
}

/// The record of the machine with this public key, if there is one.
pub(crate) fn machine(tables: &Tables, public_key: &PublicKey) -> Result<Option<Machine>, StateError> {
    read::header(tables, Table::Admissions, &machine_key(public_key))
}

/// The key of the row with the cluster's version.
pub(crate) const VERSION_KEY: &[u8] = &[VERSION];

/// Reads the cluster version. It is `ClusterVersion::FIRST` until the version is first raised, which creates
/// its row.
pub(crate) fn cluster_version(tables: &Tables) -> Result<ClusterVersion, StateError> {
    Ok(read::header(tables, Table::Admissions, VERSION_KEY)?.unwrap_or(ClusterVersion::FIRST))
}

/// Looks up a join ticket by the hash of its secret.
pub(crate) fn ticket(tables: &Tables, hash: &SecretHash) -> Result<Option<IssuedTicket>, StateError> {
    read::header(tables, Table::Admissions, &ticket_key(hash))
}

/// Returns all join tickets, each with its row key.
pub(crate) fn tickets(tables: &Tables) -> Result<Vec<(Vec<u8>, IssuedTicket)>, StateError> {
    let mut tickets = Vec::new();
    for row in tables.rows(Table::Admissions, (Bound::Included(&[TICKET]), Bound::Excluded(&[TICKET + 1])))? {
        let (key, sealed) = row?;
        tickets.push((key.to_vec(), encoding::verify_and_decode(Table::Admissions, &key, &sealed)?.0));
    }
    Ok(tickets)
}

/// The join tickets with which nodes can still join at `now_ms`, in milliseconds since the Unix epoch.
///
/// This includes a used-up or expired ticket if a node has redeemed it and is not a member yet. That node can
/// still complete its join, unless the ticket is revoked.
pub(crate) fn outstanding(tables: &Tables, now_ms: u64) -> Result<Vec<OutstandingTicket>, StateError> {
    let joining = nodes(tables)?.into_iter().filter(|(_, node)| !node.is_member);
    let redeemed: Vec<SecretHash> = joining.filter_map(|(_, node)| node.ticket).collect();
    let mut outstanding = Vec::new();
    for (key, ticket) in tickets(tables)? {
        let hash = ticket_hash(&key)?;
        if ticket.is_open(now_ms) || redeemed.contains(&hash) {
            let IssuedTicket { expires_at_ms, uses_left } = ticket;
            outstanding.push(OutstandingTicket { id: TicketId::of(&hash), expires_at_ms, uses_left });
        }
    }
    Ok(outstanding)
}

/// Returns the ID of the join ticket whose row has this `key`.
pub(crate) fn ticket_id(key: &[u8]) -> Result<TicketId, StateError> {
    ticket_hash(key).map(|hash| TicketId::of(&hash))
}

/// The hashes of the secrets of all join tickets that have uses left and have not expired.
pub(crate) fn open_secrets(tables: &Tables, now_ms: u64) -> Result<Vec<SecretHash>, StateError> {
    let open = tickets(tables)?.into_iter().filter(|(_, ticket)| ticket.is_open(now_ms));
    open.map(|(key, _)| ticket_hash(&key)).collect()
}

/// The record of a node's admission to the cluster, if there is one.
pub(crate) fn node(tables: &Tables, node_id: NodeId) -> Result<Option<Admitted>, StateError> {
    read::header(tables, Table::Admissions, &node_key(node_id))
}

/// All admitted nodes.
pub(crate) fn nodes(tables: &Tables) -> Result<Vec<(NodeId, Admitted)>, StateError> {
    let mut nodes = Vec::new();
    for row in tables.rows(Table::Admissions, (Bound::Included(&[NODE]), Bound::Excluded(&[NODE + 1])))? {
        let (key, sealed) = row?;
        let (admitted, _) = encoding::verify_and_decode(Table::Admissions, &key, &sealed)?;
        nodes.push((node_id(&key)?, admitted));
    }
    Ok(nodes)
}

/// The removed members with their public keys, in the order of their removal.
pub(crate) fn former_members(tables: &Tables) -> Result<Vec<(PublicKey, FormerMember)>, StateError> {
    let mut former = Vec::new();
    for row in tables.rows(Table::Admissions, (Bound::Included(&[FORMER]), Bound::Excluded(&[FORMER + 1])))? {
        let (key, sealed) = row?;
        let (member, _) = encoding::verify_and_decode::<FormerMember>(Table::Admissions, &key, &sealed)?;
        former.push((public_key(&key)?, member));
    }
    former.sort_by_key(|(public_key, member)| (member.removed_at, *public_key));
    Ok(former)
}

/// The members that are to be removed, each with its successor if it has one.
pub(crate) fn departures(tables: &Tables) -> Result<BTreeMap<NodeId, Option<NodeId>>, StateError> {
    let mut departures = BTreeMap::new();
    for row in
        tables.rows(Table::Admissions, (Bound::Included(&[DEPARTURE]), Bound::Excluded(&[DEPARTURE + 1])))?
    {
        let (key, sealed) = row?;
        let (Departure { successor }, _) = encoding::verify_and_decode(Table::Admissions, &key, &sealed)?;
        departures.insert(node_id(&key)?, successor);
    }
    Ok(departures)
}

fn public_key(key: &[u8]) -> Result<PublicKey, StateError> {
    let public_key = key.get(1..).and_then(|public_key| public_key.try_into().ok());
    public_key.map(PublicKey).ok_or_else(|| malformed(key, "the row key is not a valid public key"))
}

fn node_id(key: &[u8]) -> Result<NodeId, StateError> {
    let id = key.get(1..).and_then(|id| id.try_into().ok());
    id.map(|id| NodeId(u64::from_be_bytes(id)))
        .ok_or_else(|| malformed(key, "the row key is not a valid node ID"))
}

pub(super) fn ticket_hash(key: &[u8]) -> Result<SecretHash, StateError> {
    let hash = key.get(1..).and_then(|hash| hash.try_into().ok());
    hash.map(SecretHash).ok_or_else(|| malformed(key, "the row key is not a valid ticket hash"))
}

fn malformed(key: &[u8], reason: &str) -> StateError {
    StateError::malformed(Table::Admissions, key, reason)
}

/// Checks that a row decodes as the type that its key indicates.
pub(crate) fn check(key: &[u8], sealed: &[u8]) -> Result<(), StateError> {
    match key.first() {
        Some(&TICKET) if key.len() == 1 + size_of::<SecretHash>() => {
            encoding::verify_and_decode::<IssuedTicket>(Table::Admissions, key, sealed).map(drop)
        }
        Some(&NODE) => {
            node_id(key)?;
            encoding::verify_and_decode::<Admitted>(Table::Admissions, key, sealed).map(drop)
        }
        Some(&FORMER) => {
            public_key(key)?;
            encoding::verify_and_decode::<FormerMember>(Table::Admissions, key, sealed).map(drop)
        }
        Some(&DEPARTURE) => {
            node_id(key)?;
            encoding::verify_and_decode::<Departure>(Table::Admissions, key, sealed).map(drop)
        }
        Some(&MACHINE) => {
            public_key(key)?;
            encoding::verify_and_decode::<Machine>(Table::Admissions, key, sealed).map(drop)
        }
        Some(&VERSION) if key == VERSION_KEY => {
            encoding::verify_and_decode::<ClusterVersion>(Table::Admissions, key, sealed).map(drop)
        }
        _ => Err(malformed(key, "the row key identifies neither a ticket nor a node")),
    }
}
