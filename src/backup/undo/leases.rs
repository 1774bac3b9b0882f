//! Asks the cluster which leases still exist, and caches the answers. An outdated answer is safe, because the
//! cluster refuses a put whose lease has expired or was revoked.

use std::collections::{HashMap, HashSet};

use aspen_client::{ClientError, KvClient};
use aspen_model::code;

/// Maximum number of leases whose lookup result (ended or not) is cached. A full cache takes about 2 MiB.
const ANSWERS_MAX_COUNT: usize = 100_000;

pub(super) enum Leases {
    /// Nothing has been fetched from the cluster yet, because no key with a lease has been checked.
    Unknown,
    /// The IDs of all leases in the cluster, fetched once. The set is bounded, because the cluster limits the
    /// number of leases.
    Listed(HashSet<u64>),
    /// Leases are looked up one at a time. The map caches, for each lease ID, whether that lease has expired
    /// or was revoked.
    Queried(HashMap<u64, bool>),
}

impl Leases {
    pub(super) fn queried() -> Self {
        Self::Queried(HashMap::new())
    }

    /// Whether this lease has expired or was revoked. `lease` is 0 for a key without a lease, which returns
    /// false.
    pub(super) async fn has_ended(&mut self, client: &KvClient, lease: i64) -> Result<bool, ClientError> {
        let lease = lease.cast_unsigned();
        loop {
            match self {
                _ if lease == 0 => return Ok(false),
                Self::Unknown => *self = Self::list(client).await?,
                Self::Listed(existing) => return Ok(!existing.contains(&lease)),
                Self::Queried(answers) => {
                    if let Some(has_ended) = answers.get(&lease) {
                        return Ok(*has_ended);
                    }
                    if answers.len() == ANSWERS_MAX_COUNT {
                        answers.clear();
                    }
                    answers.insert(lease, query(client, lease).await?);
                }
            }
        }
    }

    async fn list(client: &KvClient) -> Result<Self, ClientError> {
        match client.leases().await {
            Ok(leases) => Ok(Self::Listed(leases.into_iter().collect())),
            // Listing all leases needs permission to read the keys of all leases. Without that permission,
            // query each lease separately.
            Err(error) if error.code() == code::PERMISSION_DENIED => Ok(Self::queried()),
            Err(error) if error.code() == code::UNSUPPORTED_BY_BACKEND => Ok(Self::Listed(HashSet::new())),
            Err(error) => Err(error),
        }
    }
}

/// Asks the cluster about one lease, and returns true if it no longer exists, because it has expired or was
/// revoked.
async fn query(client: &KvClient, lease: u64) -> Result<bool, ClientError> {
    match client.lease(lease).await {
        Ok(_) => Ok(false),
        Err(error) if error.code() == code::LEASE_NOT_FOUND => Ok(true),
        Err(error) => Err(error),
    }
}
