//! Decides which keys the sender of a request may read and write.
//!
//! # Invariants
//! - Permissions are checked at one auth revision (the revision of users and roles). A write is refused if
//!   the auth revision has changed by the time it is applied. A read is checked again once it is done,
//!   because this node may have lagged behind a change of permissions when the read began.
//! - A client (an identity that is admitted by its own key or token, unlike an etcd user) has its own
//!   permissions, whether authentication is on or off.

use aspen_access::needed::{NeededKeys, revealed_by};
use aspen_model::json::RightsForm;
use aspen_model::messages::authpb::User;
use aspen_model::request::Op;
use aspen_model::{AuthError, Client, KeyRange, Reply, Request};
use aspen_store::mvcc::auth::{Access, AuthView};
use aspen_store::mvcc::grants::Grants;
use aspen_store::mvcc::logged::LoggedRequest;
use futures::future::try_join_all;

use super::authenticate::{Caller, Who};
use crate::Shared;
use crate::error::ApiError;

/// Maximum number of bytes of a key that a permission error quotes.
const QUOTED_KEY_MAX_BYTES: usize = 200;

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
    pub(super) fn ensure_user(&self) -> Result<(), ApiError> {
        self.who.refusal().map_or(Ok(()), |reason| Err(reason.clone().into()))
    }

    /// Refuses a user who lacks the role root, and a caller who is `Who::Nobody`. Unlike `ensure_root`, it
    /// does not check the permissions of client identities (`Caller::clients`).
    fn ensure_root_if_user(&self) -> Result<(), ApiError> {
        match &self.who {
            Who::User(user) if !AuthView::is_root(user) => {
                Err(denied_user(user, "do this, which needs the role root"))
            }
            _ => self.ensure_user(),
        }
    }

    /// Refuses users and clients without the role root.
    pub(crate) fn ensure_root(&self) -> Result<(), ApiError> {
        self.ensure_root_if_user()?;
        self.clients()
            .find(|client| !client.is_administrator())
            .map_or(Ok(()), |client| Err(denied(client).into()))
    }
}

fn denied(client: &Client) -> AuthError {
    AuthError::ClientDenied { name: client.name.clone(), rights: RightsForm::from(client).to_string() }
}

fn denied_user(user: &User, attempt: &str) -> ApiError {
    let name = String::from_utf8_lossy(&user.name);
    let message = format!("permission denied: none of the user's roles allows '{name}' to {attempt}");
    ApiError::Denied { message, cause: Box::new(AuthError::Denied.into()) }
}

fn describe_attempt(range: &KeyRange, access: Access) -> String {
    let verb = if matches!(access, Access::Read) { "read" } else { "write" };
    if *range == KeyRange::all() {
        return format!("{verb} all keys");
    }
    let noun = if range.is_key() { "the key" } else { "the range of keys that starts at" };
    let key = String::from_utf8_lossy(&range.key[..range.key.len().min(QUOTED_KEY_MAX_BYTES)]);
    format!("{verb} {noun} '{}'", key.escape_debug())
}

/// Describes the use of a lease's key. It does not quote the key, which the caller must not learn.
fn lease_attempt() -> String {
    "use all keys of a lease".to_owned()
}

/// An identity whose permissions limit a request.
enum Holder<'c> {
    Client(&'c Client),
    User(&'c User),
}

/// The permissions of a request's sender. Each of the holders must have the permission for a key.
struct Permitted<'c> {
    caller: &'c Caller,
    holders: Vec<(Holder<'c>, Grants)>,
}

impl Permitted<'_> {
    fn ensure(&self, range: &KeyRange, access: Access) -> Result<(), ApiError> {
        self.ensure_as(range, access, || describe_attempt(range, access))
    }

    /// Like `ensure`, with an error that describes the request as `attempt`.
    fn ensure_as(
        &self,
        range: &KeyRange,
        access: Access,
        attempt: impl FnOnce() -> String,
    ) -> Result<(), ApiError> {
        let Some((holder, _)) = self.holders.iter().find(|(_, grants)| !grants.cover(range, access)) else {
            return Ok(());
        };
        self.caller.trace.note_denied_key(&range.key);
        match holder {
            Holder::User(user) => Err(denied_user(user, &attempt())),
            Holder::Client(client) => {
                let cause = Box::new(ApiError::from(denied(client)));
                Err(ApiError::Denied { message: format!("{cause}, so it may not {}", attempt()), cause })
            }
        }
    }
}

