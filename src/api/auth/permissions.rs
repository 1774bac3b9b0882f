//! Decides which keys the sender of a request may read and write.
//!
//! # Invariants
//! - Permissions are checked at one auth revision (the revision of users and roles). A write is refused if
//!   the auth revision has changed by the time it is applied. A read is checked again once it is done,
//!   because this node may have lagged behind a change of permissions when the read began.
//! - A client (an identity that is admitted by its own key or token, unlike an etcd user) has its own
//!   permissions, whether authentication is on or off.

use std::collections::BTreeSet;

use aspen_model::json::RightsForm;
use aspen_model::messages::authpb::User;
use aspen_model::reply::Outcome;
use aspen_model::request::Op;
use aspen_model::request_op::Request as OneOf;
use aspen_model::response_op::Response;
use aspen_model::{
    AuthError, Client, KeyRange, KeyValue, KvError, PutRequest, Reply, Request, TxnRequest, TxnResponse,
};
use aspen_store::mvcc::auth::{Access, AuthView, covers};
use aspen_store::mvcc::logged::LoggedRequest;
use futures::future::try_join_all;

use super::authenticate::{Caller, Who};
use crate::Shared;
use crate::refusal::{Denied, Refusal};

/// Maximum number of bytes of a key that a permission error quotes.
const QUOTED_KEY_MAX_BYTES: usize = 200;

/// Maximum number of attempts to check a caller's access to a lease's keys. The check is repeated if the
/// caller's permissions change while it runs.
const LEASE_CHECKS_MAX_COUNT: usize = 3;

/// Number of leases whose permissions are checked concurrently when leases are listed. The caller must be
/// allowed to read each lease's keys. The reads of one batch share one switch to another thread, and are too
/// few to delay other reads much.
const LISTED_LEASES_BATCH_COUNT: usize = 32;

impl Caller {
    /// Adds to a write the auth revision (the version of users and roles) at which the caller was identified.
    /// The write is then refused if permissions change before it is applied. A write with the node's token
    /// gets no revision, unless it came through a client's tunnel. The caller also becomes the write's
    /// author.
    pub(crate) fn stamp(&self, write: impl Into<LoggedRequest>) -> LoggedRequest {
        let mut logged = write.into().by(self.author());
        let is_of_client = self.clients().next().is_some();
        logged.request.is_of_client = is_of_client;
        logged.request.auth_revision =
            (is_of_client || !matches!(self.who, Who::Operator)).then_some(self.auth_revision);
        logged
    }

    /// Refuses a caller who is `Who::Nobody`, for example because of a missing or invalid token. All other
    /// callers pass, not only users.
    pub(super) fn ensure_user(&self) -> Result<(), Refusal> {
        match &self.who {
            Who::Nobody(reason) => Err(reason.clone().into()),
            _ => Ok(()),
        }
    }

    /// Refuses a user who lacks the role root, and a caller who is `Who::Nobody`. Unlike `ensure_root`, it
    /// does not check the permissions of client identities (`Caller::clients`).
    fn ensure_root_if_user(&self) -> Result<(), Refusal> {
        match &self.who {
            Who::User(user) if !AuthView::is_root(user) => {
                Err(denied_user(user, "do this, which needs the role root".to_owned()))
            }
            _ => self.ensure_user(),
        }
    }

    /// Refuses users and clients without the role root.
    pub(crate) fn ensure_root(&self) -> Result<(), Refusal> {
        self.ensure_root_if_user()?;
        self.clients().find(|client| !client.is_administrator()).map_or(Ok(()), |client| Err(denied(client)))
    }
}

fn denied(client: &Client) -> Refusal {
    AuthError::ClientDenied { name: client.name.clone(), rights: RightsForm::from(client).to_string() }.into()
}

fn denied_user(user: &User, attempt: String) -> Refusal {
    let name = String::from_utf8_lossy(&user.name);
    let opening = format!("permission denied: none of the user's roles allows '{name}' to");
    Denied { cause: Box::new(AuthError::Denied), opening, attempt }.into()
}

