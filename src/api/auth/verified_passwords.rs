//! Checks the passwords of logins, and remembers the right ones so that a repeated login needs no slow hash.
//! etcd's Go client logs in again for each stream that it opens.
//!
//! # Invariants
//! - The table holds a MAC of the password and its stored hash, so an entry matches nothing once that hash
//!   has changed. The MAC's key is random, and exists only in memory.
//! - A guess costs a complete slow hash. A caller can tell from the missing quick answer that its guess was
//!   wrong, so the lookup waits for the same permits as the hash, and the hash keeps them even if the caller
//!   hangs up.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use aspen_model::ClusterVersion;
use aspen_model::messages::authpb::User;
use aspen_store::memory::fair_queue::Permit;
use aspen_store::mutex::lock_anyway;
use lru::LruCache;
use tokio::time::Instant;
use tonic::Status;

use super::password::{HashingPermit, verify_now};

/// The most users whose password is remembered. They take under 1 MiB. The oldest entry is forgotten first.
const VERIFIED_USERS_MAX_COUNT: usize = 4_096;

/// How long a verified password is remembered. A user who keeps logging in costs one slow hash in this time.
const VERIFIED_TTL_MS: u64 = 60 * 60 * 1_000;

/// The passwords that this member has verified. Clones share the table.
#[derive(Clone)]
pub(crate) struct VerifiedPasswords {
    key: [u8; 32],
    /// The table is indexed by a hash of the user's name, because names can be long.
    by_user: Arc<Mutex<LruCache<blake3::Hash, Verified>>>,
}

struct Verified {
    mac: blake3::Hash,
    at: Instant,
}

impl Default for VerifiedPasswords {
    fn default() -> Self {
        // `remember` enforces the limit, because a bounded `LruCache` allocates its whole index at once.
        Self { key: rand::random(), by_user: Arc::new(Mutex::new(LruCache::unbounded())) }
    }
}

impl VerifiedPasswords {
    /// Whether `password` is the password of `user`, which is `None` if no such user exists. `turn` is the
    /// login's permit from the login queue.
    pub(crate) async fn verify(
        &self,
        turn: Permit,
        user: Option<&User>,
        password: String,
        version: ClusterVersion,
    ) -> Result<bool, Status> {
        let (name, stored) = user.map_or_default(|user| (user.name.clone(), user.password.clone()));
        let mac = self.mac_of(&stored, &password);
        let hashing = HashingPermit::acquire().await;
        // Nothing may be awaited between this lookup and the start of the hash, or a caller could cancel the
        // hash.
        if self.contains(&name, mac, Instant::now()) {
            return Ok(true);
        }
        let table = self.clone();
        let check = move || {
            let _turn = turn;
            let is_right = verify_now(&password, &stored, version);
            if is_right {
                table.remember(&name, mac, Instant::now());
            }
            is_right
        };
        hashing.run(check).await
    }

    fn mac_of(&self, stored: &[u8], password: &str) -> blake3::Hash {
        let mut hasher = blake3::Hasher::new_keyed(&self.key);
        hasher.update(&(stored.len() as u64).to_be_bytes()).update(stored).update(password.as_bytes());
        hasher.finalize()
    }

    /// Removes the expired entries, and then looks up the user `name`.
    fn contains(&self, name: &[u8], mac: blake3::Hash, now: Instant) -> bool {
        let ttl = Duration::from_millis(VERIFIED_TTL_MS);
        let mut by_user = lock_anyway(&self.by_user);
        while by_user.peek_lru().is_some_and(|(_, oldest)| oldest.at + ttl <= now) {
            by_user.pop_lru();
        }
        // Comparing `blake3::Hash` values takes constant time.
        by_user.peek(&blake3::hash(name)).is_some_and(|verified| verified.mac == mac)
    }

    fn remember(&self, name: &[u8], mac: blake3::Hash, now: Instant) {
        let mut by_user = lock_anyway(&self.by_user);
        by_user.put(blake3::hash(name), Verified { mac, at: now });
        if by_user.len() > VERIFIED_USERS_MAX_COUNT {
            by_user.pop_lru();
        }
    }
}

#[cfg(test)]
mod tests {
    use aspen_store::memory::fair_queue::{FairQueue, Flow};

    use super::*;

    fn ann(password: &str) -> User {
        User { name: "ann".into(), password: bcrypt::hash(password, 4).unwrap().into(), ..User::default() }
    }

    /// The runtime has one blocking thread. While the test occupies it, no slow hash can finish.
    #[test]
    fn only_a_verified_password_needs_no_hash_and_an_abandoned_guess_keeps_its_turn() {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_time()
            .max_blocking_threads(1)
            .build()
            .unwrap();
        runtime.block_on(async {
            let (table, turns, user) = (VerifiedPasswords::default(), FairQueue::new(1, 1), ann("right"));
            let timeout = Duration::from_secs(60);
            let verify = async |user: Option<&User>, password: &str| {
                let turn = turns.acquire(Flow(1), 1, timeout).await.unwrap();
                let verified = table.verify(turn, user, password.to_owned(), ClusterVersion::THIRD);
                tokio::time::timeout(timeout, verified).await.unwrap().unwrap()
            };
            assert!(verify(Some(&user), "right").await);
            for _ in 0..2 {
                assert!(!verify(Some(&user), "wrong").await);
            }
            assert!(!verify(Some(&ann("new")), "right").await, "the password was changed");
            assert!(!verify(None, "right").await, "the user was deleted");

            let (release, released) = std::sync::mpsc::channel::<()>();
            let occupied = tokio::task::spawn_blocking(move || released.recv());
            assert!(verify(Some(&user), "right").await);
            tokio::task::yield_now().await;
            let mut guess = Box::pin(verify(Some(&user), "wrong"));
            assert!(futures::poll!(&mut guess).is_pending());
            drop(guess);
            assert!(turns.try_acquire(1).is_none(), "the next guess must wait for this one's hash");
            release.send(()).unwrap();
            occupied.await.unwrap().unwrap();
            assert!(verify(Some(&user), "right").await);
        });
    }

    #[test]
    fn a_full_table_forgets_its_oldest_entry_and_all_entries_expire() {
        let (table, now) = (VerifiedPasswords::default(), Instant::now());
        let mac = table.mac_of(b"stored", "right");
        for number in 0..=VERIFIED_USERS_MAX_COUNT {
            table.remember(&number.to_be_bytes(), mac, now);
        }
        let contains = |number: usize, after_ms| {
            table.contains(&number.to_be_bytes(), mac, now + Duration::from_millis(after_ms))
        };
        assert!(!contains(0, 0));
        assert!(contains(1, VERIFIED_TTL_MS - 1));
        assert!(!contains(1, VERIFIED_TTL_MS));
        assert!(lock_anyway(&table.by_user).is_empty());
    }
}