impl Shared {
    /// Fails with `AuthError::Outdated` if users, roles or clients have changed since `caller` was
    /// identified. Always succeeds if authentication is off and the caller is neither a user nor a client.
    pub(crate) fn ensure_current(&self, caller: &Caller) -> Result<(), ApiError> {
        let Some(service) = &self.api.service else { return Ok(()) };
        let mark = service.replica.reader().auth_mark();
        let rights_apply = mark.is_enabled || caller.is_user_or_client();
        let is_current = !rights_apply || mark.revision == caller.auth_revision;
        if is_current { Ok(()) } else { Err(AuthError::Outdated.into()) }
    }

    /// Checks after a read that the caller may still read `range`. The permissions are looked up again only
    /// if users, roles or clients have changed.
    pub(crate) fn ensure_may_still_read(
        &self,
        caller: &mut Caller,
        range: &KeyRange,
    ) -> Result<(), ApiError> {
        self.ensure_still(caller, |caller| self.ensure_may_read(caller, range))
    }

    /// If users, roles or clients have changed since `caller` was identified, identifies it again, runs
    /// `check` on the result, and updates `caller`. Otherwise does nothing.
    pub(crate) fn ensure_still(
        &self,
        caller: &mut Caller,
        check: impl FnOnce(&Caller) -> Result<(), ApiError>,
    ) -> Result<(), ApiError> {
        if self.ensure_current(caller).is_err() {
            let current = self.reidentify(caller)?;
            check(&current)?;
            *caller = current;
        }
        Ok(())
    }

    pub(crate) fn ensure_may_read(&self, caller: &Caller, range: &KeyRange) -> Result<(), ApiError> {
        self.ensure_may(caller, range, Access::Read)
    }

    /// Checks that the caller may make a request that concerns all keys, such as a compaction. A user needs
    /// the role root, as in etcd, and a client needs `access` to all keys.
    pub(super) fn ensure_all_keys(&self, caller: &Caller, access: Access) -> Result<(), ApiError> {
        caller.ensure_root_if_user()?;
        self.ensure_may(caller, &KeyRange::all(), access)
    }

