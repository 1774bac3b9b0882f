//! Who sends a request, and which keys the sender may read and write.
//!
//! # Invariants
//! - Rights are those of one state. A write that meets another state is refused when it is applied, and a read is checked
//!   again once it is done: this node may have lagged behind a change of rights when the read began.
//! - While authentication is off, and with a backend that has no users, everybody may read and write all keys.

use std::sync::Arc;

use aspen_model::messages::authpb::User;
use aspen_model::request::Op;
use aspen_model::request_op::Request as OneOf;
use aspen_model::{AuthError, KeyRange, Request, TxnRequest};
use aspen_store::auth::{Access, AuthView};
use axum::http::{HeaderMap, header};
use tonic::Status;

use super::connection::Connection;
use super::etcd::Refusal;
use super::{Shared, guard, user_token};

/// What a request shows of its sender, and what it wants of the node.
#[derive(Clone)]
pub(super) struct Credentials {
    token: Option<Vec<u8>>,
    pub(super) connection: Arc<Connection>,
    /// The header by which a proxy shows.
    pub(super) proxy: Option<&'static str>,
    /// The client wants to be told where there is no leader, and not the state of a node that is cut off.
    pub(super) needs_leader: bool,
}

impl Credentials {
    /// Reads them where clients of etcd put them, and where those of Aspen do.
    pub(super) fn of(headers: &HeaderMap, connection: Arc<Connection>) -> Self {
        let sent = headers.get("token").or_else(|| headers.get(header::AUTHORIZATION));
        let bare = |sent: &[u8]| match sent.split_at_checked("Bearer ".len()) {
            Some((scheme, token)) if scheme.eq_ignore_ascii_case(b"Bearer ") => token.trim_ascii().to_vec(),
            _ => sent.to_vec(),
        };
        let needs_leader = headers.get("hasleader").is_some_and(|value| value == "true");
        let token = sent.map(|sent| bare(sent.as_bytes()));
        Self { token, connection, proxy: guard::proxy(headers), needs_leader }
    }

    pub(super) fn token(&self) -> Option<&[u8]> {
        self.token.as_deref()
    }
}

/// Who sends a request.
#[derive(Clone)]
pub(super) struct Caller {
    who: Who,
    /// The state of users and roles by which this was decided.
    auth_revision: u64,
    credentials: Credentials,
}

#[derive(Clone)]
enum Who {
    /// Whoever it is: authentication is off.
    Anyone,
    /// The bearer of the node's token.
    Operator,
    User(User),
    /// Somebody without rights, for this reason: authentication is on.
    Nobody(AuthError),
}

impl Caller {
    /// What a write is to be checked against when it is applied; nothing for an operator.
    pub(super) fn auth_revision(&self) -> Option<u64> {
        (!matches!(self.who, Who::Operator)).then_some(self.auth_revision)
    }

    /// Refuses a request without a user while authentication is on.
    pub(super) fn ensure_user(&self) -> Result<(), Refusal> {
        match &self.who {
            Who::Nobody(reason) => Err(reason.clone().into()),
            _ => Ok(()),
        }
    }

    /// Refuses all but administrators while authentication is on.
    pub(super) fn ensure_root(&self) -> Result<(), Refusal> {
        match &self.who {
            Who::User(user) if !AuthView::is_root(user) => Err(AuthError::Denied.into()),
            _ => self.ensure_user(),
        }
    }

    pub(super) fn credentials(&self) -> &Credentials {
        &self.credentials
    }

    /// The user who sends the request; none while authentication is off, and for the bearer of the node's token.
    pub(super) fn user(&self) -> Option<&User> {
        match &self.who {
            Who::User(user) => Some(user),
            _ => None,
        }
    }
}

impl Shared {
    /// Identifies the sender of a request.
    pub(super) fn caller(&self, credentials: &Credentials) -> Result<Caller, Refusal> {
        let of = |who, auth_revision| Caller { who, auth_revision, credentials: credentials.clone() };
        let Some(service) = &self.api.service else { return Ok(of(Who::Anyone, 0)) };
        let mark = service.reader().auth_mark();
        let of = |who| of(who, mark.revision);
        if !mark.is_enabled {
            return Ok(of(Who::Anyone));
        }
        let Some(sent) = &credentials.token else { return Ok(of(Who::Nobody(AuthError::NoUser))) };
        if self.api.token.as_ref().is_some_and(|token| token.matches(sent)) {
            return Ok(of(Who::Operator));
        }
        let view = service.reader().auth();
        let user = user_token::user_of(&view, sent)?;
        Ok(of(user.map_or(Who::Nobody(AuthError::BadToken), Who::User)))
    }

