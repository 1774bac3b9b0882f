//! Leases: the leader counts their time, renews them, and revokes those that have expired.
//!
//! A renewal counts from a moment at which a majority still followed the leader. Who is elected later starts all times
//! anew, so no leader revokes a lease before the time is over that any other has granted.
//!
//! # Invariants
//! A lease is revoked only in the term in which it was found expired: another leader may have renewed it since.

use std::sync::{Mutex, Weak};
use std::time::{Duration, Instant};

use aspen_model::{
    KeyRange, KvError, LeaseRevocation, LeaseRevokeRequest, Reply, ReplyShare, Request, limits, reply,
};
use aspen_store::apply::lease_clock::{LeaseClock, LeaseTime};
use aspen_store::mvcc::encoding::encode_request;
use aspen_store::types::{Applied, LogId};
use bytes::Bytes;
use futures::{StreamExt, stream};
use openraft::ServerState;
use openraft::impls::ProgressResponder;
use tokio::time::MissedTickBehavior;

use super::leader_view::millis;
use super::reply_memory::WORKSPACE_BYTES;
use super::retry::Attempt;
use super::{Inner, KvService, deadline, kv_error, left, unreadable};
use crate::consensus::observe;
use crate::forward::{ForwardReply, ForwardRequest};

/// Pause between two looks for leases that have expired. They end so much late at the most, and as long as a write takes.
const EXPIRY_CHECK_INTERVAL_MS: u64 = 250;

/// Leases that are revoked at a time.
const REVOCATIONS_MAX_COUNT: usize = 256;

/// Keys of a lease that are listed without waiting for memory.
const FEW_KEYS_MAX_COUNT: usize = 1_024;

/// The term in which this node last started the time of all leases, as their leader.
#[derive(Default)]
pub(super) struct LeaseTerm(Mutex<u64>);

/// What a client is told of a lease.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeaseView {
    pub time: LeaseTime,
    /// The keys that are attached to it, if they were asked for.
    pub keys: Vec<Bytes>,
    /// The memory of these keys.
    pub share: ReplyShare,
}

/// Revokes leases that expire while this node leads. Runs until it is dropped.
pub async fn expire(service: KvService) {
    let mut ticks = tokio::time::interval(Duration::from_millis(EXPIRY_CHECK_INTERVAL_MS));
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        let Some(last_applied) = service.leads_leases() else { continue };
        let expired = service.leases_clock().expired();
        #[cfg(madsim)]
        let expired = aspen_store::testing::planted::lost_by(
            aspen_store::testing::planted::Bug::LeaseNeverExpires,
            expired,
        );
        let end = |id| {
            let service = &service;
            async move {
                if let Err(reason) = service.end_lease(id, last_applied).await {
                    tracing::debug!("lease {id:x} has expired, and was not revoked yet: {reason}");
                }
            }
        };
        stream::iter(expired).for_each_concurrent(REVOCATIONS_MAX_COUNT, end).await;
    }
}

/// One round for all renewals that wait for it.
pub(super) async fn renew(service: Weak<Inner>, ids: Vec<i64>) -> Result<Vec<u64>, KvError> {
    let Some(inner) = service.upgrade() else { return Err(super::stopping("the service has ended")) };
    let request = ForwardRequest::RenewLeases(ids);
    match KvService(inner).lead_or_forward(request, true, limits::REQUEST_TIMEOUT_MS).await {
        Ok(ForwardReply::LeasesRenewed(times)) => Ok(times),
        Ok(other) => panic!("a renewal of leases was answered with {other:?}"),
        Err(error) => Err(kv_error(error)),
    }
}

impl KvService {
    /// Starts the time of a lease anew. Returns its time to live in seconds, or 0 if it does not exist.
    ///
    /// # Errors
    /// [`KvError`], where no leader confirms it.
    pub async fn keep_alive(&self, id: i64) -> Result<u64, KvError> {
        let bound = Duration::from_millis(limits::REQUEST_TIMEOUT_MS);
        let renewed = tokio::time::timeout(bound, self.0.renewals.ask(id)).await;
        renewed.unwrap_or_else(|_| {
            let reason = "no leader renewed the lease".to_owned();
            Err(KvError::NoQuorum { waited_ms: limits::REQUEST_TIMEOUT_MS, reason })
        })
    }

    /// What is left of a lease; none if it does not exist.
    ///
    /// # Errors
    /// [`KvError`], if no leader confirms the request.
    pub async fn lease(&self, id: i64, with_keys: bool) -> Result<Option<LeaseView>, KvError> {
        let until = deadline();
        let request = ForwardRequest::LeaseTime(id);
        let time = match self.lead_or_forward(request, true, millis(left(until))).await {
            Ok(ForwardReply::LeaseTime(time)) => time,
            Ok(other) => panic!("the time of a lease was answered with {other:?}"),
            Err(error) => return Err(kv_error(error)),
        };
        let Some(time) = time else { return Ok(None) };
        if !with_keys {
            return Ok(Some(LeaseView { time, keys: Vec::new(), share: ReplyShare::default() }));
        }
        self.await_linearizable(until).await?;
        let (keys, more) = self.keys_of_lease(id, FEW_KEYS_MAX_COUNT).await?;
        if !more {
            return Ok(Some(LeaseView { time, keys, share: ReplyShare::default() }));
        }
        let share = self.0.replies.workspaces.reserve(WORKSPACE_BYTES).await?.keep(WORKSPACE_BYTES);
        Ok(Some(LeaseView { time, keys: self.keys_of_lease(id, usize::MAX).await?.0, share }))
    }

