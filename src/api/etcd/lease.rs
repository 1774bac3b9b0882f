//! Leases.

use std::sync::Arc;

use aspen_model::messages::etcdserverpb::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse, LeaseLeasesRequest,
    LeaseLeasesResponse, LeaseRevokeRequest, LeaseRevokeResponse, LeaseStatus, LeaseTimeToLiveRequest,
    LeaseTimeToLiveResponse,
};
use aspen_model::reply::Outcome;
use aspen_model::{KeyRange, KvError, LeaseRevocation, Reply, ReplyShare};
use aspen_store::mvcc::auth::Access;
use futures::{StreamExt, TryStreamExt};
use tokio::sync::Semaphore;

use super::framing::Messages;
use super::kv::outcome;
use super::{Caller, Credentials, Etcd};
use crate::refusal::Refusal;

/// Highest id that the cluster chooses. Programs that read JSON take whole numbers for exact up to here.
const ID_MAX: i64 = (1 << 53) - 1;

/// Renewals of one stream that are in progress at a time. They share a round trip to the leader, so a burst of 10,000
/// takes ten.
const RENEWALS_MAX_COUNT: usize = 1_024;

/// Those that a stream has for itself. It shares the rest with all other streams, which bounds their memory.
const OWN_RENEWALS_MAX_COUNT: usize = 16;

impl Etcd {
    /// Grants a lease. The cluster chooses its id where the client does not.
    pub(crate) async fn grant(
        &self,
        caller: &Caller,
        request: LeaseGrantRequest,
    ) -> Result<LeaseGrantResponse, Refusal> {
        loop {
            let id = if request.id == 0 { rand::random_range(1..=ID_MAX) } else { request.id };
            match self.write(caller, LeaseGrantRequest { id, ..request }).await {
                // Another client has drawn the same.
                Err(Refusal::Kv(KvError::LeaseExists { .. })) if request.id == 0 => {}
                granted => {
                    let reply = granted?;
                    return Ok(LeaseGrantResponse {
                        header: self.header(reply.revision)?,
                        ..outcome!(reply, LeaseGrant)
                    });
                }
            }
        }
    }

    /// The IDs of all leases. As in etcd, the sender must be allowed to read all keys that are attached to them.
    pub(crate) async fn list_leases(&self, sender: &Credentials) -> Result<Vec<i64>, Refusal> {
        let leases = self.service()?.leases.list().await?;
        self.ensure_may_list(&self.caller(sender)?, &leases).await?;
        Ok(leases)
    }

    /// Revokes a lease, with all of its keys.
    pub(crate) async fn revoke(
        &self,
        caller: &Caller,
        request: LeaseRevokeRequest,
    ) -> Result<Reply, Refusal> {
        let mut reply = self.write(caller, request).await?;
        if matches!(&reply.outcome, Some(Outcome::LeaseRevoke(LeaseRevocation { more: true }))) {
            reply.revision =
                self.service()?.leases.await_end(request.id, reply.revision.into()).await?.into();
        }
        Ok(reply)
    }
}

pub(super) async fn grant(
    etcd: Etcd,
    caller: Caller,
    request: LeaseGrantRequest,
) -> Result<LeaseGrantResponse, Refusal> {
    etcd.grant(&caller, request).await
}

pub(super) async fn revoke(
    etcd: Etcd,
    caller: Caller,
    request: LeaseRevokeRequest,
) -> Result<LeaseRevokeResponse, Refusal> {
    let reply = etcd.revoke(&caller, request).await?;
    Ok(LeaseRevokeResponse { header: etcd.header(reply.revision)? })
}

pub(super) async fn keep_alive(
    etcd: Etcd,
    mut caller: Caller,
    requests: Messages<LeaseKeepAliveRequest>,
) -> Result<Messages<LeaseKeepAliveResponse>, Refusal> {
    etcd.ensure_writer(&caller)?;
    let (own, shared) = (Arc::new(Semaphore::new(OWN_RENEWALS_MAX_COUNT)), etcd.renewals.clone());
    let requests = requests.and_then(move |request| {
        let (own, shared) = (own.clone(), shared.clone());
        async move {
            let permit = match own.clone().try_acquire_owned().or_else(|_| shared.try_acquire_owned()) {
                Ok(permit) => permit,
                Err(_) => own.acquire_owned().await.expect("the semaphore is never closed"),
            };
            Ok((request, permit))
        }
    });
    let renewals = requests.map_ok(move |(LeaseKeepAliveRequest { id }, permit)| {
        let allowed = etcd.ensure_still(&mut caller, |caller| etcd.ensure_writer(caller));
        let (etcd, caller) = (etcd.clone(), caller.clone());
        async move {
            let _permit = permit;
            allowed?;
            let renewal = caller.trace().begin_renewal(id);
            let renewed = renew(&etcd, &caller, id).await;
            renewal.end(&renewed);
            let ttl = i64::try_from(renewed?).unwrap_or(i64::MAX);
            Ok(LeaseKeepAliveResponse { header: etcd.header_now()?, id, ttl })
        }
    });
    Ok(renewals.try_buffered(RENEWALS_MAX_COUNT).boxed())
}

async fn renew(etcd: &Etcd, caller: &Caller, id: i64) -> Result<u64, Refusal> {
    etcd.ensure_may_use_lease(caller, id).await?;
    Ok(etcd.service()?.leases.keep_alive(id).await?)
}

pub(super) async fn time_to_live(
    etcd: Etcd,
    caller: Caller,
    LeaseTimeToLiveRequest { id, keys }: LeaseTimeToLiveRequest,
) -> Result<(LeaseTimeToLiveResponse, ReplyShare), Refusal> {
    let lease = etcd.service()?.leases.get(id, keys).await?;
    let header = etcd.header_now()?;
    let Some(lease) = lease else {
        let unknown = LeaseTimeToLiveResponse { header, id, ttl: -1, ..LeaseTimeToLiveResponse::default() };
        return Ok((unknown, ReplyShare::default()));
    };
    for key in &lease.keys {
        etcd.ensure_may_for_lease(&caller, &KeyRange::key(key.clone()), Access::Read)?;
    }
    etcd.ensure_current(&caller)?;
    let seconds = |time: std::time::Duration| i64::try_from(time.as_secs()).unwrap_or(i64::MAX);
    let (ttl, granted_ttl) = (seconds(lease.time.left), seconds(lease.time.ttl));
    Ok((LeaseTimeToLiveResponse { header, id, ttl, granted_ttl, keys: lease.keys }, lease.share))
}

pub(super) async fn leases(
    etcd: Etcd,
    caller: Caller,
    _: LeaseLeasesRequest,
) -> Result<LeaseLeasesResponse, Refusal> {
    let leases = etcd.list_leases(caller.credentials()).await?;
    let leases = leases.into_iter().map(|id| LeaseStatus { id }).collect();
    Ok(LeaseLeasesResponse { header: etcd.header_now()?, leases })
}