fn describe_attempt(range: &KeyRange, access: Access) -> String {
    let verb = if matches!(access, Access::Read) { "read" } else { "write" };
    let noun = if range.is_key() { "the key" } else { "the range of keys that starts at" };
    let key = String::from_utf8_lossy(&range.key[..range.key.len().min(QUOTED_KEY_MAX_BYTES)]);
    format!("{verb} {noun} '{}'", key.escape_debug())
}

impl Shared {
    /// Fails with `AuthError::Outdated` if users, roles or clients have changed since `caller` was
    /// identified. Always succeeds if authentication is off and the request involves no client identity.
    pub(crate) fn ensure_current(&self, caller: &Caller) -> Result<(), Refusal> {
        let Some(service) = &self.api.service else { return Ok(()) };
        let mark = service.replica.reader().auth_mark();
        let rights_apply = mark.is_enabled || caller.clients().next().is_some();
        let is_current = !rights_apply || mark.revision == caller.auth_revision;
        if is_current { Ok(()) } else { Err(AuthError::Outdated.into()) }
    }

    /// Checks after a read that the caller may still read `range`. The permissions are looked up again only
    /// if users, roles or clients have changed.
    pub(crate) fn ensure_may_still_read(&self, caller: &mut Caller, range: &KeyRange) -> Result<(), Refusal> {
        self.ensure_still(caller, |caller| self.ensure_may_read(caller, range))
    }

    /// If users, roles or clients have changed since `caller` was identified, identifies it again, runs
    /// `check` on the result, and updates `caller`. Otherwise does nothing.
    pub(crate) fn ensure_still(
        &self,
        caller: &mut Caller,
        check: impl FnOnce(&Caller) -> Result<(), Refusal>,
    ) -> Result<(), Refusal> {
        if self.ensure_current(caller).is_err() {
            let current = self.caller(caller.credentials())?;
            check(&current)?;
            *caller = current;
        }
        Ok(())
    }

    pub(crate) fn ensure_may_read(&self, caller: &Caller, range: &KeyRange) -> Result<(), Refusal> {
        self.ensure_may(caller, range, Access::Read)
    }

    /// Checks that the caller may make a request that concerns all keys, such as a compaction. A user needs
    /// the role root, as in etcd, and a client needs `access` to all keys.
    pub(super) fn ensure_all_keys(&self, caller: &Caller, access: Access) -> Result<(), Refusal> {
        caller.ensure_root_if_user()?;
        self.ensure_may(caller, &KeyRange::all(), access)
    }

    /// Refuses a client that has no write permission on any key, because such a client must not grant, renew
    /// or revoke leases.
    pub(crate) fn ensure_writer(&self, caller: &Caller) -> Result<(), Refusal> {
        self.ensure_clients(caller, Access::Write, |granted| !granted.is_empty())
    }

    fn ensure_clients(
        &self,
        caller: &Caller,
        access: Access,
        suffice: impl Fn(&[KeyRange]) -> bool,
    ) -> Result<(), Refusal> {
        caller.ensure_user()?;
        caller.clients().try_for_each(|client| {
            let granted = self.service()?.replica.reader().auth().granted_to(client, access)?;
            if suffice(&granted) { Ok(()) } else { Err(denied(client)) }
        })
    }

    pub(crate) fn ensure_may(
        &self,
        caller: &Caller,
        range: &KeyRange,
        access: Access,
    ) -> Result<(), Refusal> {
        self.ensure_granted(caller, range, access).inspect_err(|_| caller.trace().note_denied_key(&range.key))
    }

    fn ensure_granted(&self, caller: &Caller, range: &KeyRange, access: Access) -> Result<(), Refusal> {
        let checked = self.ensure_clients(caller, access, |granted| covers(granted, range));
        if let Err(Refusal::Kv(KvError::Auth(cause @ AuthError::ClientDenied { .. }))) = checked {
            let opening = format!("{cause}, so it may not");
            let attempt = describe_attempt(range, access);
            return Err(Denied { cause: Box::new(cause), opening, attempt }.into());
        }
        checked?;
        let Who::User(user) = &caller.who else { return Ok(()) };
        let allowed = self.service()?.replica.reader().auth().allows(user, range, access);
        if allowed? { Ok(()) } else { Err(denied_user(user, describe_attempt(range, access))) }
    }

