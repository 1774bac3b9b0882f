//! This node's timer of the downgrade window.
//!
//! Each start stores the timer together with the count of starts. An older build raises the count without storing the timer, so a
//! mismatch reveals that such a build has run.

use aspen_model::{ClusterVersion, WindowTimer};

use super::{Metadata, MetadataError, WINDOW};

impl Metadata {
    /// The stored time for which all members have supported the newest cluster version. It is zero if another build ran last.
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
