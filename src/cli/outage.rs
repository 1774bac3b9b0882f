//! Lets long-running commands, such as `aspen watch`, retry through an outage of the cluster.

use std::time::{Duration, Instant};

use aspen_client::ClientError;
use aspen_model::ClusterId;

use super::output::Terminal;

/// Pause before a retry. It is short compared with the shortest lease.
const RETRY_PAUSE: Duration = Duration::from_millis(250);

/// A failure starts a new outage if more than this time has passed since the previous failure. Within one outage, failures are
/// at most 20 s apart.
const OUTAGE_GAP: Duration = Duration::from_secs(60);

/// Decides whether a failed call is made again.
pub(super) struct Outage {
    /// Whether `--timeout` was given. The client has then already retried for that time, so the command fails.
    has_timeout: bool,
    /// The errors that were already printed during this outage, so that each is printed once. `Some(id)` means that the wrong
    /// cluster `id` has answered, and `None` stands for any other error.
    reported: Vec<Option<ClusterId>>,
    failed_at: Instant,
}

impl Outage {
    pub(super) fn new(timeout: Option<Duration>) -> Self {
        Self { has_timeout: timeout.is_some(), reported: Vec::new(), failed_at: Instant::now() }
    }

    /// Pauses before a retry. It prints one note for each outage, and one for each unrelated cluster that answers
    /// during it. Returns the error instead if waiting cannot resolve it, or if `--timeout` was given.
    pub(super) async fn pause(
        &mut self,
        terminal: &mut Terminal<'_>,
        error: ClientError,
    ) -> Result<(), ClientError> {
        if self.has_timeout || !error.is_outage() {
            return Err(error);
        }
        if std::mem::replace(&mut self.failed_at, Instant::now()).elapsed() > OUTAGE_GAP {
            self.end();
        }
        let other = if let ClientError::OtherCluster { found, .. } = error { Some(found) } else { None };
        if !self.reported.contains(&other) {
            self.reported.push(other);
            let warning = if other.is_some() { "warning: " } else { "" };
            terminal.note(&format!("{warning}{error}; still trying"));
        }
        tokio::time::sleep(RETRY_PAUSE).await;
        Ok(())
    }

    /// Warns as soon as a watch has lost the cluster. The error with the cause comes much later, when the call fails.
    pub(super) fn warn_of_lost_watch(&self, terminal: &mut Terminal<'_>) {
        if !self.has_timeout && self.reported.is_empty() {
            terminal.note("the watch has lost the cluster, and will resume without a gap");
        }
    }

    pub(super) fn end(&mut self) {
        self.reported.clear();
    }
}
