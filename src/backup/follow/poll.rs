//! What a watch does not carry: how far the cluster is, and the times of its revisions.

use std::time::Duration;

use aspen_client::{ClientError, KvClient};
use aspen_model::clock::now_ms;
use aspen_model::json::RevisionTimesForm;
use aspen_model::{RangeRequest, Revision};
use tokio::time::Instant;

/// A reading of the cluster's clock, continued by this machine's monotonic clock.
#[derive(Clone, Copy, Debug)]
pub(super) struct Clock {
    pub(super) read_ms: u64,
    pub(super) read_at: Instant,
}

impl Clock {
    pub(super) fn ms_at(self, instant: Instant) -> u64 {
        let time = Duration::from_millis(self.read_ms) + instant.saturating_duration_since(self.read_at);
        let time = time.saturating_sub(self.read_at.saturating_duration_since(instant));
        u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
    }

    pub(super) fn since(self, time_ms: u64) -> Duration {
        Duration::from_millis(self.ms_at(Instant::now()).saturating_sub(time_ms))
    }
}

/// One linearizable read. No write that was acknowledged before the clock's reading is after `revision`.
pub(super) struct Poll {
    pub(super) revision: Revision,
    pub(super) clock: Clock,
    sent: Instant,
    times: Option<RevisionTimesForm>,
}

impl Poll {
    /// Asks for the times of the revisions from `from` on.
    pub(super) async fn take(client: &KvClient, from: Revision) -> Result<Self, ClientError> {
        let (sent, last) = (Instant::now(), Revision(i64::MAX.cast_unsigned()));
        if let Some(times) = if_served(client.revision_times(from.max(Revision(1)), last).await)? {
            let clock = Clock { read_ms: times.now_ms, read_at: Instant::now() };
            return Ok(Self { revision: Revision(times.revision), clock, sent, times: Some(times) });
        }
        let clock = Clock { read_ms: now_ms(), read_at: Instant::now() };
        let reply = client.read(RangeRequest::get("\0")).await?;
        Ok(Self { revision: reply.revision, clock, sent, times: None })
    }

    /// Moves an earlier clock no further than this poll proves it wrong, because a slow reply is an imprecise reading.
    pub(super) fn correct(&self, earlier: Clock) -> Clock {
        if self.clock.read_ms > earlier.ms_at(self.clock.read_at) {
            self.clock
        } else if self.clock.read_ms < earlier.ms_at(self.sent) {
            Clock { read_at: self.sent, ..self.clock }
        } else {
            earlier
        }
    }

    /// The cluster has no time for a revision that is compacted, or was written below cluster version 4.
    pub(super) fn time_ms(&self, revision: Revision) -> Option<u64> {
        self.times.as_ref()?.time_ms(revision)
    }

    /// The last revision that the reply covers. A single span may be of stored revisions alone, so it sets no limit.
    pub(super) fn reach(&self) -> Revision {
        let cut = self
            .times
            .as_ref()
            .filter(|times| times.more && times.spans.len() > 1)
            .and_then(|times| times.spans.last());
        cut.map_or(self.revision, |span| Revision(span.last))
    }
}

/// Returns `None` if the node is of a release that lacks the route.
pub(super) fn if_served<T>(result: Result<T, ClientError>) -> Result<Option<T>, ClientError> {
    match result {
        Err(error) if error.code() == "unknown_path" => Ok(None),
        result => result.map(Some),
    }
}
