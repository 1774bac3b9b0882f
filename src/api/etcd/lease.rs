//! etcd's Lease service, which grants, renews, revokes and lists leases.

use std::sync::Arc;

use aspen_model::messages::etcdserverpb::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse, LeaseLeasesRequest,
    LeaseLeasesResponse, LeaseRevokeRequest, LeaseRevokeResponse, LeaseStatus, LeaseTimeToLiveRequest,
    LeaseTimeToLiveResponse,
};
use aspen_model::reply::Outcome;
use aspen_model::{KvError, LeaseRevocation, Reply, ReplyShare, signed};
use aspen_store::mvcc::lease_keys::keys_in;
use futures::{StreamExt, TryStreamExt};
use tokio::sync::Semaphore;

use super::framing::{Framed, Messages};
use super::kv::outcome;
use super::method::Answered;
use super::{Caller, Node};
use crate::admission::open::Priority;
use crate::error::ApiError;

/// Highest lease ID that a node generates if the client names none. Programs that read JSON numbers as
/// doubles would round larger IDs.
const ID_MAX: i64 = (1 << 53) - 1;

/// Maximum number of lease renewals that one stream has in progress. Concurrent renewals share a round trip
/// to the leader, so 10,000 renewals take ten round trips.
const RENEWALS_MAX_COUNT: usize = 1_024;

/// Number of lease renewals that a stream may have in progress even if the node has no memory left. The
/// stream's fixed memory reservation covers them.
const OWN_RENEWALS_MAX_COUNT: usize = 4;

/// The memory that is reserved for each lease renewal in progress.
const RENEWAL_BYTES: usize = 2 * 1024;

impl Node {
    /// Returns the IDs of all leases. As in etcd, it fails unless the sender may read all keys that are
    /// attached to those leases.
    pub(crate) async fn list_leases(&self, caller: &Caller) -> Result<Vec<i64>, ApiError> {
        let leases = self.service()?.leases.list().await?;
        self.ensure_may_list(&self.reidentify(caller)?, &leases).await?;
        Ok(leases)
    }

    /// Revokes a lease, and waits until all of its keys are deleted.
    pub(crate) async fn revoke(
        &self,
        caller: &Caller,
        request: LeaseRevokeRequest,
    ) -> Result<Reply, ApiError> {
        let mut reply = self.write(caller, request).await?;
        if matches!(&reply.outcome, Some(Outcome::LeaseRevoke(LeaseRevocation { more: true }))) {
            reply.revision =
                self.service()?.leases.await_end(request.id, reply.revision.into()).await?.into();
        }
        Ok(reply)
    }
}

/// Grants a lease. If the request's ID is 0, this node chooses one at random.
pub(crate) async fn grant(
    node: Node,
    caller: Caller,
    request: LeaseGrantRequest,
) -> Result<LeaseGrantResponse, ApiError> {
    // Enforce the limit on the number of leases before writing. Each member keeps all leases in memory, and
    // cannot refuse a grant once it is committed.
    let leases = node.service()?.replica.reader().leases();
    let max_count = node.api.memory.leases_count;
    if leases.count() >= max_count && leases.time_of(request.id).is_none() {
        return Err(KvError::TooManyLeases { max_count: max_count as u64 }.into());
    }
    loop {
        let id = if request.id == 0 { rand::random_range(1..=ID_MAX) } else { request.id };
        match node.write(&caller, LeaseGrantRequest { id, ..request }).await {
            // The random ID is in use, so the loop tries another.
            Err(ApiError::Kv(KvError::LeaseExists { .. })) if request.id == 0 => {}
            granted => {
                let reply = granted?;
                return Ok(LeaseGrantResponse {
                    header: node.header(reply.revision)?,
                    ..outcome!(reply, LeaseGrant)
                });
            }
        }
    }
}

pub(super) async fn revoke(
    node: Node,
    caller: Caller,
    request: LeaseRevokeRequest,
) -> Result<LeaseRevokeResponse, ApiError> {
    let reply = node.revoke(&caller, request).await?;
    Ok(LeaseRevokeResponse { header: node.header(reply.revision)? })
}

pub(super) async fn keep_alive(
    node: Node,
    mut caller: Caller,
    requests: Messages<LeaseKeepAliveRequest>,
) -> Result<Messages<LeaseKeepAliveResponse>, ApiError> {
    node.ensure_writer(&caller)?;
    let own = Arc::new(Semaphore::new(OWN_RENEWALS_MAX_COUNT));
    let open = node.open.clone();
    let requests = requests.and_then(move |request| {
        let own = own.clone();
        // Reserve the renewal's memory from the budget for optional buffers, or else from the main budget.
        // The fallback is needed because stalled replies can use up the optional budget, and that must not
        // make leases expire.
        let charge = open.try_spare(RENEWAL_BYTES).or_else(|| open.try_charge(Priority::Bulk, RENEWAL_BYTES));
        async move {
            let permit = if charge.is_none() { own.acquire_owned().await.ok() } else { None };
            Ok((request, (charge, permit)))
        }
    });
    let renewals = requests.map_ok(move |(LeaseKeepAliveRequest { id }, permit)| {
        let allowed = node.ensure_still(&mut caller, |caller| node.ensure_writer(caller));
        let node = node.clone();
        let caller = caller.clone();
        async move {
            let _permit = permit;
            allowed?;
            let renewal = caller.trace.begin_renewal(id);
            let renewed = renew(&node, &caller, id).await;
            renewal.end(&renewed);
            let ttl = signed(renewed?);
            Ok(LeaseKeepAliveResponse { header: node.header_now()?, id, ttl })
        }
    });
    Ok(renewals.try_buffered(RENEWALS_MAX_COUNT).boxed())
}

/// Renews a lease whose keys the caller may write. Returns its time to live in seconds, or 0 if it does not
/// exist.
pub(crate) async fn renew(node: &Node, caller: &Caller, id: i64) -> Result<u64, ApiError> {
    node.ensure_may_use_lease(caller, id).await?;
    Ok(node.service()?.leases.keep_alive(id).await?)
}

pub(super) async fn time_to_live(
    node: Node,
    caller: Caller,
    LeaseTimeToLiveRequest { id, keys }: LeaseTimeToLiveRequest,
) -> Result<Answered, ApiError> {
    let lease = node.service()?.leases.get(id, keys).await?;
    let header = node.header_now()?;
    let Some(lease) = lease else {
        let unknown = LeaseTimeToLiveResponse { header, id, ttl: -1, ..LeaseTimeToLiveResponse::default() };
        return Ok(Answered::Whole(Framed::of(&unknown), ReplyShare::default()));
    };
    node.ensure_may_read_attached(&caller, keys_in(&lease.encoded_keys))?;
    node.ensure_current(&caller)?;
    let ttl = signed(lease.time.left.as_secs());
    let granted_ttl = signed(lease.time.ttl.as_secs());
    let response = LeaseTimeToLiveResponse { header, id, ttl, granted_ttl, keys: Vec::new() };
    Ok(Answered::Whole(Framed::with_tail(&response, lease.encoded_keys), lease.share))
}

pub(super) async fn leases(
    node: Node,
    caller: Caller,
    _: LeaseLeasesRequest,
) -> Result<LeaseLeasesResponse, ApiError> {
    let leases = node.list_leases(&caller).await?;
    let leases = leases.into_iter().map(|id| LeaseStatus { id }).collect();
    Ok(LeaseLeasesResponse { header: node.header_now()?, leases })
}
