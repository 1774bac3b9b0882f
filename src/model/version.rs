//! The cluster version, which determines which requests may be in the log.
//!
//! A member must never get a logged request that its build does not fully understand. If it skipped an
//! unknown field, it would apply the request differently from the other members. If it refused the request,
//! it would have to stop. So a request is logged only once every member's build supports it. The cluster
//! version is part of the replicated state. The leader raises it when all members support the next version,
//! and it is never lowered.
//!
//! [`Request::needs`] returns the minimum cluster version for the request types that have been released. Do
//! not add fields to those types. Put a new kind of request, or a new field, into the log entry's trailer:
//! the extra fields that follow the request. Then declare the cluster version that it needs in
//! `LoggedRequest::needs` (`store/mvcc/logged.rs`).

use std::fmt;

use serde::{Deserialize, Serialize};

use super::admission::Op as AdmissionOp;
use super::auth_change::Change;
use super::messages::authpb::{Permission, UserAddOptions};
use super::messages::etcdserverpb::{
    AuthDisableRequest, AuthRoleAddRequest, AuthRoleDeleteRequest, AuthRoleGrantPermissionRequest,
    AuthRoleRevokePermissionRequest, AuthUserAddRequest, AuthUserChangePasswordRequest,
    AuthUserDeleteRequest, AuthUserGrantRoleRequest, AuthUserRevokeRoleRequest,
};
use super::request::Op;
use super::request_op::Request as OneOf;
use super::restore_step::Step;
use super::{
    Admission, AuditRecord, AuthChange, AuthEnabling, BackupTotals, Client, ClientRedemption,
    ClientRevocation, CompactionRequest, Compare, DeleteRangeRequest, DepartureChange, HistoryPurge,
    LeaseGrantRequest, LeaseRevokeRequest, ListedRedemption, MachineRecord, MachineRecords, MemberRecord,
    MemberRecords, Noop, PutRequest, RangeRequest, Request, RequestOp, RestoreAbort, RestoreBegin,
    RestoreCatalog, RestoreChunk, RestoreMirror, RestoreStep, RevisionRaise, Session, TicketIssue,
    TicketRedemption, TicketRevocation, TxnRequest, VersionRaise,
};

/// A cluster version, which determines the requests and features that a cluster may use. It is independent of
/// on-disk formats. It is not a release number either: many builds support the same cluster versions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct ClusterVersion(pub u32);

impl ClusterVersion {
    /// The version of a new cluster, which every build supports.
    pub const FIRST: Self = Self(1);

    /// From this version on, the cluster accepts every request that etcd accepts, including long keys, large
    /// deletes, and writes with large replies. Aspen's own API also changes in two ways. A transaction may
    /// write a key twice, and a range read that exceeds the reply's size limit is truncated instead of
    /// refused.
    pub const SECOND: Self = Self(2);

    /// From this version on, a restore also restores users, roles, clients, and leases that have no keys. It
    /// can also keep the revision numbers of the store that the data came from.
    pub const THIRD: Self = Self(3);

    /// From this version on, the replicated state records which members are about to leave, and which machine
    /// each member runs on. A new leader can therefore finish a removal or replacement that its predecessor
    /// began. Revisions also have timestamps, and values may be compressed.
    pub const FOURTH: Self = Self(4);

    /// From this version on, the state holds a hash of its history. Members can then detect that their
    /// histories have diverged, even if their entries have the same log IDs.
    pub const FIFTH: Self = Self(5);

    /// From this version on, each revision records its author, and a client's token can be replaced.
    pub const SIXTH: Self = Self(6);

    /// From this version on, the state records which users and roles the settings have declared, so that what
    /// leaves the settings is revoked. Parallel changes of users and roles do not refuse each other, and
    /// their numbers have limits. A restore or a recovery raises the revision at least to a floor that
    /// follows from the time. A client's permissions can be changed.
    pub const SEVENTH: Self = Self(7);

    /// The version that the build of every peer must support, whatever version the cluster has.
    pub const REQUIRED_OF_PEERS: Self = Self::SEVENTH;

    /// The newest version that this build supports. It also supports all earlier ones.
    pub const NEWEST: Self = if cfg!(feature = "next-version") { NEXT } else { Self::SEVENTH };
}

