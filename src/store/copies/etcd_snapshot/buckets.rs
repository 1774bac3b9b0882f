//! What etcd keeps in the buckets of its database. It is the same in etcd 3.4 to 3.7.
//!
//! | bucket | key | value |
//! |---|---|---|
//! | `key` | a [`ChangeKey`] | the key after that change, as a `KeyValue`; of a deletion, only its name |
//! | `meta` | the names below | the compacted revision, and the position in etcd's log |
//! | `lease` | the ID, big-endian | a [`Lease`] |
//! | `auth`, `authUsers`, `authRoles` | the names below, and those of users and roles | whether authentication is on, a `User`, a `Role` |
//! | `aspen` | the names below | what only Aspen reads. etcd carries this bucket along and never changes it |

use aspen_model::Revision;

pub(super) const KEY: &[u8] = b"key";
pub(super) const LEASE: &[u8] = b"lease";
pub(super) const USERS: &[u8] = b"authUsers";
pub(super) const ROLES: &[u8] = b"authRoles";

/// The buckets that etcd's tools expect, and for which Aspen has no rows.
pub(super) const EMPTY: [&[u8]; 4] = [b"alarm", b"cluster", b"members", b"members_removed"];

pub(super) const META: &[u8] = b"meta";
/// The key under which etcd stores its applied log index. Every etcd server writes it, and so does
/// `etcdutl snapshot restore`. Aspen never writes it.
pub(super) const CONSISTENT_INDEX: &[u8] = b"consistent_index";
pub(super) const FINISHED_COMPACTION: &[u8] = b"finishedCompactRev";
pub(super) const SCHEDULED_COMPACTION: &[u8] = b"scheduledCompactRev";

pub(super) const AUTH: &[u8] = b"auth";
/// One byte, which is 1 if authentication is on.
pub(super) const AUTH_ENABLED: &[u8] = b"authEnabled";
pub(super) const AUTH_REVISION: &[u8] = b"authRevision";

// The bucket for data that only Aspen reads. Users keep exported snapshots, so the names of this bucket and
// its two keys must stay stable.
pub(super) const ASPEN: &[u8] = b"aspen";
/// The key under which the `aspen` bucket stores a `BackupCatalog` with Aspen's clients, the user `root`, and
/// whether authentication was on. An export may write a different `root` user and authentication flag to
/// etcd's own buckets, so this row keeps the originals.
pub(super) const ASPEN_ACCESS: &[u8] = b"access";
/// The key of a postcard-encoded `BackupOrigin`, which says where and when the snapshot was exported.
pub(super) const ASPEN_ORIGIN: &[u8] = b"origin";

/// A lease as etcd stores it. etcd's third field, the remaining time at the last lease checkpoint, is left
/// out, because a restored lease gets its full time to live.
#[derive(Clone, Copy, PartialEq, prost::Message)]
pub(super) struct Lease {
    #[prost(int64, tag = "1")]
    pub(super) id: i64,
    #[prost(int64, tag = "2")]
    pub(super) ttl_s: i64,
}

/// The key of a row in etcd's `key` bucket, which has one row per change. It is encoded as the revision, `_`,
/// the change's number within that revision, and a final `t` if the change is a deletion. Both numbers are
/// big-endian u64.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ChangeKey {
    pub(super) revision: Revision,
    pub(super) sub: u64,
    pub(super) is_deletion: bool,
}

impl ChangeKey {
    pub(super) fn encode(self) -> Vec<u8> {
        let mark: &[u8] = if self.is_deletion { b"t" } else { b"" };
        [&self.revision.0.to_be_bytes()[..], b"_", &self.sub.to_be_bytes(), mark].concat()
    }

    pub(super) fn decode(key: &[u8]) -> Option<Self> {
        let (revision, rest) = key.split_first_chunk()?;
        let (sub, mark) = rest.strip_prefix(b"_")?.split_first_chunk()?;
        matches!(mark, b"" | b"t").then(|| Self {
            revision: Revision(u64::from_be_bytes(*revision)),
            sub: u64::from_be_bytes(*sub),
            is_deletion: !mark.is_empty(),
        })
    }
}
