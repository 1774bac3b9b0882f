//! The status message that says what a node waits for during a bootstrap.

use std::sync::{Arc, Mutex};

use aspen_store::mutex::lock;

/// A status message that changes as the bootstrap proceeds. Clones share it.
#[derive(Clone, Debug)]
pub struct BootstrapStatus(Arc<Mutex<String>>);

impl BootstrapStatus {
    /// Creates the status with its first message.
    pub fn new(message: impl Into<String>) -> Self {
        Self(Arc::new(Mutex::new(message.into())))
    }

    /// Returns the current message.
    pub fn message(&self) -> String {
        lock(&self.0).clone()
    }

    /// Replaces the message, and returns whether it has changed.
    pub fn set_message(&self, message: &str) -> bool {
        let mut now = lock(&self.0);
        let has_changed = *now != message;
        message.clone_into(&mut now);
        has_changed
    }
}