    /// Like `ensure_may`, for keys that are attached to a lease. The error does not quote the key, because
    /// the caller did not name it and must not learn it.
    pub(crate) fn ensure_may_for_lease(
        &self,
        caller: &Caller,
        range: &KeyRange,
        access: Access,
    ) -> Result<(), Refusal> {
        self.ensure_may(caller, range, access).map_err(|refusal| match refusal {
            Refusal::Denied(denied) => {
                Denied { attempt: "use all keys of a lease".to_owned(), ..denied }.into()
            }
            other => other,
        })
    }

    /// Refuses to replay a stored `reply` if it contains a key that the caller may not read. A session stores
    /// replies to answer retried writes. Sessions have no owner, so the reply may belong to another client's
    /// request.
    pub(crate) fn ensure_may_replay(&self, caller: &Caller, reply: &Reply) -> Result<(), Refusal> {
        let mut keys: Vec<&KeyValue> = Vec::new();
        match &reply.outcome {
            Some(Outcome::Put(put)) => keys.extend(&put.prev_kv),
            Some(Outcome::DeleteRange(delete)) => keys.extend(&delete.prev_kvs),
            Some(Outcome::Txn(txn)) => add_keys_of(txn, &mut keys),
            _ => {}
        }
        let suffice = |granted: &[KeyRange]| {
            keys.iter().all(|kv| covers(granted, &KeyRange::owned_key(kv.key.clone())))
        };
        self.ensure_clients(caller, Access::Read, suffice)?;
        let Some(user) = caller.user() else { return Ok(()) };
        let granted = self.service()?.replica.reader().auth().granted(&user.roles, Access::Read)?;
        if suffice(&granted) { Ok(()) } else { Err(AuthError::Denied.into()) }
    }

    /// Refuses a write that the caller may not do.
    pub(crate) async fn ensure_allowed(&self, caller: &Caller, request: &Request) -> Result<(), Refusal> {
        caller.trace().note_write(request);
        if !caller.is_user_or_client() {
            return caller.ensure_user();
        }
        let mut leases = BTreeSet::new();
        match &request.op {
            Some(Op::Put(put)) => self.ensure_may_put(caller, put, &mut leases)?,
            Some(Op::DeleteRange(delete)) => {
                self.ensure_may_write(caller, &delete.range(), delete.prev_kv)?;
            }
            Some(Op::Txn(txn)) => self.ensure_may_run(caller, txn, &mut leases)?,
            Some(Op::Compaction(_) | Op::HistoryPurge(_)) => self.ensure_all_keys(caller, Access::Write)?,
            Some(Op::LeaseGrant(_)) => self.ensure_writer(caller)?,
            Some(Op::LeaseRevoke(revoke)) => {
                self.ensure_writer(caller)?;
                // Revoking a lease deletes its keys. Catch up with the leader first, so that the permission
                // check sees all of those keys.
                Box::pin(self.service()?.state.catch_up()).await?;
                leases.insert(revoke.id);
            }
            _ => caller.ensure_root()?,
        }
        for lease in leases {
            self.ensure_may_use_lease(caller, lease).await?;
        }
        Ok(())
    }

    /// Checks that the caller may write every key that is attached to `lease`. The lease's keys are read from
    /// this node's state, which may lag behind the leader.
    pub(crate) async fn ensure_may_use_lease(&self, caller: &Caller, lease: i64) -> Result<(), Refusal> {
        self.ensure_lease(caller, lease, Access::Write).await
    }

    /// Checks that the caller may read every key that is attached to one of `leases`.
    pub(crate) async fn ensure_may_list(&self, caller: &Caller, leases: &[i64]) -> Result<(), Refusal> {
        if self.ensure_may_read(caller, &KeyRange::all()).is_ok() {
            return Ok(());
        }
        for batch in leases.chunks(LISTED_LEASES_BATCH_COUNT) {
            let checks: Vec<_> =
                batch.iter().map(|id| self.ensure_lease(caller, *id, Access::Read)).collect();
            try_join_all(checks).await?;
        }
        Ok(())
    }

