//! The salt of a password hash. Members use the salt to tell which hash they mean, and which member made it.
//! They can share it safely, because it does not depend on the password.
//!
//! For a password that the settings declare, the salt is 12 random bytes and a 4-byte tag. The tag is the
//! start of a BLAKE3 hash over the random bytes and the ID of the node that made the salt. Members of
//! different versions read the salt, so this layout and the salt's digest (`stamp`) must stay stable.

use aspen_model::NodeId;

use crate::auth::password;

const RANDOM_BYTES: usize = 12;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Salt(pub(super) [u8; password::SALT_BYTES]);

impl Salt {
    pub(super) fn generate(author: NodeId) -> Self {
        Self(rand::random()).marked(author)
    }

    /// Extracts the salt from a password hash. Returns `None` if the hash is invalid, or empty as for a user
    /// without a password.
    pub(super) fn of(hash: &[u8]) -> Option<Self> {
        password::salt_of(hash).map(Self)
    }

    pub(super) fn is_by(self, node_id: NodeId) -> bool {
        self == self.marked(node_id)
    }

    /// Returns a digest of this salt. Members use it in their reports to identify the password hash that has
    /// this salt.
    pub(super) fn stamp(self) -> u32 {
        digest(&self.0)
    }

    fn marked(mut self, NodeId(author): NodeId) -> Self {
        let mark = digest(&[&self.0[..RANDOM_BYTES], &author.to_be_bytes()].concat());
        self.0[RANDOM_BYTES..].copy_from_slice(&mark.to_be_bytes());
        self
    }
}

pub(super) fn digest(bytes: &[u8]) -> u32 {
    u32::from_be_bytes(*blake3::hash(bytes).as_bytes().first_chunk().expect("a hash has 32 bytes"))
}
