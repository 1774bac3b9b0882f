//! The id of one restore.

use serde::Deserialize;
use serde::Serialize;
use uuid::Uuid;

/// Identifies one restore, so that the store recognizes a step that is sent again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct RestoreId(pub Uuid);

impl RestoreId {
    /// Generates a random ID.
    pub fn random() -> Self {
        Self(Uuid::new_v4())
    }
}

impl std::fmt::Display for RestoreId {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.0.fmt(f)
    }
}