    /// Refuses an answer if users or roles were changed after the caller's rights were looked up.
    pub(super) fn ensure_current(&self, caller: &Caller) -> Result<(), Refusal> {
        let Some(service) = &self.api.service else { return Ok(()) };
        let mark = service.reader().auth_mark();
        let is_current = !mark.is_enabled || mark.revision == caller.auth_revision;
        if is_current { Ok(()) } else { Err(AuthError::Outdated.into()) }
    }

    /// Refuses what was read for a caller who was allowed to read it, if the caller is not allowed any more. The rights are
    /// looked up again only if users or roles were changed.
    pub(super) fn ensure_may_still_read(&self, caller: &mut Caller, range: &KeyRange) -> Result<(), Refusal> {
        if self.ensure_current(caller).is_err() {
            *caller = self.caller(&caller.credentials)?;
            self.ensure_may_read(caller, range)?;
        }
        Ok(())
    }

    pub(super) fn ensure_may_read(&self, caller: &Caller, range: &KeyRange) -> Result<(), Refusal> {
        self.ensure_may(caller, range, Access::Read)
    }

    fn ensure_may(&self, caller: &Caller, range: &KeyRange, access: Access) -> Result<(), Refusal> {
        caller.ensure_user()?;
        let Who::User(user) = &caller.who else { return Ok(()) };
        let allowed = self.service()?.reader().auth().allows(user, range, access);
        if allowed? { Ok(()) } else { Err(AuthError::Denied.into()) }
    }

    /// Refuses a write that the caller may not do.
    pub(super) async fn ensure_allowed(&self, caller: &Caller, request: &Request) -> Result<(), Refusal> {
        if !matches!(caller.who, Who::User(_)) {
            return caller.ensure_user();
        }
        match &request.op {
            Some(Op::Put(put)) => self.ensure_may_write(caller, &KeyRange::key(put.key.clone()), put.prev_kv),
            Some(Op::DeleteRange(delete)) => self.ensure_may_write(caller, &delete.range(), delete.prev_kv),
            Some(Op::Txn(txn)) => self.ensure_may_run(caller, txn),
            Some(Op::LeaseGrant(_)) => Ok(()),
            Some(Op::LeaseRevoke(revoke)) => {
                let lease = self.service()?.lease(revoke.id, true).await?;
                let mut keys = lease.into_iter().flat_map(|lease| lease.keys);
                keys.try_for_each(|key| self.ensure_may_write(caller, &KeyRange::key(key), false))
            }
            _ => caller.ensure_root(),
        }
    }

    fn ensure_may_write(&self, caller: &Caller, range: &KeyRange, reads: bool) -> Result<(), Refusal> {
        self.ensure_may(caller, range, Access::Write)?;
        if reads { self.ensure_may_read(caller, range) } else { Ok(()) }
    }

    fn ensure_may_run(&self, caller: &Caller, txn: &TxnRequest) -> Result<(), Refusal> {
        txn.compare.iter().try_for_each(|compare| self.ensure_may_read(caller, &compare.range()))?;
        txn.success.iter().chain(&txn.failure).try_for_each(|op| match &op.request {
            Some(OneOf::RequestRange(range)) => self.ensure_may_read(caller, &range.range()),
            Some(OneOf::RequestPut(put)) => {
                self.ensure_may_write(caller, &KeyRange::key(put.key.clone()), put.prev_kv)
            }
            Some(OneOf::RequestDeleteRange(delete)) => {
                self.ensure_may_write(caller, &delete.range(), delete.prev_kv)
            }
            Some(OneOf::RequestTxn(txn)) => self.ensure_may_run(caller, txn),
            None => Ok(()),
        })
    }

    /// Refuses all but administrators. While authentication is off, these are the bearer of the node's token or, if the node
    /// has none, root and the user who runs the node.
    pub(super) async fn ensure_administrator(&self, caller: &Caller) -> Result<(), Refusal> {
        if !matches!(caller.who, Who::Anyone) || self.api.token.is_some() {
            return caller.ensure_root();
        }
        let refused = guard::ensure_operator(self, &caller.credentials).await;
        refused.map_err(|refused| Status::permission_denied(refused.to_string()).into())
    }

    /// Whether a request shows a user.
    pub(super) fn knows(&self, credentials: &Credentials) -> bool {
        self.caller(credentials).is_ok_and(|caller| matches!(caller.who, Who::User(_)))
    }
}
