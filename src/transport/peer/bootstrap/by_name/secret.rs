//! The proofs by which a node shows that it knows the cluster secret.
//!
//! A proof is an HMAC-SHA-256 with the secret as its key. Its input is the sender's role (caller or callee)
//! and 32 bytes from the connection's TLS exporter (RFC 8446, section 7.5). The exporter depends on the whole
//! handshake, so a proof is valid on no other connection. The role keeps a callee from echoing the caller's
//! proof as its own. The secret itself is never sent.
//!
//! If the secret has two lines, the caller proves its first one. The callee accepts either, and proves the
//! same line.

use aspen_access::cluster_secret::ClusterSecrets;
use iroh::endpoint::{Connection, ConnectionState};
use ring::hmac;
use subtle::ConstantTimeEq;

/// The label that is passed to the TLS exporter to get the bytes that a proof covers. It must stay stable.
const EXPORTER_LABEL: &[u8] = b"EXPORTER-aspen-cluster-secret";

/// Which end of the connection computes a proof of the secret. The numbers are part of the proof, and must
/// stay stable.
#[derive(Clone, Copy, Debug)]
pub(super) enum Role {
    Caller = 1,
    Callee = 2,
}

/// Keying material exported from one TLS connection, which only its two ends know. It ties a proof of the
/// secret to that connection.
pub(super) struct Binding([u8; 32]);

impl Binding {
    pub(super) fn of(connection: &Connection) -> Self {
        Self::so_far(connection).expect("the handshake is complete, and TLS exports 32 bytes")
    }

    /// Exports the TLS keying material of `connection`, or returns `None` if its handshake is not complete
    /// yet.
    pub(super) fn so_far(connection: &Connection<impl ConnectionState>) -> Option<Self> {
        let mut bytes = [0; 32];
        connection.export_keying_material(&mut bytes, EXPORTER_LABEL, &[]).ok().map(|()| Self(bytes))
    }

    /// Proves one line of the secret.
    pub(super) fn prove(&self, line: &str, role: Role) -> [u8; 32] {
        let key = hmac::Key::new(hmac::HMAC_SHA256, line.as_bytes());
        let tag = hmac::sign(&key, &[&[role as u8], &self.0[..]].concat());
        tag.as_ref().try_into().expect("SHA-256 has 32 bytes")
    }

    /// Returns the line of the secret that `proof` proves, if there is one.
    pub(super) fn proved_line<'a>(
        &self,
        secrets: &'a ClusterSecrets,
        proof: &[u8; 32],
        role: Role,
    ) -> Option<&'a str> {
        secrets.lines().find(|line| self.prove(line, role).ct_eq(proof).into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_proof_is_valid_only_with_its_secret_its_role_and_its_connection() {
        let [first, second, other] = ["a", "b", "c"].map(|letter| letter.repeat(32));
        let secrets = ClusterSecrets::parse(&format!("{first}\n{second}")).unwrap();
        let binding = Binding([1; 32]);
        for line in secrets.lines() {
            let proof = binding.prove(line, Role::Caller);
            assert_eq!(binding.proved_line(&secrets, &proof, Role::Caller), Some(line));
            assert_eq!(binding.proved_line(&secrets, &proof, Role::Callee), None);
            assert_eq!(Binding([2; 32]).proved_line(&secrets, &proof, Role::Caller), None);
        }
        assert_eq!(binding.proved_line(&secrets, &binding.prove(&other, Role::Caller), Role::Caller), None);
    }
}