/// A cluster version for tests only. A build supports it if the feature `next-version` is on. The upgrade
/// tests use such a build in place of a future release.
const NEXT: ClusterVersion = ClusterVersion(8);

impl Default for ClusterVersion {
    fn default() -> Self {
        Self::FIRST
    }
}

impl fmt::Display for ClusterVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

const V1: ClusterVersion = ClusterVersion(1);

impl Request {
    /// The version that the cluster must have before this request may be in its log.
    pub fn needs(&self) -> ClusterVersion {
        let Self {
            session: None | Some(Session { id: _, sequence: _, since: _ }),
            accepted_at_ms: _,
            op,
            auth_revision: _,
            is_of_client: _,
            audit,
            follows_version_2,
            may_defer_keys,
            cuts_ranges,
            renewed_leases,
            nonce,
            #[cfg(feature = "next-version")]
            runs_twice,
        } = self;
        let (None
        | Some(AuditRecord { at_ms: _, id: _, node_id: _, user: _, action: _, detail: _, outcome: _ })) =
            audit.as_deref();
        #[cfg(feature = "next-version")]
        if *runs_twice {
            return NEXT;
        }
        let of_op = of_op(op.as_ref());
        if *nonce != 0 || !renewed_leases.is_empty() {
            return of_op.max(ClusterVersion::THIRD);
        }
        if *follows_version_2
            || *may_defer_keys
            || *cuts_ranges
            || self.ensure_within_first_version().is_err()
            || self.ensure_distinct_keys().is_err()
        {
            return of_op.max(ClusterVersion::SECOND);
        }
        of_op
    }
}

fn of_op(op: Option<&Op>) -> ClusterVersion {
    match op {
        None => V1,
        Some(Op::Put(put)) => of_put(put),
        Some(Op::DeleteRange(delete)) => of_delete(delete),
        Some(Op::Txn(txn)) => of_txn(txn),
        Some(
            Op::Compaction(CompactionRequest { revision: _, physical: _ })
            | Op::HistoryPurge(HistoryPurge {})
            | Op::Noop(Noop {}),
        ) => V1,
        Some(Op::Restore(RestoreStep { id: _, step })) => match step {
            None
            | Some(
                Step::Begin(RestoreBegin { revision: _, replace: _ })
                | Step::Chunk(RestoreChunk { number: _, checksum: _, rows: _ })
                | Step::Commit(BackupTotals { keys: _, chunks: _, checksum: _ })
                | Step::Abort(RestoreAbort {})
                | Step::RaiseRevision(RevisionRaise {}),
            ) => V1,
            Some(
                Step::Catalog(RestoreCatalog { part: _, token_key: _ })
                | Step::Mirror(RestoreMirror { number: _, events: _ }),
            ) => ClusterVersion::THIRD,
        },
        Some(
            Op::LeaseGrant(LeaseGrantRequest { ttl: _, id: _ })
            | Op::LeaseRevoke(LeaseRevokeRequest { id: _ }),
        ) => V1,
        Some(Op::Auth(AuthChange { change })) => change.as_ref().map_or(V1, of_auth),
        Some(Op::Admission(Admission { op })) => op.as_ref().map_or(V1, of_admission),
    }
}

fn of_put(put: &PutRequest) -> ClusterVersion {
    let PutRequest { key: _, value: _, lease: _, prev_kv: _, ignore_value: _, ignore_lease: _ } = put;
    V1
}

fn of_delete(delete: &DeleteRangeRequest) -> ClusterVersion {
    let DeleteRangeRequest { key: _, range_end: _, prev_kv: _ } = delete;
    V1
}

fn of_range(range: &RangeRequest) -> ClusterVersion {
    let RangeRequest {
        key: _,
        range_end: _,
        limit: _,
        revision: _,
        sort_order: _,
        sort_target: _,
        serializable: _,
        keys_only: _,
        count_only: _,
        min_mod_revision: _,
        max_mod_revision: _,
        min_create_revision: _,
        max_create_revision: _,
    } = range;
    V1
}

