//! Stores this node's timer for the downgrade window. That is the time after an upgrade in which the cluster
//! version is not raised yet, so that nodes can still be downgraded.
//!
//! At each start, this build stores the timer together with the node's count of starts. A build without the
//! timer only increments the count. So if the count stored with the timer differs from the node's count, such
//! a build has run since.

use aspen_model::{ClusterVersion, WindowTimer};

use super::{Metadata, MetadataError, WINDOW};

impl Metadata {
    /// The stored timer, which measures how long all members have supported the newest cluster version. It is
    /// reset to zero if the last start on this directory did not store it, or if it was stored for another
    /// cluster version.
    pub fn window_timer(&self) -> WindowTimer {
        let known = self.lock();
        match &known.window {
            Some((start, timer)) if *start == known.starts && timer.version == ClusterVersion::NEWEST => {
                timer.clone()
            }
            _ if known.starts == 0 => WindowTimer::after(Vec::new()),
            _ => WindowTimer::after(vec![(self.node_id(), known.starts)]),
        }
    }

    /// Replaces the stored timer of the downgrade window. It is on disk when the call returns.
    ///
    /// # Errors
    /// The write failed.
    pub fn save_window_timer(&self, timer: WindowTimer) -> Result<(), MetadataError> {
        let _writing = self.lock_writing();
        let window = (self.starts(), timer);
        self.save(WINDOW, &window)?;
        self.lock().window = Some(window);
        Ok(())
    }
}
