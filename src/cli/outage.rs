//! Keeps a command that runs until it is interrupted going while the cluster does not serve.

use std::time::Duration;

use aspen_client::ClientError;

use super::output::Terminal;

/// Pause before the cluster is asked again. It is short beside the shortest lease.
const RETRY_PAUSE: Duration = Duration::from_millis(250);

/// Decides whether a failed call is made again.
pub(super) struct Outage {
    /// A command with `--timeout` ends when that has passed.
    has_timeout: bool,
    is_reported: bool,
}

impl Outage {
    pub(super) fn new(timeout: Option<Duration>) -> Self {
        Self { has_timeout: timeout.is_some(), is_reported: false }
    }

    /// Reports an outage once and pauses, or returns an error that waiting does not resolve.
    pub(super) async fn pause(
        &mut self,
        terminal: &mut Terminal<'_>,
        error: ClientError,
    ) -> Result<(), ClientError> {
        if self.has_timeout || !error.is_outage() {
            return Err(error);
        }
        if !std::mem::replace(&mut self.is_reported, true) {
            terminal.note(&format!("{error}; still trying"));
        }
        tokio::time::sleep(RETRY_PAUSE).await;
        Ok(())
    }

    /// Warns that a watch is out of date, long before its call fails with the cause.
    pub(super) fn warn_of_lost_watch(&self, terminal: &mut Terminal<'_>) {
        if !self.has_timeout && !self.is_reported {
            terminal.note("the watch has lost the cluster, and will resume without a gap");
        }
    }

    pub(super) fn end(&mut self) {
        self.is_reported = false;
    }
}
