//! Writes an administrator's change of users, roles or clients.
//!
//! The change is refused when it is applied if its sender may have lost access meanwhile. So the holder of a
//! stolen token cannot slip in a change after the one that ends that token. A sender who still has access
//! notices nothing of that, because the change is then authorized and written again.

use aspen_model::auth_change::Change;
use aspen_model::request::Op;
use aspen_model::{AuthChange, Reply, Request};
use aspen_store::mvcc::logged::LoggedRequest;

use super::audit::describe;
use super::authenticate::Caller;
use crate::Shared;
use crate::error::ApiError;

impl Shared {
    /// Writes `change` like [`Self::write_in_turn`], with one audit record for all attempts.
    pub(crate) async fn change_access(&self, caller: &Caller, change: Change) -> Result<Reply, ApiError> {
        let (action, detail) = describe(&change);
        let written = self.write_in_turn(caller, Request::new(Op::Auth(AuthChange::new(change))).into());
        self.audit(&self.reidentify(caller)?).run(action, &detail, written).await
    }

    /// Writes a change for as long as the route's policy allows the caller. A change that another has
    /// overtaken waits for its turn, and keeps that until it succeeds or its request times out.
    pub(crate) async fn write_in_turn(
        &self,
        caller: &Caller,
        change: LoggedRequest,
    ) -> Result<Reply, ApiError> {
        let mut turn = None;
        loop {
            let current = self.authorize(caller.row.policy, caller).await?;
            match self.api.kv.write(current.stamp(change.clone())).await.map_err(ApiError::from) {
                Err(refusal) if refusal.is_outdated() => {}
                written => return Ok(written?.reply),
            }
            if turn.is_none() {
                turn = Some(caller.deadline().suspend_for(Box::pin(self.access_changes.lock())).await);
            }
            // `authorize` asks no leader for an operator, so a lagging member would log the same outdated
            // write again and again. At a member that is cut off, this also ends the wait of each later turn.
            self.refresh_unless_cut_off().await?;
        }
    }
}
