//! Nodes as the cluster knows them: id, key, addresses.

use std::fmt;
use std::net::SocketAddr;
use std::str::FromStr;

use data_encoding::HEXLOWER_PERMISSIVE;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

/// A node's number in its cluster, 1 or more. It belongs to one data directory permanently: a node that has
/// lost its disk rejoins with another ID.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct NodeId(pub u64);

impl NodeId {
    /// Formats the ID for messages to people, followed by the member's name if it has one, as in `3 (berlin)`.
    pub fn named(self, name: Option<&str>) -> String {
        name.filter(|name| !name.is_empty())
            .map_or_else(|| self.to_string(), |name| format!("{self} ({name})"))
    }
}

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// openraft's test suite makes node ids from numbers.
impl From<u64> for NodeId {
    fn from(id: u64) -> Self {
        Self(id)
    }
}

/// The error for a string that is not a node ID.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("'{0}' is not a node ID: it must be an integer, 1 or greater")]
pub struct ParseNodeIdError(String);

impl FromStr for NodeId {
    type Err = ParseNodeIdError;

    fn from_str(s: &str) -> Result<Self, Self::Err> {
        match s.parse() {
            Ok(id) if id > 0 => Ok(Self(id)),
            _ => Err(ParseNodeIdError(s.to_owned())),
        }
    }
}

/// A node's ed25519 public key, which is its identity on the network. Printed as 64 hex digits.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PublicKey(pub [u8; 32]);

impl PublicKey {
    /// The first ten hex digits, for logs.
    pub fn short(&self) -> String {
        self.to_string()[..10].to_owned()
    }
}

impl PublicKey {
    /// Converts a bytes field of a logged request to a key. The request must be one that the leader created, because the leader
    /// always writes a complete key.
    ///
    /// # Panics
    /// If the field does not have 32 bytes.
    pub fn of_message(bytes: &[u8]) -> Self {
        Self(bytes.try_into().expect("a leader writes the whole key"))
    }
}

impl fmt::Display for PublicKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&HEXLOWER_PERMISSIVE.encode(&self.0))
    }
}

impl fmt::Debug for PublicKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.short())
    }
}

/// The error for a string that is not a public key.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("'{0}' is not a public key: it must be 64 hex digits")]
pub struct ParsePublicKeyError(String);

impl FromStr for PublicKey {
    type Err = ParsePublicKeyError;

    fn from_str(s: &str) -> Result<Self, Self::Err> {
        HEXLOWER_PERMISSIVE
            .decode(s.as_bytes())
            .ok()
            .and_then(|bytes| bytes.try_into().ok())
            .map(Self)
            .ok_or_else(|| ParsePublicKeyError(s.to_owned()))
    }
}

impl Serialize for PublicKey {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if serializer.is_human_readable() {
            serializer.collect_str(self)
        } else {
            self.0.serialize(serializer)
        }
    }
}

impl<'de> Deserialize<'de> for PublicKey {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        if deserializer.is_human_readable() {
            String::deserialize(deserializer)?.parse().map_err(serde::de::Error::custom)
        } else {
            <[u8; 32]>::deserialize(deserializer).map(Self)
        }
    }
}

/// A node's key and addresses. They are part of the membership, so they are stored in logs and snapshots.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeInfo {
    /// The key with which the node authenticates every connection.
    pub public_key: PublicKey,
    /// The last known addresses of the node's iroh endpoint. A running node may know newer ones.
    pub addresses: Vec<SocketAddr>,
    /// The relay that it can be reached through.
    pub relay_url: Option<String>,
    /// Where its HTTP API listens, as a hint for clients.
    pub http_addr: Option<SocketAddr>,
}

/// A cluster's identity, generated at random when the cluster is bootstrapped.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct ClusterId(pub Uuid);

/// The mask of the bits that a cluster ID keeps when `aspen-node recover` gives the cluster a new ID. Of these bits, 58 are
/// random. The start and the end of the ID change, because those are the parts that people compare. The kept bits are used to
/// check that a backup belongs to the cluster, so this mask must stay stable.
const ANCESTRY_BITS: u128 = 0x0000_0000_ffff_ffff_ffff_ffff_0000_0000;

impl ClusterId {
    /// Generates a random ID.
    pub fn random() -> Self {
        Self(Uuid::new_v4())
    }

    /// Generates the new ID that this cluster gets from `aspen-node recover`. The middle bits are kept, and the others are
    /// chosen at random.
    #[must_use]
    pub fn successor(self) -> Self {
        let (kept, new) = (self.0.as_u128() & ANCESTRY_BITS, Uuid::new_v4().as_u128() & !ANCESTRY_BITS);
        Self(Uuid::from_u128(kept | new))
    }

    /// Whether both IDs are the same, or descend from the same one by [`Self::successor`].
    pub fn is_related_to(self, other: Self) -> bool {
        self.0.as_u128() & ANCESTRY_BITS == other.0.as_u128() & ANCESTRY_BITS
    }

    /// The ID as the 64-bit number that etcd's messages carry.
    pub fn number(self) -> u64 {
        self.0.as_u64_pair().1
    }
}

impl fmt::Display for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// The error for a string that is not a cluster ID.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("'{0}' is not a cluster ID: it must be a UUID such as 7ab6271e-ca92-46c2-865a-39464a5ce2dd")]
pub struct ParseClusterIdError(String);

impl FromStr for ClusterId {
    type Err = ParseClusterIdError;

    fn from_str(s: &str) -> Result<Self, Self::Err> {
        s.parse().map(Self).map_err(|_| ParseClusterIdError(s.to_owned()))
    }
}
