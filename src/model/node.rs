//! The types that identify a node (ID, public key and addresses) and a cluster.

use std::fmt;
use std::net::SocketAddr;
use std::str::FromStr;

use data_encoding::HEXLOWER_PERMISSIVE;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

/// A node's ID within its cluster, 1 or more. An ID is permanently tied to one data directory, so a node that
/// has lost its disk rejoins with a new ID.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct NodeId(pub u64);

impl NodeId {
    /// Formats the ID for messages to people, followed by the member's name if it has one, as in
    /// `3 (berlin)`.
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

/// This conversion exists for openraft's test suite, which creates node IDs from numbers.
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

    /// Converts a bytes field of a request in the Raft log to a public key. Use it only for requests that the
    /// leader created, because only those are sure to hold a complete key.
    ///
    /// # Panics
    ///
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
    /// The relay server through which the node can be reached.
    pub relay_url: Option<String>,
    /// The address of the node's HTTP API, as a hint for clients.
    pub http_addr: Option<SocketAddr>,
}

/// A cluster's identity, generated at random when the cluster is bootstrapped.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct ClusterId(pub Uuid);

/// A mask for the middle bits of a cluster ID, which stay the same when `aspen-node recover` gives the
/// cluster a new ID. These bits are used to check that a backup belongs to the cluster, so the mask must stay
/// stable. Of the 64 bits, 58 are random. A recovery replaces the start and the end of the ID, because people
/// compare IDs by those parts.
const ANCESTRY_BITS: u128 = 0x0000_0000_ffff_ffff_ffff_ffff_0000_0000;

impl ClusterId {
    /// Generates a random ID.
    pub fn random() -> Self {
        Self(Uuid::new_v4())
    }

    /// Generates the new ID that this cluster gets from `aspen-node recover`. The middle bits are kept, and
    /// the others are chosen at random.
    #[must_use]
    pub fn successor(self) -> Self {
        let (kept, new) = (self.0.as_u128() & ANCESTRY_BITS, Uuid::new_v4().as_u128() & !ANCESTRY_BITS);
        Self(Uuid::from_u128(kept | new))
    }

    /// Whether the two IDs belong to the same cluster, ignoring recoveries. This is true if they are equal,
    /// or derive from a common ID through [`Self::successor`].
    pub fn is_related_to(self, other: Self) -> bool {
        self.0.as_u128() & ANCESTRY_BITS == other.0.as_u128() & ANCESTRY_BITS
    }

    /// Returns the low 64 bits of the ID, for etcd's messages, in which a cluster ID is a 64-bit number.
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
