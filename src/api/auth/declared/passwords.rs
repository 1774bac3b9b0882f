//! Caches the slow computations on this node's declared passwords: new hashes, and whether each password
//! matches its stored hash. A password is verified only once against each stored hash.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use aspen_access::declared::{Declared, Password};
use aspen_model::messages::authpb::User;
use aspen_model::{ClusterVersion, NodeId};
use bytes::Bytes;
use rand::seq::SliceRandom;
use tonic::Status;

use super::salt::Salt;
use crate::auth::password;

/// Maximum number of passwords that one reconciliation round hashes, and also the maximum that it verifies.
/// Hashing that many in sequence takes about a second.
const ROUND_HASHES_MAX_COUNT: usize = 16;

#[derive(Default)]
pub(super) struct Passwords {
    pub(super) by_user: BTreeMap<String, Known>,
    round: u64,
}

pub(super) struct Known {
    password: Password,
    /// The password hash that the cluster stores for the user. It is empty if there is none.
    stored: Bytes,
    /// The reconciliation round (`Passwords::round`) in which `password` or `stored` last changed.
    changed_in: u64,
    /// Whether `password` matches `stored`, or `None` until that is verified.
    pub(super) matches: Option<bool>,
    /// A hash of the password that is yet to be stored.
    pub(super) new_hash: Option<String>,
}

impl Known {
    pub(super) fn stored_salt(&self) -> Option<Salt> {
        Salt::of(&self.stored)
    }
}

impl Passwords {
    /// Records the current declared passwords and stored hashes. If either has changed for a user, the cached
    /// results that depend on it are dropped.
    pub(super) fn observe(&mut self, declared: &Declared, users: &BTreeMap<String, User>) {
        self.round += 1;
        let mut before = std::mem::take(&mut self.by_user);
        for (name, user) in &declared.users {
            let Some(password) = user.password.clone() else { continue };
            let stored = users.get(name).map(|user| user.password.clone()).unwrap_or_default();
            let known = match before.remove(name).filter(|known| known.password == password) {
                Some(known) if known.stored == stored => known,
                outdated => {
                    let is_own = outdated.and_then(|known| known.new_hash).is_some_and(|hash| stored == hash);
                    let matches = (is_own || Salt::of(&stored).is_none()).then_some(is_own);
                    Known { password, stored, changed_in: self.round, matches, new_hash: None }
                }
            };
            self.by_user.insert(name.clone(), known);
        }
    }

    /// Returns an ID for each stored password hash whose verification result equals `matches`. `Some(true)`
    /// selects hashes that match their declared password, `Some(false)` those that do not, and `None` those
    /// not verified yet. The ID is a digest of the hash's salt, as used in members' reports.
    pub(super) fn stamps(&self, matches: Option<bool>) -> BTreeSet<u32> {
        let with_result = self.by_user.values().filter(|known| known.matches == matches);
        with_result.filter_map(Known::stored_salt).map(Salt::stamp).collect()
    }

    /// Hashes the declared passwords of up to `ROUND_HASHES_MAX_COUNT` of `users`, and caches each result in
    /// `new_hash`. The users are chosen at random, so that the members share the work.
    pub(super) async fn hash_some(
        &mut self,
        mut users: Vec<String>,
        own: NodeId,
        version: ClusterVersion,
    ) -> Result<(), Status> {
        users.shuffle(&mut rand::rng());
        users.truncate(ROUND_HASHES_MAX_COUNT);
        for name in users {
            let known = self.by_user.get_mut(&name).expect("the plan names only users with a password");
            let text = known.password.expose().to_owned();
            known.new_hash = Some(password::hash_with_salt(text, Salt::generate(own).0, version).await?);
        }
        Ok(())
    }

    /// Checks up to `ROUND_HASHES_MAX_COUNT` unverified declared passwords against their stored hashes, and
    /// caches the results. The most recently changed go first, so that they do not wait behind the backlog
    /// that a node has after it starts.
    pub(super) async fn verify_some(&mut self, version: ClusterVersion) -> Result<(), Status> {
        let mut due: Vec<_> = self.by_user.values_mut().filter(|known| known.matches.is_none()).collect();
        due.sort_by_key(|known| Reverse(known.changed_in));
        due.truncate(ROUND_HASHES_MAX_COUNT);
        for known in due {
            let text = known.password.expose().to_owned();
            known.matches = Some(password::verify(text, known.stored.clone(), version).await?);
        }
        Ok(())
    }
}
