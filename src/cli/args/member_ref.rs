//! An argument that names a member.

use std::str::FromStr;

use aspen_model::{NodeId, ParseNodeIdError};

/// A node ID or a member's name. They cannot be confused, because a name is never a number.
#[derive(Clone, Debug)]
pub enum MemberRef {
    /// The member with this ID.
    Id(NodeId),
    /// The only member with this name.
    Name(String),
}

impl FromStr for MemberRef {
    type Err = ParseNodeIdError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text.parse() {
            Err(_) if !text.bytes().all(|byte| byte.is_ascii_digit()) => Ok(Self::Name(text.to_owned())),
            id => id.map(Self::Id),
        }
    }
}
