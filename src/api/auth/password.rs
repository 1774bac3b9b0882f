//! Hashes and verifies passwords.
//!
//! A new password is hashed with bcrypt if possible. etcd verifies only bcrypt, so the password then also
//! works in an etcd that is restored from this cluster. Argon2 is used for passwords that bcrypt would
//! truncate, and in clusters with a member that can verify only Argon2.

use argon2::Argon2;
use argon2::password_hash::phc::PasswordHash;
use argon2::password_hash::{PasswordHasher, PasswordVerifier};
use aspen_model::ClusterVersion;
use aspen_store::runtime;
use bytes::Bytes;
use tokio::sync::{Semaphore, SemaphorePermit};
use tonic::Status;

/// Maximum number of passwords that are hashed concurrently. Each hash occupies a core for a moment, and
/// takes 19 MiB with Argon2. Unauthenticated clients can cause this work by trying to log in.
pub(super) const HASHINGS_MAX_COUNT: usize = 2;

static HASHINGS: Semaphore = Semaphore::const_new(HASHINGS_MAX_COUNT);

/// The work factor of new bcrypt hashes, which is etcd's default.
const BCRYPT_COST: u32 = 10;

/// Highest bcrypt cost of a stored hash that this node verifies. Verifying at this cost takes several
/// seconds, during which other logins wait, and each higher cost doubles the time.
const BCRYPT_MAX_COST: u32 = 16;

/// bcrypt ignores input beyond this length, which includes the password's terminating zero.
const BCRYPT_INPUT_MAX_BYTES: usize = 72;

/// Length of a password salt. bcrypt requires 16 bytes, and Argon2 recommends the same.
pub(super) const SALT_BYTES: usize = 16;

/// Hashes a new password with a random salt. Uses bcrypt if the cluster `version` and the password's length
/// allow it, and Argon2 otherwise.
pub(crate) async fn hash(password: String, version: ClusterVersion) -> Result<String, Status> {
    hash_with_salt(password, rand::random(), version).await
}

/// Like [`hash`], with a given salt that must not have been used before.
pub(super) async fn hash_with_salt(
    password: String,
    salt: [u8; SALT_BYTES],
    version: ClusterVersion,
) -> Result<String, Status> {
    off_thread(move || hash_now(&password, salt, version)).await?.map_err(Status::internal)
}

/// Extracts the salt from a bcrypt or Argon2 hash. Returns `None` if the hash is invalid.
pub(super) fn salt_of(hash: &[u8]) -> Option<[u8; SALT_BYTES]> {
    let hash = str::from_utf8(hash).ok()?;
    match hash.parse::<bcrypt::HashParts>() {
        Ok(parts) => Some(parts.get_salt_raw()),
        Err(_) => PasswordHash::new(hash).ok()?.salt?.first_chunk().copied(),
    }
}

/// Hashes a password with bcrypt, so that etcd can verify it. As in etcd, only the first 72 bytes of the
/// password count.
pub(crate) async fn hash_for_etcd(password: String) -> Result<String, Status> {
    let hashed = off_thread(move || bcrypt::hash(password, BCRYPT_COST)).await?;
    hashed.map_err(|error| Status::internal(error.to_string()))
}

/// Whether `password` matches `hash`. For a user who has no password or does not exist, pass an empty `hash`,
/// which never matches.
pub(crate) async fn verify(password: String, hash: Bytes, version: ClusterVersion) -> Result<bool, Status> {
    off_thread(move || verify_now(&password, &hash, version)).await
}

/// Whether `hash` is a bcrypt hash, the only kind that etcd can verify.
pub(crate) fn is_bcrypt(hash: &[u8]) -> bool {
    hash.starts_with(b"$2")
}

async fn off_thread<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T, Status> {
    HashingPermit::acquire().await.run(work).await
}

/// The permission to hash one password.
pub(super) struct HashingPermit(SemaphorePermit<'static>);

impl HashingPermit {
    pub(super) async fn acquire() -> Self {
        Self(HASHINGS.acquire().await.expect("the semaphore is never closed"))
    }

    /// Starts `work` on a blocking thread at the first poll.
    pub(super) async fn run<T: Send + 'static>(
        self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Status> {
        let Self(permit) = self;
        // The blocking work owns the permit, because the work continues even if the client gives up.
        let done = runtime::blocking(move || {
            let _permit = permit;
            work()
        });
        done.await.map_err(|error| Status::internal(error.to_string()))
    }
}

fn hash_now(password: &str, salt: [u8; SALT_BYTES], version: ClusterVersion) -> Result<String, String> {
    if version >= ClusterVersion::THIRD && password.len() < BCRYPT_INPUT_MAX_BYTES {
        let hashed = bcrypt::hash_with_salt(password, BCRYPT_COST, salt);
        return hashed.map(|hash| hash.to_string()).map_err(|error| error.to_string());
    }
    let hashed = Argon2::default().hash_password_with_salt(password.as_bytes(), &salt);
    hashed.map(|hash| hash.to_string()).map_err(|error| error.to_string())
}

/// Like [`verify`], on the calling thread.
pub(super) fn verify_now(password: &str, hash: &[u8], version: ClusterVersion) -> bool {
    let hash = str::from_utf8(hash).unwrap_or_default();
    if let Ok(parts) = hash.parse::<bcrypt::HashParts>() {
        let cost = parts.get_cost();
        if cost <= BCRYPT_MAX_COST {
            return bcrypt::verify(password, hash).unwrap_or(false);
        }
        tracing::warn!(
            "refused a login: the user's password has bcrypt cost {cost}, and the limit is {BCRYPT_MAX_COST}. Set the password again"
        );
    } else if let Ok(hash) = PasswordHash::new(hash) {
        return Argon2::default().verify_password(password.as_bytes(), &hash).is_ok();
    }
    // There is no usable hash, for example because the user does not exist. Hash the password anyway: that
    // takes as long as verifying, so the response time does not reveal which users exist.
    hash_now(password, rand::random(), version).ok();
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    const NEW: ClusterVersion = ClusterVersion::THIRD;

    #[test]
    fn new_password_gets_bcrypt_unless_a_member_or_its_length_rules_that_out() {
        let long = "x".repeat(BCRYPT_INPUT_MAX_BYTES);
        for (password, version, bcrypt) in
            [("pw", NEW, true), ("pw", ClusterVersion::SECOND, false), (&long, NEW, false)]
        {
            let hash = hash_now(password, [7; SALT_BYTES], version).unwrap().into_bytes();
            assert_eq!(salt_of(&hash), Some([7; SALT_BYTES]));
            assert_eq!(is_bcrypt(&hash), bcrypt, "{password} in version {version}");
            assert!(verify_now(password, &hash, NEW));
            assert!(!verify_now(&format!("{password}x"), &hash, NEW));
        }
    }

    #[test]
    fn hash_that_is_missing_invalid_or_too_costly_matches_nothing() {
        let cheap = bcrypt::hash("", 4).unwrap();
        assert!(verify_now("", cheap.as_bytes(), NEW));
        for hash in [b"", &b"\xff"[..], &cheap.as_bytes()[..59], cheap.replace("$04$", "$31$").as_bytes()] {
            assert!(!verify_now("", hash, NEW), "{}", hash.escape_ascii());
        }
    }
}
