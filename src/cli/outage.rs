//! Keeps a command that runs until it is interrupted going while the cluster does not serve.

use std::time::{Duration, Instant};

use aspen_client::ClientError;
use aspen_model::ClusterId;

use super::output::Terminal;

/// Pause before the cluster is asked again. It is short beside the shortest lease.
const RETRY_PAUSE: Duration = Duration::from_millis(250);

/// Time without a failure after which the next one begins a new outage. In one outage, a call fails at least every 20 s.
const OUTAGE_GAP: Duration = Duration::from_secs(60);

/// Decides whether a failed call is made again.
pub(super) struct Outage {
    /// A command with `--timeout` ends when that has passed.
    has_timeout: bool,
    /// What was reported in this outage: each other cluster that has answered, and `None` for any other error.
    reported: Vec<Option<ClusterId>>,
    failed_at: Instant,
}

impl Outage {
    pub(super) fn new(timeout: Option<Duration>) -> Self {
        Self { has_timeout: timeout.is_some(), reported: Vec::new(), failed_at: Instant::now() }
    }

    /// Reports an outage once, and each unrelated cluster that answers in it. Then it pauses. It returns an error that
    /// waiting does not resolve.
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

    /// Warns that a watch is out of date, long before its call fails with the cause.
    pub(super) fn warn_of_lost_watch(&self, terminal: &mut Terminal<'_>) {
        if !self.has_timeout && self.reported.is_empty() {
            terminal.note("the watch has lost the cluster, and will resume without a gap");
        }
    }

    pub(super) fn end(&mut self) {
        self.reported.clear();
    }
}
