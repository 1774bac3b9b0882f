//! `Revision`, the cluster-wide counter of writes.

use std::fmt;

use serde::{Deserialize, Serialize};

/// The cluster-wide counter of writes. An empty store is at revision 1, and each request that changes any
/// keys adds one. 0 means no revision. Protobuf messages carry it as a signed number, as etcd's do.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Revision(pub u64);

impl Revision {
    /// The revision after this one.
    pub fn next(self) -> Self {
        Self(self.0.checked_add(1).expect("restores stay far below 2^64, and writes never come so far"))
    }
}

/// Converts a number, such as a revision, to the `i64` that protobuf messages use. Larger numbers are clamped
/// to `i64::MAX`, which is still beyond any value that a store reaches.
pub fn signed(number: u64) -> i64 {
    i64::try_from(number).unwrap_or(i64::MAX)
}

/// Converts a revision from a protobuf message. A negative number becomes 0 (no revision), as in etcd.
impl From<i64> for Revision {
    fn from(number: i64) -> Self {
        Self(u64::try_from(number).unwrap_or(0))
    }
}

impl From<Revision> for i64 {
    fn from(revision: Revision) -> Self {
        Self::try_from(revision.0).expect("restores stay below 2^62, and writes never come so far")
    }
}

impl fmt::Display for Revision {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}