fn of_txn(TxnRequest { compare, success, failure }: &TxnRequest) -> ClusterVersion {
    let of_compare = |compare: &Compare| {
        let Compare { result: _, target: _, key: _, target_union: _, range_end: _ } = compare;
        V1
    };
    let of_op = |RequestOp { request }: &RequestOp| match request {
        None => V1,
        Some(OneOf::RequestRange(range)) => of_range(range),
        Some(OneOf::RequestPut(put)) => of_put(put),
        Some(OneOf::RequestDeleteRange(delete)) => of_delete(delete),
        Some(OneOf::RequestTxn(txn)) => of_txn(txn),
    };
    let compare = compare.iter().map(of_compare);
    compare.chain(success.iter().chain(failure).map(of_op)).max().unwrap_or(V1)
}

fn of_auth(change: &Change) -> ClusterVersion {
    match change {
        Change::Enable(AuthEnabling { token_key: _ })
        | Change::AddClient(Client {
            name: _,
            public_key: _,
            token_hash: _,
            ticket_hash: _,
            ticket_expires_at_ms: _,
            roles: _,
            permissions: _,
            read_only: _,
        })
        | Change::RevokeClient(ClientRevocation { name: _ })
        | Change::RedeemClientTicket(ClientRedemption { ticket_hash: _, public_key: _ })
        | Change::Disable(AuthDisableRequest {})
        | Change::AddUser(AuthUserAddRequest {
            name: _,
            password: _,
            options: None | Some(UserAddOptions { no_password: _ }),
            hashed_password: _,
        })
        | Change::DeleteUser(AuthUserDeleteRequest { name: _ })
        | Change::ChangePassword(AuthUserChangePasswordRequest {
            name: _,
            password: _,
            hashed_password: _,
        })
        | Change::GrantRole(AuthUserGrantRoleRequest { user: _, role: _ })
        | Change::RevokeRole(AuthUserRevokeRoleRequest { name: _, role: _ })
        | Change::AddRole(AuthRoleAddRequest { name: _ })
        | Change::DeleteRole(AuthRoleDeleteRequest { role: _ })
        | Change::GrantPermission(AuthRoleGrantPermissionRequest {
            name: _,
            perm: None | Some(Permission { perm_type: _, key: _, range_end: _ }),
        })
        | Change::RevokePermission(AuthRoleRevokePermissionRequest { role: _, key: _, range_end: _ }) => V1,
    }
}

fn of_admission(op: &AdmissionOp) -> ClusterVersion {
    match op {
        AdmissionOp::IssueTicket(TicketIssue { secret_hash: _, expires_at_ms: _, uses: _ })
        | AdmissionOp::RedeemTicket(TicketRedemption {
            secret_hash: _,
            public_key: _,
            incarnation: _,
            wants_vote: _,
            supports: _,
        })
        | AdmissionOp::RevokeTicket(TicketRevocation { id: _ })
        | AdmissionOp::RaiseVersion(VersionRaise { version: _ }) => V1,
        AdmissionOp::ChangeDeparture(DepartureChange { node_id: _, successor: _, stays: _ })
        | AdmissionOp::RedeemListed(ListedRedemption { redemption: _, node_id: _ }) => ClusterVersion::FOURTH,
        AdmissionOp::RecordMachines(MachineRecords { machines }) => {
            let (None
            | Some(MachineRecord {
                public_key: _,
                node_id: _,
                name: _,
                entry: _,
                is_released: _,
                returns_to_vote: _,
                healed_at_ms: _,
            })) = machines.first();
            ClusterVersion::FOURTH
        }
        AdmissionOp::RecordMembers(MemberRecords { members }) => {
            let of_member = |member: &MemberRecord| {
                let MemberRecord { node_id: _, public_key: _, incarnation: _, starts: _, supports: _ } =
                    member;
                V1
            };
            members.iter().map(of_member).max().unwrap_or(V1)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::NodeId;

    #[test]
    fn departures_need_version_4_even_with_fields_of_earlier_versions() {
        for admission in [Admission::depart(NodeId(1), None), Admission::stay(NodeId(1))] {
            for (nonce, follows_version_2) in [(0, false), (0, true), (7, false)] {
                let request = Request { nonce, follows_version_2, ..Request::new(admission.clone()) };
                assert_eq!(request.needs(), ClusterVersion::FOURTH);
            }
        }
    }
}
