//! Implements etcd's API, version 3: as gRPC, and as JSON under `/v3/`.
//!
//! Each method has one handler function, which both [`grpc`] and [`gateway`] call. Method names, error codes
//! and error messages match etcd's, because clients rely on them. `docs/etcd.md` lists the differences.

mod accounts;
mod anonymous;
mod auth;
mod calls;
mod client_addr;
mod cluster;
mod election;
pub(crate) mod ended_login;
mod framing;
#[cfg(feature = "fuzzing")]
pub(crate) mod fuzz;
mod gateway;
mod grpc;
pub(crate) mod grpc_message;
mod guard;
mod health;
mod json;
mod kv;
pub(crate) mod lease;
mod lock;
mod login;
mod long_reply;
mod long_watch_response;
mod maintenance;
mod messages_in;
mod method;
mod needs;
mod outgoing;
mod routes;
mod snapshot;
mod status;
mod streams;
mod waiters;
mod watch;

use aspen_model::messages::etcdserverpb::{
    LeaseTimeToLiveResponse, RangeStreamResponse, ResponseHeader, WatchResponse,
};
use aspen_model::{
    DeleteRangeRequest, DeleteRangeResponse, KvError, PutRequest, PutResponse, RangeResponse, Revision,
    TxnResponse,
};
use aspen_service::Services;
use aspen_store::mvcc::auth::Access;
use futures::TryFutureExt;

pub(crate) use self::method::run;
pub(crate) use self::routes::Methods;
use super::{Node, Shared};
use crate::auth::authenticate::{Caller, Credentials};
use crate::call_kind::Need;
use crate::error::ApiError;
use crate::gate::{LEADER_WAIT, LEADER_WAIT_MS};
use crate::policy::Audience::{Accounts, Administrators, Admitted, AllKeys, Keys, Login, Root, Users};
use crate::policy::Class::{Change, Diagnosis, Read, Repair};
use crate::row::{Effect, Row};

/// The etcd version that the node reports. Clients choose features by it: kubeadm refuses versions below
/// 3.5.24, and a Kubernetes API server requests watch progress from 3.5.13 on. Reporting 3.6 would make
/// clients expect downgrades.
pub const ETCD_VERSION: &str = "3.5.24";

impl Shared {
    /// Returns the services for keys, leases and users. Fails with the hiqlite backend, which has no such
    /// services and so does not serve etcd's API.
    pub(crate) fn service(&self) -> Result<&Services, ApiError> {
        self.service_for("the etcd API")
    }

    /// Returns the services for keys, leases and users. The hiqlite backend has none, and then the error
    /// names `operation` as unsupported.
    pub(crate) fn service_for(&self, operation: &str) -> Result<&Services, ApiError> {
        self.api.service.as_ref().ok_or_else(|| {
            let backend = "hiqlite".to_owned();
            KvError::UnsupportedByBackend { backend, operation: operation.to_owned() }.into()
        })
    }
}

impl Node {
    /// Returns `caller` with its current permissions. If the client requires a leader (`hasleader`), first
    /// waits up to `LEADER_WAIT_MS` for one, and fails with `NoQuorum` if there is still none. Waiting helps
    /// because a newly started node finds its leader in a moment, and some clients do not retry.
    async fn caller_with_leader(&self, caller: &Caller) -> Result<Caller, ApiError> {
        if caller.needs_leader && !Box::pin(self.service()?.replica.finds_leader_within(LEADER_WAIT)).await {
            let reason = "this node has no contact with a leader".to_owned();
            return Err(KvError::NoQuorum { waited_ms: LEADER_WAIT_MS, reason }.into());
        }
        self.reidentify(caller)
    }

    /// Fetches the current users and roles from the leader, so that this node sees changes to them that it
    /// has not applied yet.
    async fn refresh_auth(&self) -> Result<(), ApiError> {
        Ok(self.service()?.leader_reads.refresh().await.map(drop)?)
    }

    /// Builds an etcd response header with `revision`, and this node's cluster ID, member ID and Raft term.
    fn header(&self, revision: impl Into<i64>) -> Result<Option<ResponseHeader>, ApiError> {
        let (member_id, raft_term) = self.service()?.replica.member_and_term();
        let cluster_id = self.own_cluster.number(&*self.api.cluster);
        Ok(Some(ResponseHeader { cluster_id, member_id, revision: revision.into(), raft_term }))
    }

