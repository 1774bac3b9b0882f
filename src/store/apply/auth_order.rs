//! Decides whether a write was authorized under permissions that no longer hold.
//!
//! A write carries the auth revision at which its sender was authorized, and is refused at any other. That
//! alone would make parallel changes of users and roles refuse each other. So from cluster version 7 on, an
//! administrator's change is applied if each change since its revision has left all administrators their
//! access. The log then orders the changes, whichever members they arrive at.
//!
//! # Invariants
//!
//! A change counts as harmless only if `spares_administrators` says so. Any other rise of the auth revision,
//! such as that of a restore, ends the [`Streak`] without having to know of it.

use aspen_model::auth_change::Change;
use aspen_model::request::Op;
use aspen_model::{ClusterVersion, ROOT};
use serde::{Deserialize, Serialize};

use super::Applier;
use crate::mvcc::auth::{self, AuthView};
use crate::mvcc::error::StateError;
use crate::mvcc::logged::{LoggedRequest, Operation};
use crate::mvcc::table::Table;
use crate::mvcc::{admissions, head};

/// The key of the streak's row in `Table::Meta`. It must stay stable.
const STREAK: &[u8] = b"harmless_auth_changes";

/// The auth revisions between which no administrator has lost access. It is stored from cluster version 7 on,
/// and must stay stable.
#[derive(Clone, Copy, Serialize, Deserialize)]
struct Streak {
    first: u64,
    last: u64,
}

impl Applier<'_> {
    /// Whether the write must be refused, because its sender may have lost the permission for it.
    pub(super) fn is_outdated(&self, logged: &LoggedRequest) -> Result<bool, StateError> {
        let (request, auth) = (&logged.request, self.head.auth);
        let Some(seen) = request.auth_revision.filter(|seen| *seen != auth.revision) else {
            return Ok(false);
        };
        if !auth.is_enabled && !request.is_of_client {
            return Ok(false);
        }
        // Only administrators may send these operations. A change without an author comes from a member's
        // settings, and was planned for exactly the users and roles of its revision.
        let is_of_administrator = !logged.trailer.author.is_empty()
            && matches!(
                logged.operation(),
                Operation::Released(Op::Auth(_)) | Operation::RotateToken(_) | Operation::ChangeRights(_)
            );
        Ok(!is_of_administrator || !(self.streak_start()?..auth.revision).contains(&seen))
    }

    /// Returns the streak's first revision as it will be once `change` has been applied, or `None` if the
    /// change ends the streak.
    pub(super) fn streak_through(&self, change: &Change) -> Result<Option<u64>, StateError> {
        let is_kept = admissions::cluster_version(self.tables)? >= ClusterVersion::SEVENTH
            && self.spares_administrators(change)?;
        is_kept.then(|| self.streak_start()).transpose()
    }

    /// Records that no administrator has lost access from the auth revision `first` up to the current one.
    pub(super) fn extend_streak(&mut self, first: u64) {
        self.tables.put_header(Table::Meta, STREAK, &Some(Streak { first, last: self.head.auth.revision }));
    }

    /// The earliest auth revision whose administrators all still have their access.
    fn streak_start(&self) -> Result<u64, StateError> {
        let current = self.head.auth.revision;
        let streak: Option<Streak> = head::load(self.tables, STREAK)?;
        Ok(streak.filter(|streak| streak.last == current).map_or(current, |streak| streak.first))
    }

    /// Whether every sender who may administer the cluster before `change` may still do so afterwards, with
    /// the same credential.
    fn spares_administrators(&self, change: &Change) -> Result<bool, StateError> {
        let is_ordinary = |name| {
            auth::user(self.tables, name).map(|user| user.is_none_or(|user| !AuthView::is_root(&user)))
        };
        Ok(match change {
            Change::AddUser(_)
            | Change::AddRole(_)
            | Change::AddClient(_)
            | Change::GrantRole(_)
            // The role root allows everything, whatever permissions it lists.
            | Change::GrantPermission(_)
            | Change::RevokePermission(_) => true,
            Change::DeleteRole(delete) => delete.role != ROOT,
            Change::RevokeRole(revoke) => revoke.role != ROOT,
            Change::DeleteUser(delete) => is_ordinary(&delete.name)?,
            Change::ChangePassword(change) => is_ordinary(&change.name)?,
            Change::RevokeClient(revoke) => {
                auth::client(self.tables, &revoke.name)?.is_none_or(|client| !client.is_administrator())
            }
            Change::Enable(_) | Change::Disable(_) | Change::RedeemClientTicket(_) => false,
        })
    }
}