    /// Looks up the caller's permissions, once for all keys that a request names.
    fn permitted<'c>(&self, caller: &'c Caller) -> Result<Permitted<'c>, ApiError> {
        caller.ensure_user()?;
        let mut holders = Vec::new();
        if caller.is_user_or_client() {
            let auth = self.service()?.replica.reader().auth();
            for client in caller.clients() {
                holders.push((Holder::Client(client), auth.grants_of_client(client)?));
            }
            if let Some(user) = caller.user() {
                holders.push((Holder::User(user), auth.grants(&user.roles)?));
            }
        }
        Ok(Permitted { caller, holders })
    }

    /// Refuses a client that has no write permission on any key, because such a client must not grant, renew
    /// or revoke leases.
    pub(crate) fn ensure_writer(&self, caller: &Caller) -> Result<(), ApiError> {
        self.permitted(caller)?.holders.iter().try_for_each(|(holder, grants)| match holder {
            Holder::Client(client) if !grants.cover_any(Access::Write) => Err(denied(client).into()),
            _ => Ok(()),
        })
    }

    pub(crate) fn ensure_may(
        &self,
        caller: &Caller,
        range: &KeyRange,
        access: Access,
    ) -> Result<(), ApiError> {
        self.permitted(caller)?.ensure(range, access)
    }

    /// Checks that the caller may read `keys`, which are attached to a lease.
    pub(crate) fn ensure_may_read_attached<'k>(
        &self,
        caller: &Caller,
        keys: impl IntoIterator<Item = &'k [u8]>,
    ) -> Result<(), ApiError> {
        let permitted = self.permitted(caller)?;
        let ensure = |key| permitted.ensure_as(&KeyRange::key(key), Access::Read, lease_attempt);
        keys.into_iter().try_for_each(ensure)
    }

    /// Refuses to replay a stored `reply` if it contains a key that the caller may not read. A session stores
    /// replies to answer retried writes. Sessions have no owner, so the reply may belong to another client's
    /// request.
    pub(crate) fn ensure_may_replay(&self, caller: &Caller, reply: &Reply) -> Result<(), ApiError> {
        let permitted = self.permitted(caller)?;
        revealed_by(reply).into_iter().try_for_each(|kv| {
            let attempt = || "read the stored reply of that session".to_owned();
            permitted.ensure_as(&KeyRange::owned_key(kv.key.clone()), Access::Read, attempt)
        })
    }

    /// Refuses a write that the caller may not do.
    pub(crate) async fn ensure_allowed(&self, caller: &Caller, request: &Request) -> Result<(), ApiError> {
        caller.trace.note_write(request);
        if !caller.is_user_or_client() {
            return caller.ensure_user();
        }
        let permitted = self.permitted(caller)?;
        let mut needed = NeededKeys::new(|range: &KeyRange, access| permitted.ensure(range, access));
        match &request.op {
            Some(Op::Put(put)) => needed.put(put)?,
            Some(Op::DeleteRange(delete)) => needed.delete(delete)?,
            Some(Op::Txn(txn)) => needed.txn(txn)?,
            Some(Op::Compaction(_) | Op::HistoryPurge(_)) => self.ensure_all_keys(caller, Access::Write)?,
            Some(Op::LeaseGrant(_)) => self.ensure_writer(caller)?,
            Some(Op::LeaseRevoke(revoke)) => {
                self.ensure_writer(caller)?;
                // Revoking a lease deletes its keys. Catch up with the leader first, so that the permission
                // check sees all of those keys.
                Box::pin(self.service()?.state.catch_up()).await?;
                needed.leases.insert(revoke.id);
            }
            _ => caller.ensure_root()?,
        }
        for lease in needed.leases {
            self.ensure_lease(&permitted, lease, Access::Write).await?;
        }
        Ok(())
    }

    /// Checks that the caller may write every key that is attached to `lease`. The lease's keys are read from
    /// this node's state, which may lag behind the leader.
    pub(crate) async fn ensure_may_use_lease(&self, caller: &Caller, lease: i64) -> Result<(), ApiError> {
        self.ensure_lease(&self.permitted(caller)?, lease, Access::Write).await
    }

    /// Checks that the caller may read every key that is attached to one of `leases`.
    pub(crate) async fn ensure_may_list(&self, caller: &Caller, leases: &[i64]) -> Result<(), ApiError> {
        let permitted = self.permitted(caller)?;
        for batch in leases.chunks(LISTED_LEASES_BATCH_COUNT) {
            let checks: Vec<_> =
                batch.iter().map(|id| self.ensure_lease(&permitted, *id, Access::Read)).collect();
            try_join_all(checks).await?;
        }
        Ok(())
    }

    async fn ensure_lease(
        &self,
        permitted: &Permitted<'_>,
        lease: i64,
        access: Access,
    ) -> Result<(), ApiError> {
        for (_, grants) in &permitted.holders {
            if !grants.cover(&KeyRange::all(), access)
                && let Some(key) =
                    Box::pin(self.service()?.leases.denied_key(lease, grants.clone(), access)).await?
            {
                permitted.ensure_as(&KeyRange::owned_key(key), access, lease_attempt)?;
            }
        }
        Ok(())
    }

    /// Returns the key ranges for which `access` is granted to the caller's user or to any of the caller's
    /// client identities. Empty if the caller has neither.
    pub(crate) fn granted_ranges(&self, caller: &Caller, access: Access) -> Result<Vec<KeyRange>, ApiError> {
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
}
