//! Decides when a login expires. It is valid on every member for a day, and after that on each member that
//! has accepted it within the last day. Many of etcd's clients log in only once, because etcd keeps a login
//! that is in use.
//!
//! # Invariants
//!
//! - The table only postpones the expiry of verified tokens. It never makes a token valid after a new
//!   password.
//! - A refused use extends nothing.
//! - The table is in memory, and holds at most `USED_LOGINS_MAX_COUNT` logins.

use std::sync::Mutex;

use aspen_store::mutex::lock_anyway;
use lru::LruCache;

use super::user_token::Login;

/// How long a token stays valid after it was issued, or after this member last accepted it.
const TOKEN_TTL_MS: u64 = 24 * 60 * 60 * 1_000;

/// The most logins whose last use is remembered. They take under 2 MiB. The least recently used one is
/// forgotten first.
const USED_LOGINS_MAX_COUNT: usize = 16_384;

/// A use this soon after the login is not remembered, because it would hardly extend the login. Scripts that
/// log in for each command therefore push no other login out of the table.
const FRESH_LOGIN_MS: u64 = 10_000;

/// The cluster's time at which this member last accepted each login.
pub(crate) struct UsedLogins(Mutex<LruCache<[u8; 16], u64>>);

impl Default for UsedLogins {
    fn default() -> Self {
        // `accept` enforces the limit, because a bounded `LruCache` allocates its whole index at once.
        Self(Mutex::new(LruCache::unbounded()))
    }
}

impl UsedLogins {
    /// Returns whether `login` is still valid at `now_ms`. If it is, this use extends it.
    pub(super) fn accept(&self, login: Login, now_ms: u64) -> bool {
        if now_ms.abs_diff(login.issued_at_ms) < FRESH_LOGIN_MS {
            return true;
        }
        // A time far in the future does not count either. Otherwise a token from a clock that is far ahead
        // would stay valid until that date.
        let is_recent = |at_ms: &u64| now_ms.abs_diff(*at_ms) < TOKEN_TTL_MS;
        let mut used = lock_anyway(&self.0);
        if !is_recent(&login.issued_at_ms) && !used.peek(&login.id).is_some_and(is_recent) {
            return false;
        }
        used.put(login.id, now_ms);
        while used.len() > USED_LOGINS_MAX_COUNT
            || used.peek_lru().is_some_and(|(_, at_ms)| !is_recent(at_ms))
        {
            used.pop_lru();
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY_MS: u64 = TOKEN_TTL_MS;

    fn login(number: usize, issued_at_ms: u64) -> Login {
        Login { id: (number as u128).to_be_bytes(), issued_at_ms }
    }

    #[test]
    fn a_login_lasts_until_a_day_after_its_last_use_on_this_member() {
        let logins = UsedLogins::default();
        let mut now_ms = 0;
        for _ in 0..5 * 365 {
            now_ms += DAY_MS - 1;
            assert!(logins.accept(login(1, 0), now_ms));
        }
        assert!(!logins.accept(login(2, 0), now_ms), "another login");
        assert!(!UsedLogins::default().accept(login(1, 0), now_ms), "another member");
        assert!(!logins.accept(login(1, 0), now_ms - DAY_MS), "a use in the future");
        for _ in 0..2 {
            assert!(!logins.accept(login(1, 0), now_ms + DAY_MS));
        }
    }

    #[test]
    fn a_full_table_forgets_the_least_recently_used_login_and_empties_after_a_day() {
        let logins = UsedLogins::default();
        let count = || logins.0.lock().unwrap().len();
        for number in 1..=USED_LOGINS_MAX_COUNT {
            assert!(logins.accept(login(number, 0), DAY_MS / 2));
            assert!(logins.accept(login(0, 0), DAY_MS / 2));
        }
        assert_eq!(count(), USED_LOGINS_MAX_COUNT);
        assert!(
            logins.accept(login(usize::MAX, DAY_MS), DAY_MS + 1),
            "a single command, which takes no slot"
        );
        assert_eq!([0, 1, 2].map(|number| logins.accept(login(number, 0), DAY_MS)), [true, false, true]);
        assert!(logins.accept(login(0, 0), 2 * DAY_MS - 1));
        assert_eq!(count(), 2);
    }
}
