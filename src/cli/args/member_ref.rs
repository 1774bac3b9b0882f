//! An argument that names a member.

use std::str::FromStr;

use aspen_model::{NodeId, ParseNodeIdError};

/// Names a member by its node ID or by its name. Parsing is unambiguous, because a name is never a number.
#[derive(Clone, Debug)]
pub enum MemberRef {
    /// The member with this ID.
    Id(NodeId),
    /// The member with this name. The name must belong to exactly one member.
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
