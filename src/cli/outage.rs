//! Lets long-running commands, such as `aspen watch`, retry through an outage of the cluster.

use std::time::{Duration, Instant};

use aspen_client::ClientError;
use aspen_model::ClusterId;

use crate::terminal::Terminal;

/// Pause before a failed call is retried. It is short compared with a lease's minimum time to live.
const RETRY_PAUSE: Duration = Duration::from_millis(250);

/// A failure counts as a new outage, and is reported again, if more than this time has passed since the
/// previous failure. The value is well above the 20 s that can pass between two failures of one outage.
const OUTAGE_GAP: Duration = Duration::from_secs(60);

/// Decides whether a long-running command retries a call that failed because of a cluster outage. It also
/// remembers what it has printed, so that each outage is reported once.
pub(crate) struct Outage {
    /// Whether `--timeout` was given. If so, the client has already retried a failed call for that long, so
    /// the command fails instead of retrying again.
    has_timeout: bool,
    /// The errors that were already printed during this outage, so that each is printed once. `Some(id)`
    /// means that the wrong cluster `id` has answered, and `None` stands for any other error.
    reported: Vec<Option<ClusterId>>,
    failed_at: Instant,
}

impl Outage {
    pub(crate) fn new(timeout: Option<Duration>) -> Self {
        Self { has_timeout: timeout.is_some(), reported: Vec::new(), failed_at: Instant::now() }
    }

    /// Handles a failed call by sleeping, after which the caller retries. Prints one note per outage, and one
    /// for each wrong cluster that answers during the outage. Returns `error` instead if waiting cannot
    /// resolve it, or if `--timeout` was given.
    pub(crate) async fn pause(
        &mut self,
        terminal: &mut Terminal<'_>,
        error: ClientError,
    ) -> Result<(), ClientError> {
        // A waiter that has lost its place in a lock's queue joins the queue again.
        let is_out_of_queue = matches!(error, ClientError::OutOfQueue { .. });
        if self.has_timeout || !(error.is_outage() || is_out_of_queue) {
            return Err(error);
        }
        if std::mem::replace(&mut self.failed_at, Instant::now()).elapsed() > OUTAGE_GAP {
            self.end();
        }
        let other = if let ClientError::OtherCluster { found, .. } = error { Some(found) } else { None };
        if !self.reported.contains(&other) {
            self.reported.push(other);
            let warning = if other.is_some() { "warning: " } else { "" };
            let note = format!("{warning}{error}; still trying");
            // That error names the lock's key. The others may quote a node's advice.
            if is_out_of_queue { terminal.note_with_names(&note) } else { terminal.note(&note) }
        }
        tokio::time::sleep(RETRY_PAUSE).await;
        Ok(())
    }

    /// Prints a note that a watch has lost its connection to the cluster and will resume. Without the note,
    /// the user would see nothing until the watch fails with an error, which happens much later. Prints
    /// nothing if `--timeout` was given or the outage is already reported.
    pub(crate) fn warn_of_lost_watch(&self, terminal: &mut Terminal<'_>) {
        if !self.has_timeout && self.reported.is_empty() {
            terminal.note("the watch has lost the cluster, and will resume without a gap");
        }
    }

    pub(crate) fn end(&mut self) {
        self.reported.clear();
    }
}