    /// Builds a response header with this node's newest applied revision. If this node has already passed a
    /// newer revision from the leader on to a client, the header has that newer revision instead.
    fn header_now(&self) -> Result<Option<ResponseHeader>, ApiError> {
        self.service()?
            .leader_reads
            .returned_but_unapplied()
            .map_or_else(|| self.header_applied(), |shown| self.header(shown))
    }

    /// Builds a response header with this node's newest applied revision. Used for responses that describe
    /// this node's own state.
    fn header_applied(&self) -> Result<Option<ResponseHeader>, ApiError> {
        let revision: Revision = self.service()?.replica.reader().revision();
        self.header(revision)
    }
}

const RANGE: Row = Row::keys(Effect::ReadsKeys).needs_only(Need::State, needs::range);
const WRITE: Row = Row::keys(Effect::WritesKeys);
const TXN: Row = WRITE.needs_only(Need::State, needs::txn);
/// The handler checks a watch's permissions, because etcd's clients expect a refusal as a message.
const WATCH: Row = Row { is_etcd_watch: true, ..Row::reads(Keys, Diagnosis).stream(Need::Watch) };
const CHANGE: Row = Row::keys(Effect::Changes);
const REVOKE: Row = Row::changes(Users, Change);
const KEEP_ALIVE: Row =
    Row { effect: Effect::Renews, ..Row::reads(Users, Change).stream(Need::LeaderStream) };
const READ: Row = Row::reads(Users, Read);
const MEMBERS: Row = Row::reads(Users, Diagnosis).needs_only(Need::Members, needs::member_list);
const STATUS: Row = Row::reads(Users, Diagnosis).needs(Need::Nothing);
const ALARM: Row = Row::changes(Users, Diagnosis).needs(Need::Nothing);
const HASH: Row = Row::reads(AllKeys(Access::Read), Diagnosis).needs(Need::Nothing);
const DEFRAGMENT: Row = Row::changes(AllKeys(Access::Write), Repair).needs(Need::Nothing).waits();
const SNAPSHOT: Row =
    Row { is_download: true, need: Need::LeaderStream, ..Row::reads(Administrators, Read).of_operators() };
const LOGIN: Row =
    Row { may_refuse_reply: false, ..Row::reads(Login, Diagnosis).needs_only(Need::Nothing, needs::login) };
const ADMIN: Row = Row::changes(Administrators, Change);
/// No member serves such a call.
const UNSERVED: Row = ADMIN.needs(Need::Nothing);