    async fn ensure_lease(&self, caller: &Caller, lease: i64, access: Access) -> Result<(), Refusal> {
        let ensure = |range| self.ensure_may_for_lease(caller, &range, access);
        if ensure(KeyRange::all()).is_ok() {
            return Ok(());
        }
        let mut granted = self.granted_ranges(caller, access)?;
        for _ in 0..LEASE_CHECKS_MAX_COUNT {
            let keys = Box::pin(self.service()?.leases.sample_keys(lease, granted.clone())).await?;
            keys.into_iter().map(KeyRange::owned_key).try_for_each(ensure)?;
            // `sample_keys` returns only enough keys to decide whether the ranges in `granted` cover the
            // lease. So repeat the check if the caller's ranges have changed meanwhile.
            if std::mem::replace(&mut granted, self.granted_ranges(caller, access)?) == granted {
                return Ok(());
            }
        }
        Err(AuthError::Outdated.into())
    }

    /// Returns the key ranges for which `access` is granted to the caller's user or to any of the caller's
    /// client identities. Empty if the caller has neither.
    pub(crate) fn granted_ranges(&self, caller: &Caller, access: Access) -> Result<Vec<KeyRange>, Refusal> {
        if !caller.is_user_or_client() {
            return Ok(Vec::new());
        }
        let auth = self.service()?.replica.reader().auth();
        let mut granted = match &caller.who {
            Who::User(user) => auth.granted(&user.roles, access)?,
            _ => Vec::new(),
        };
        for client in caller.clients() {
            granted.extend(auth.granted_to(client, access)?);
        }
        Ok(granted)
    }

    fn ensure_may_write(&self, caller: &Caller, range: &KeyRange, reads: bool) -> Result<(), Refusal> {
        self.ensure_may(caller, range, Access::Write)?;
        if reads { self.ensure_may_read(caller, range) } else { Ok(()) }
    }

    /// Checks that the caller may write the put's key, and also read it if `prev_kv` is set. Adds the put's
    /// lease to `leases`, whose keys are checked later.
    fn ensure_may_put(
        &self,
        caller: &Caller,
        put: &PutRequest,
        leases: &mut BTreeSet<i64>,
    ) -> Result<(), Refusal> {
        leases.extend((put.lease != 0).then_some(put.lease));
        self.ensure_may_write(caller, &KeyRange::owned_key(put.key.clone()), put.prev_kv)
    }

    fn ensure_may_run(
        &self,
        caller: &Caller,
        txn: &TxnRequest,
        leases: &mut BTreeSet<i64>,
    ) -> Result<(), Refusal> {
        txn.compare.iter().try_for_each(|compare| self.ensure_may_read(caller, &compare.range()))?;
        txn.success.iter().chain(&txn.failure).try_for_each(|op| match &op.request {
            Some(OneOf::RequestRange(range)) => self.ensure_may_read(caller, &range.range()),
            Some(OneOf::RequestPut(put)) => self.ensure_may_put(caller, put, leases),
            Some(OneOf::RequestDeleteRange(delete)) => {
                self.ensure_may_write(caller, &delete.range(), delete.prev_kv)
            }
            Some(OneOf::RequestTxn(txn)) => self.ensure_may_run(caller, txn, leases),
            None => Ok(()),
        })
    }
}

/// Appends to `keys` every key-value pair in a transaction's response, including previous values and those of
/// nested transactions.
fn add_keys_of<'a>(txn: &'a TxnResponse, keys: &mut Vec<&'a KeyValue>) {
    for response in txn.responses.iter().filter_map(|op| op.response.as_ref()) {
        match response {
            Response::ResponseRange(range) => keys.extend(&range.kvs),
            Response::ResponsePut(put) => keys.extend(&put.prev_kv),
            Response::ResponseDeleteRange(delete) => keys.extend(&delete.prev_kvs),
            Response::ResponseTxn(txn) => add_keys_of(txn, keys),
        }
    }
}