    /// The keys of a lease that decide whether rights to some ranges cover it, as far as this node has applied the log.
    ///
    /// # Errors
    /// [`KvError`], if the disk fails or hangs.
    pub async fn sample_lease(&self, id: i64, ranges: Vec<KeyRange>) -> Result<Vec<Bytes>, KvError> {
        self.read_in_time(deadline(), self.0.parts.reader.sample_lease(id, ranges)).await?.map_err(unreadable)
    }

    /// The first keys that are attached to a lease in this node's state, and whether there are more.
    pub(super) async fn keys_of_lease(
        &self,
        id: i64,
        max_count: usize,
    ) -> Result<(Vec<Bytes>, bool), KvError> {
        self.read_in_time(deadline(), self.0.parts.reader.keys_of_lease(id, max_count))
            .await?
            .map_err(unreadable)
    }

    /// The ids of all leases.
    ///
    /// # Errors
    /// [`KvError`], if no leader confirms the request.
    pub async fn leases(&self) -> Result<Vec<i64>, KvError> {
        self.await_linearizable(deadline()).await?;
        Ok(self.leases_clock().ids())
    }

    fn leases_clock(&self) -> &LeaseClock {
        self.0.parts.reader.leases()
    }

    /// The last applied entry, if this node leads and has applied all that earlier leaders committed. It starts the time of
    /// all leases when that is first so.
    fn leads_leases(&self) -> Option<LogId> {
        let (applied, term) = observe::look(&self.0.parts.raft, |metrics| {
            let applied = metrics.last_applied?;
            let leads =
                metrics.state == ServerState::Leader && applied.leader_id == *metrics.vote.leader_id();
            leads.then_some((applied, metrics.current_term))
        })?;
        let mut begun = self.0.lease_term.0.lock().expect("no code panics while it holds this lock");
        if *begun != term {
            self.leases_clock().begin_anew();
            *begun = term;
        }
        Some(applied)
    }

    pub(super) async fn renew_here(&self, ids: &[i64]) -> Attempt<ForwardReply> {
        let renewed_at = Instant::now();
        self.confirmed_here(|clock| {
            let renew = |id: &i64| clock.renew(*id, renewed_at).map_or(0, |ttl| ttl.as_secs());
            ForwardReply::LeasesRenewed(ids.iter().map(renew).collect())
        })
        .await
    }

    pub(super) async fn lease_time_here(&self, id: i64) -> Attempt<ForwardReply> {
        self.confirmed_here(|clock| ForwardReply::LeaseTime(clock.time_of(id))).await
    }

    /// Looks at the leases once a majority has confirmed this leader.
    async fn confirmed_here(&self, look: impl FnOnce(&LeaseClock) -> ForwardReply) -> Attempt<ForwardReply> {
        let not_ready = || Attempt::NotDelivered("the leader was elected just now".to_owned());
        if self.leads_leases().is_none() {
            return not_ready();
        }
        match self.0.leadership.ask(()).await {
            Ok(()) if self.leads_leases().is_some() => Attempt::Done(Ok(look(self.leases_clock()))),
            Ok(()) => not_ready(),
            Err(error @ KvError::Stopping { .. }) => Attempt::Done(Err(error.into())),
            Err(error) => Attempt::NotDelivered(error.to_string()),
        }
    }

    /// Revokes a lease, if the leader of an entry still leads.
    async fn end_lease(&self, id: i64, of_leader: LogId) -> Result<(), String> {
        loop {
            let mut request = Request::new(LeaseRevokeRequest { id });
            let proposal = self.choose_rules(&mut request).and_then(|()| encode_request(&request));
            let proposal = proposal.map_err(|error| error.to_string())?;
            // Held until the request is applied.
            let _room = match self.reserve_room(&proposal).await {
                Ok(room) => room,
                Err(refused) => return Err(format!("{refused:?}")),
            };
            let (responder, completed) = ProgressResponder::complete_only();
            let write =
                self.0.parts.raft.write(proposal).with_leader(of_leader.leader_id).responder(responder);
            write.await.map_err(|fatal| fatal.to_string())?;
            let written = completed.await.map_err(|_| "the leadership was lost".to_owned())?;
            match written.map_err(|error| error.to_string())?.data {
                Applied::Request(Ok(Reply {
                    outcome: Some(reply::Outcome::LeaseRevoke(LeaseRevocation { more: true })),
                    ..
                })) => {}
                Applied::Request(Ok(_) | Err(KvError::LeaseNotFound)) => return Ok(()),
                other => return Err(format!("{other:?}")),
            }
        }
    }
}
