//! The relay pass: a proof that a node holds a join ticket. A relay accepts it from a joining node whose key
//! it does not know yet.

use aspen_model::{PublicKey, SecretHash};
use data_encoding::HEXLOWER;
use sha2::{Digest, Sha256};
use subtle::ConstantTimeEq;

use crate::ticket::join::JoinTicket;

/// The prefix of the bytes that are hashed into a relay pass, so that a pass differs from every hash made for
/// another purpose. It must stay stable.
const DOMAIN: &[u8] = b"aspen relay pass 1";

/// Proves to a relay that the node with a given public key holds a join ticket. The pass may cross the
/// network unencrypted, because it is useless with any other key, and the ticket's secret cannot be derived
/// from it.
#[derive(Clone, PartialEq, Eq, derive_more::Debug)]
#[debug("RelayPass")]
pub struct RelayPass(String);

impl RelayPass {
    /// Derives the pass with which the node that has `key` proves that it holds `ticket`.
    pub fn of(ticket: &JoinTicket, key: &PublicKey) -> Self {
        Self::new(&ticket.secret.hash(), key)
    }

    pub(crate) fn new(hash: &SecretHash, key: &PublicKey) -> Self {
        let digest = Sha256::new().chain_update(DOMAIN).chain_update(hash.0).chain_update(key.0).finalize();
        Self(HEXLOWER.encode(&digest))
    }

    pub(crate) fn as_str(&self) -> &str {
        &self.0
    }

    /// Whether `shown`, the pass that a caller presented, is valid for the caller's `key` and any one of
    /// `tickets`.
    pub(crate) fn is_good(shown: &str, key: &PublicKey, tickets: &[SecretHash]) -> bool {
        tickets.iter().any(|hash| bool::from(Self::new(hash, key).0.as_bytes().ct_eq(shown.as_bytes())))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pass_is_good_with_its_key_and_its_ticket_alone() {
        let (ticket, other_ticket) = (SecretHash([1; 32]), SecretHash([2; 32]));
        let (key, other_key) = (PublicKey([3; 32]), PublicKey([4; 32]));
        let pass = RelayPass::new(&ticket, &key);
        assert!(RelayPass::is_good(pass.as_str(), &key, &[other_ticket, ticket]));
        assert!(!RelayPass::is_good(pass.as_str(), &other_key, &[other_ticket, ticket]));
        assert!(!RelayPass::is_good(pass.as_str(), &key, &[other_ticket]));
        assert!(!RelayPass::is_good(pass.as_str(), &key, &[]));
        assert!(!RelayPass::is_good("", &key, &[ticket]));
    }
}
