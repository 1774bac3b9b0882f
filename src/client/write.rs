//! Puts, transactions and compactions. A write carries a session, so that the cluster applies it once however
//! often it is sent.

use std::time::Duration;

use aspen_model::json::WriteForm;
use aspen_model::request::Op;
use aspen_model::{RangeRequest, Reply, Request, Revision, TxnRequest, code, next_key, signed};
use bytes::Bytes;
use hyper::{Method, StatusCode};
use serde::Deserialize;

use crate::request::{Call, Deadline, Pending, Repeat};
use crate::session_pool::{SESSION_SLOTS_MAX_COUNT, SessionSlot};
use crate::txn::{self, Txn};
use crate::{ClientError, Decoded, ENCODING, KvClient, SLOW_ATTEMPT_TIMEOUT_MS, to_json};

/// Maximum number of retries of a write that is refused with `session_expired`. The cluster recognizes
/// repeated writes by their client session, and forgets old sessions. It refuses a write if it may have
/// forgotten the session after the revision in the write's `since`.
///
/// Each retry carries a newer `since`. It is refused again only if the cluster has forgotten more sessions in
/// the meantime, which takes thousands of clients writing at once.
const SINCE_MAX_RETRIES: usize = 5;

impl KvClient {
    /// Sets a key, and detaches it from any lease.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn put(&self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<Reply, ClientError> {
        self.set_multi([(key, value)]).await
    }

    /// Sets several keys at one revision.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn set_multi(
        &self,
        pairs: impl IntoIterator<Item = (impl AsRef<[u8]>, impl AsRef<[u8]>)>,
    ) -> Result<Reply, ClientError> {
        self.txn(Txn::new().then(pairs.into_iter().map(|(key, value)| txn::put(key, value)))).await
    }

    /// Runs a transaction: evaluates its comparisons, and then runs one of its two lists of operations.
    /// A false comparison is no error, so check [`Reply::succeeded`]. `txn` is a [`Txn`], or etcd's
    /// [`TxnRequest`].
    ///
    /// If any put or delete has `prev_kv`, all of them return their previous values, and need permission to
    /// read their keys. [`Self::get_and_put`] lists the errors that this adds.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn txn(&self, txn: impl Into<TxnRequest>) -> Result<Reply, ClientError> {
        self.write(Request::new(txn.into()), Deadline::after(self.inner.timeout)).await
    }

    /// Compacts the history, so that `revision` becomes the oldest readable revision. Does nothing if the
    /// history is already compacted beyond `revision`.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn compact(&self, revision: Revision) -> Result<Reply, ClientError> {
        self.write(Request::compact(revision), Deadline::after(self.inner.slow_timeout)).await
    }

    pub(crate) fn write(&self, request: Request, deadline: Deadline) -> Pending<'_, Reply> {
        Box::pin(async move {
            request.validate()?;
            // Send a read-only transaction without a session, so that the cluster need not write it to the
            // Raft log.
            if matches!(request.op(), Op::Txn(txn) if txn.only_reads()) {
                return self.send_write(&request, deadline).await;
            }
            if self.seen() == Revision::default() {
                self.learn_a_revision(deadline).await?;
            }
            let slot = tokio::time::timeout_at(deadline.at, self.inner.sessions.take());
            let slot = slot.await.map_err(|_| ClientError::Busy {
                in_work: SESSION_SLOTS_MAX_COUNT,
                waited_ms: deadline.waited_ms(),
            })?;
            let result = self.write_in(&slot, request, deadline).await;
            if !result.as_ref().is_err_and(ClientError::is_outcome_unknown) {
                self.inner.sessions.settle(slot);
            }
            result
        })
    }

    /// Reads the current revision from any member, before the client's first write.
    ///
    /// Every write carries a revision that the client saw before it first sent that write. The cluster
    /// normally recognizes a retried write by its client session, but it forgets old sessions. For an unknown
    /// session, it needs that revision to distinguish a new write from a retry.
    pub(crate) async fn learn_a_revision(&self, deadline: Deadline) -> Result<(), ClientError> {
        #[derive(Deserialize)]
        struct Health {
            revision: u64,
            #[serde(default)]
            health: String,
        }
        // The health check needs no permission. A read of a key might be denied, and the node would log that.
        let call =
            Call::new(Method::GET, "/health?serializable=true", Bytes::new(), Repeat::Concurrently, deadline);
        let answer: Result<Health, ClientError> = self
            .send(Call { also_answer: Some(StatusCode::SERVICE_UNAVAILABLE), is_local: true, ..call })
            .await;
        match answer {
            Ok(answer) if answer.health != "false" => {
                self.note_revision(Revision(answer.revision));
                Ok(())
            }
            // The answer is from a proxy, or from a node whose revision may not be the cluster's.
            Ok(_) | Err(ClientError::NotUnderstood { .. }) => self.read_a_revision(deadline).await,
            Err(error) => Err(error),
        }
    }

    /// Learns a revision by reading a key. Unlike the health check, a read moves on to a member that can
    /// serve it.
    async fn read_a_revision(&self, deadline: Deadline) -> Result<(), ClientError> {
        let read = RangeRequest { serializable: true, ..RangeRequest::get(next_key(b"")) };
        match self.read_until(read, deadline).await {
            // The client may lack the permission to read this key. It then takes the revision from the health
            // check.
            Err(ClientError::Refused { error, .. }) if error.code == code::PERMISSION_DENIED => {
                self.note_revision(Revision(self.health().await?.revision));
                Ok(())
            }
            result => result.map(drop),
        }
    }

    /// Sends a write in the client session of `slot`. The session lets the cluster recognize retries and
    /// apply the write only once.
    ///
    /// The write carries `since`, the newest revision that the client has seen. The cluster refuses the write
    /// if it may have forgotten the session after that revision. This method then retries with a newer
    /// `since`, unless an earlier attempt may have taken effect.
    async fn write_in(
        &self,
        slot: &SessionSlot<'_>,
        mut request: Request,
        deadline: Deadline,
    ) -> Result<Reply, ClientError> {
        let mut since = self.seen();
        for _ in 0..SINCE_MAX_RETRIES {
            request.session = Some(slot.session(since));
            match self.send_write(&request, deadline).await {
                Err(error) => since = newer_since(&error).ok_or(error)?,
                result => return result,
            }
        }
        self.send_write(&request.within(slot.session(since)), deadline).await
    }

    async fn send_write(&self, request: &Request, deadline: Deadline) -> Result<Reply, ClientError> {
        let form = WriteForm::from_request(request, ENCODING)?;
        let repeat = if request.session.is_some() { Repeat::WithSession } else { Repeat::Concurrently };
        let mut call = Call::new(Method::POST, "/write", to_json(&form), repeat, deadline);
        if form.compact.is_some() {
            call.attempt_timeout = Duration::from_millis(SLOW_ATTEMPT_TIMEOUT_MS);
            call.probes_first = true;
        }
        let Decoded(reply): Decoded<Reply> = self.inner.http.call(&call).await?;
        self.note_revision(reply.revision.into());
        Ok(reply)
    }
}

/// Returns the `since` revision with which to retry a write that was refused with `session_expired`. That is
/// the revision up to which the cluster has forgotten sessions. Returns `None` for other errors, and if an
/// earlier attempt may have been applied.
fn newer_since(error: &ClientError) -> Option<Revision> {
    match error {
        ClientError::Refused { error, outcome_unknown: None, .. } if error.code == code::SESSION_EXPIRED => {
            error.number("forgotten").map(|revision| signed(revision).into())
        }
        _ => None,
    }
}
