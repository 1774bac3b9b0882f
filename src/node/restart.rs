//! Lets a task request that the node stop gracefully, and that its host start it again.

use std::sync::Arc;

use tokio::sync::SetOnce;

/// A request to restart the node. It is empty until a task asks for a restart, and then holds the reason.
/// Clones share it.
#[derive(Clone, Default)]
pub(crate) struct Restart(pub Arc<SetOnce<&'static str>>);

impl Restart {
    pub fn ask(&self, reason: &'static str) {
        self.0.set(reason).ok();
    }
}
