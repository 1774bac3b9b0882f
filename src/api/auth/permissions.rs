//! Decides which keys the sender of a request may read and write, and whether it may administer the cluster.
//!
//! # Invariants
//! - Rights are those of one state. A write that meets another state is refused when it is applied, and a read is checked
//!   again once it is done: this node may have lagged behind a change of rights when the read began.
//! - A client has its own rights, whether authentication is on or off.

use std::collections::BTreeSet;

use aspen_model::json::RightsForm;
use aspen_model::request::Op;
use aspen_model::request_op::Request as OneOf;
use aspen_model::{AuthError, Client, KeyRange, PutRequest, Request, TxnRequest};
use aspen_store::mvcc::auth::{Access, AuthView, covers};

use super::authenticate::{Caller, Credentials, Who};
use crate::Shared;
use crate::error::ApiError;
use crate::refusal::Refusal;
use crate::server::peer_uid::is_operator;

/// Attempts to check a lease while the caller's rights keep changing.
const LEASE_CHECKS_MAX_COUNT: usize = 3;

impl Caller {
    /// Marks a write with the rights that allowed it, so that it is refused if they change before it is applied.
    pub(crate) fn stamp(&self, request: Request) -> Request {
        let is_of_client = self.clients().next().is_some();
        let auth_revision =
            (is_of_client || !matches!(self.who, Who::Operator)).then_some(self.auth_revision);
        Request { auth_revision, is_of_client, ..request }
    }

    /// Refuses a sender without rights.
    pub(crate) fn ensure_user(&self) -> Result<(), Refusal> {
        match &self.who {
            Who::Nobody(reason) => Err(reason.clone().into()),
            _ => Ok(()),
        }
    }

    /// Refuses users without the role root. The rights of clients are not checked.
    pub(crate) fn ensure_root_if_user(&self) -> Result<(), Refusal> {
        match &self.who {
            Who::User(user) if !AuthView::is_root(user) => Err(AuthError::Denied.into()),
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

impl Shared {
    /// Refuses an answer if users or roles were changed after the caller's rights were looked up.
    pub(crate) fn ensure_current(&self, caller: &Caller) -> Result<(), Refusal> {
        let Some(service) = &self.api.service else { return Ok(()) };
        let mark = service.replica.reader().auth_mark();
        let rights_apply = mark.is_enabled || caller.clients().next().is_some();
        let is_current = !rights_apply || mark.revision == caller.auth_revision;
        if is_current { Ok(()) } else { Err(AuthError::Outdated.into()) }
    }

    /// Refuses what was read for a caller who was allowed to read it, if the caller is not allowed any more. The rights are
    /// looked up again only if users or roles were changed.
    pub(crate) fn ensure_may_still_read(&self, caller: &mut Caller, range: &KeyRange) -> Result<(), Refusal> {
        self.ensure_still(caller, |caller| self.ensure_may_read(caller, range))
    }

    /// Identifies a caller anew and repeats a check, if users, roles or clients were changed.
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

    /// Refuses a request that concerns all keys, such as a compaction. A user needs the role root for it, as with etcd.
    pub(crate) fn ensure_all_keys(&self, caller: &Caller, access: Access) -> Result<(), Refusal> {
        caller.ensure_root_if_user()?;
        self.ensure_may(caller, &KeyRange::all(), access)
    }

    /// Refuses a client that may write no key at all. It must not grant, renew or revoke leases.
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

    fn ensure_may(&self, caller: &Caller, range: &KeyRange, access: Access) -> Result<(), Refusal> {
        self.ensure_clients(caller, access, |granted| covers(granted, range))?;
        let Who::User(user) = &caller.who else { return Ok(()) };
        let allowed = self.service()?.replica.reader().auth().allows(user, range, access);
        if allowed? { Ok(()) } else { Err(AuthError::Denied.into()) }
    }

    /// Refuses a write that the caller may not do.
    pub(crate) async fn ensure_allowed(&self, caller: &Caller, request: &Request) -> Result<(), Refusal> {
        if caller.user().is_none() && caller.clients().next().is_none() {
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
                // A revocation deletes keys, so this node must know all of them.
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

    /// Refuses a caller who may not write all keys of a lease, as far as this node knows them.
    pub(crate) async fn ensure_may_use_lease(&self, caller: &Caller, lease: i64) -> Result<(), Refusal> {
        let ensure = |range| self.ensure_may(caller, &range, Access::Write);
        if ensure(KeyRange::all()).is_ok() {
            return Ok(());
        }
        let mut granted = self.writable_ranges(caller)?;
        for _ in 0..LEASE_CHECKS_MAX_COUNT {
            let keys = Box::pin(self.service()?.leases.sample_keys(lease, granted.clone())).await?;
            keys.into_iter().map(KeyRange::key).try_for_each(ensure)?;
            // The sample stands for all keys only under the rights for which it was taken.
            if std::mem::replace(&mut granted, self.writable_ranges(caller)?) == granted {
                return Ok(());
            }
        }
        Err(AuthError::Outdated.into())
    }

    /// The ranges that a caller's user or one of its clients may write.
    fn writable_ranges(&self, caller: &Caller) -> Result<Vec<KeyRange>, Refusal> {
        let auth = self.service()?.replica.reader().auth();
        let mut granted = match &caller.who {
            Who::User(user) => auth.granted(&user.roles, Access::Write)?,
            _ => Vec::new(),
        };
        for client in caller.clients() {
            granted.extend(auth.granted_to(client, Access::Write)?);
        }
        Ok(granted)
    }

    fn ensure_may_write(&self, caller: &Caller, range: &KeyRange, reads: bool) -> Result<(), Refusal> {
        self.ensure_may(caller, range, Access::Write)?;
        if reads { self.ensure_may_read(caller, range) } else { Ok(()) }
    }

    /// Checks the key of a put, and adds its lease to those that are yet to be checked.
    fn ensure_may_put(
        &self,
        caller: &Caller,
        put: &PutRequest,
        leases: &mut BTreeSet<i64>,
    ) -> Result<(), Refusal> {
        leases.extend((put.lease != 0).then_some(put.lease));
        self.ensure_may_write(caller, &KeyRange::key(put.key.clone()), put.prev_kv)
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

    /// Refuses all but administrators: the bearer of the node's token, and users and clients with the role root. While
    /// authentication is off, a node without a token also accepts its machine's operators.
    pub(crate) async fn ensure_administrator(&self, caller: &Caller) -> Result<(), ApiError> {
        match caller.who {
            Who::Anyone if self.api.access.needs_token() => Err(ApiError::Unauthorized {
                problem: "a client certificate alone does not authorize administrative requests",
            }),
            Who::Anyone => self.ensure_operator(caller.credentials()).await,
            _ => Ok(caller.ensure_root()?),
        }
    }

    /// Refuses a request whose sender is neither the user who runs the node nor root.
    pub(crate) async fn ensure_operator(&self, credentials: &Credentials) -> Result<(), ApiError> {
        if let Some(header) = credentials.proxy {
            let reason = format!("the header '{header}' shows that a proxy forwarded the request");
            return Err(ApiError::OperatorUnknown { reason });
        }
        let _turn = self.caller_lookups.lock().await;
        let user = credentials.connection.caller.user().await;
        let user = user.map_err(|error| ApiError::OperatorUnknown { reason: error.to_string() })?;
        if is_operator(user) { Ok(()) } else { Err(ApiError::NotOperator { user }) }
    }
}