/// Builds the table of all etcd methods that this node serves.
pub(crate) fn methods() -> Methods {
    Methods::default()
        .service("etcdserverpb.KV")
        .keys::<_, RangeResponse, _, _>("Range", &["kv/range"], RANGE, kv::range)
        // As in etcd, the JSON gateway does not serve this method.
        .keys::<_, RangeStreamResponse, _, _>("RangeStream", &[], RANGE, |node, caller, request| {
            kv::range_stream(node, caller, request)
                .map_ok(|answer| method::Answered::Chunked(Box::new(answer)))
        })
        .keys::<PutRequest, PutResponse, _, _>("Put", &["kv/put"], WRITE, kv::change)
        .keys::<DeleteRangeRequest, DeleteRangeResponse, _, _>(
            "DeleteRange",
            &["kv/deleterange"],
            WRITE,
            kv::change,
        )
        .keys::<_, TxnResponse, _, _>("Txn", &["kv/txn"], TXN, kv::txn)
        .unary("Compact", &["kv/compaction"], Row::keys(Effect::Compacts), kv::compact)
        .service("etcdserverpb.Watch")
        .encoded_stream::<_, WatchResponse, _>("Watch", &["watch"], WATCH, watch::watch)
        .service("etcdserverpb.Lease")
        .unary("LeaseGrant", &["lease/grant"], CHANGE, lease::grant)
        .unary("LeaseRevoke", &["lease/revoke", "kv/lease/revoke"], REVOKE, lease::revoke)
        .stream("LeaseKeepAlive", &["lease/keepalive"], KEEP_ALIVE, lease::keep_alive)
        .keys::<_, LeaseTimeToLiveResponse, _, _>(
            "LeaseTimeToLive",
            &["lease/timetolive", "kv/lease/timetolive"],
            READ,
            lease::time_to_live,
        )
        .unary("LeaseLeases", &["lease/leases", "kv/lease/leases"], READ, lease::leases)
        .service("v3lockpb.Lock")
        .unary("Lock", &["lock/lock"], CHANGE.waits(), lock::lock)
        .unary("Unlock", &["lock/unlock"], CHANGE, lock::unlock)
        .service("v3electionpb.Election")
        .unary("Campaign", &["election/campaign"], CHANGE.waits(), election::campaign)
        .unary("Proclaim", &["election/proclaim"], CHANGE, election::proclaim)
        .unary("Leader", &["election/leader"], Row::keys(Effect::Reads), election::leader)
        .stream("Observe", &["election/observe"], READ.stream(Need::LeaderStream), election::observe)
        .unary("Resign", &["election/resign"], CHANGE, election::resign)
        .service("etcdserverpb.Cluster")
        .unary("MemberAdd", &["cluster/member/add"], UNSERVED, cluster::add)
        .unary("MemberRemove", &["cluster/member/remove"], ADMIN, cluster::remove)
        .unary("MemberUpdate", &["cluster/member/update"], UNSERVED, cluster::update)
        .unary("MemberList", &["cluster/member/list"], MEMBERS, cluster::list)
        .unary("MemberPromote", &["cluster/member/promote"], ADMIN, cluster::promote)
        .service("etcdserverpb.Maintenance")
        .unary("Alarm", &["maintenance/alarm"], ALARM, maintenance::alarm)
        .unary("Status", &["maintenance/status"], STATUS, status::status)
        .unary("Defragment", &["maintenance/defragment"], DEFRAGMENT, maintenance::defragment)
        .unary("Hash", &["maintenance/hash"], HASH, maintenance::hash)
        .unary("HashKV", &["maintenance/hashkv"], HASH, maintenance::hash_kv)
        .stream("Snapshot", &["maintenance/snapshot"], SNAPSHOT, snapshot::snapshot)
        .unary("MoveLeader", &["maintenance/transfer-leadership"], ADMIN, maintenance::move_leader)
        .service("etcdserverpb.Auth")
        .unary("AuthEnable", &["auth/enable"], ADMIN, auth::enable)
        .unary("AuthDisable", &["auth/disable"], ADMIN, auth::disable)
        .unary("AuthStatus", &["auth/status"], Row::reads(Admitted, Read), auth::status)
        .unary("Authenticate", &["auth/authenticate"], LOGIN, login::authenticate)
        .unary("UserAdd", &["auth/user/add"], ADMIN, auth::add_user)
        .unary("UserGet", &["auth/user/get"], Row::reads(Accounts, Read), accounts::get_user)
        .unary("UserList", &["auth/user/list"], Row::reads(Root, Read), auth::list_users)
        .unary("UserDelete", &["auth/user/delete"], ADMIN, auth::delete_user)
        .unary("UserChangePassword", &["auth/user/changepw"], ADMIN, auth::change_password)
        .unary("UserGrantRole", &["auth/user/grant"], ADMIN, auth::grant_role)
        .unary("UserRevokeRole", &["auth/user/revoke"], ADMIN, auth::revoke_role)
        .unary("RoleAdd", &["auth/role/add"], ADMIN, auth::add_role)
        .unary("RoleGet", &["auth/role/get"], Row::reads(Accounts, Read), accounts::get_role)
        .unary("RoleList", &["auth/role/list"], Row::reads(Root, Read), auth::list_roles)
        .unary("RoleDelete", &["auth/role/delete"], ADMIN, auth::delete_role)
        .unary("RoleGrantPermission", &["auth/role/grant"], ADMIN, auth::grant_permission)
        .unary("RoleRevokePermission", &["auth/role/revoke"], ADMIN, auth::revoke_permission)
        .service("grpc.health.v1.Health")
        .unary("Check", &[], Row::OPEN, health::check)
        .unary("List", &[], Row::OPEN, health::list)
        .stream("Watch", &[], Row::OPEN, health::watch)
}
