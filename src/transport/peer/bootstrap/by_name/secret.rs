//! The cluster's shared secret, and the proofs by which a node shows that it knows the secret.
//!
//! A proof is an HMAC-SHA-256 with the secret as its key. Its input is the sender's role (caller or callee) and 32 bytes from
//! the connection's TLS exporter (RFC 8446, section 7.5). The exporter depends on the whole handshake, so a proof is valid on no
//! other connection. The role keeps a callee from echoing the caller's proof as its own. The secret itself is never sent, and no
//! key is derived from it.

use iroh::endpoint::{Connection, ConnectionState};
use ring::hmac;
use subtle::ConstantTimeEq;

/// The label that is passed to the TLS exporter to get the bytes that a proof covers. It must stay stable.
const EXPORTER_LABEL: &[u8] = b"EXPORTER-aspen-cluster-secret";

/// The secret that all nodes of a cluster share.
#[derive(Clone, derive_more::Debug)]
#[debug("ClusterSecret")]
pub struct ClusterSecret(hmac::Key);

/// Which end of the connection computes a proof of the secret. The numbers are part of the proof, and must stay stable.
#[derive(Clone, Copy, Debug)]
pub(super) enum Role {
    Caller = 1,
    Callee = 2,
}

/// Keying material exported from one TLS connection, which only its two ends know. It ties a proof of the secret to that connection.
pub(super) struct Binding([u8; 32]);

impl Binding {
    pub(super) fn of(connection: &Connection) -> Self {
        Self::so_far(connection).expect("the handshake is complete, and TLS exports 32 bytes")
    }

    /// Exports the TLS keying material of `connection`, or returns `None` if its handshake is not complete yet.
    pub(super) fn so_far(connection: &Connection<impl ConnectionState>) -> Option<Self> {
        let mut bytes = [0; 32];
        connection.export_keying_material(&mut bytes, EXPORTER_LABEL, &[]).ok().map(|()| Self(bytes))
    }
}

impl ClusterSecret {
    /// Creates a `ClusterSecret` from the raw bytes of the secret.
    pub fn new(secret: &[u8]) -> Self {
        Self(hmac::Key::new(hmac::HMAC_SHA256, secret))
    }

    /// Returns a 16-bit fingerprint of the secret, by which members check that they have the same secret. Sixteen bits are too
    /// few for an attacker to confirm a guessed secret.
    pub fn check(&self) -> u16 {
        u16::from_be_bytes(
            *hmac::sign(&self.0, b"check").as_ref().first_chunk().expect("SHA-256 has 32 bytes"),
        )
    }

    pub(super) fn prove(&self, role: Role, binding: &Binding) -> [u8; 32] {
        let tag = hmac::sign(&self.0, &[&[role as u8], &binding.0[..]].concat());
        tag.as_ref().try_into().expect("SHA-256 has 32 bytes")
    }

    pub(super) fn accepts(&self, proof: &[u8; 32], role: Role, binding: &Binding) -> bool {
        self.prove(role, binding).ct_eq(proof).into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_proof_is_valid_only_with_its_secret_its_role_and_its_connection() {
        let (secret, binding) = (ClusterSecret::new(b"one"), Binding([1; 32]));
        let proof = secret.prove(Role::Caller, &binding);
        assert!(secret.accepts(&proof, Role::Caller, &binding));
        assert!(!ClusterSecret::new(b"two").accepts(&proof, Role::Caller, &binding));
        assert!(!secret.accepts(&proof, Role::Callee, &binding));
        assert!(!secret.accepts(&proof, Role::Caller, &Binding([2; 32])));
    }
}
