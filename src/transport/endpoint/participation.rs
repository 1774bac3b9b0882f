//! Whether a node takes part in its cluster, which a recovery may have replaced.

use tokio::sync::watch;

/// Why a stopped node has no connections to members.
pub(crate) const STOPPED: &str =
    "the node has stopped serving, because `aspen-node recover` replaced its cluster";

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Stage {
    #[default]
    Serving,
    /// It grants no vote until it has asked the other members about recoveries.
    Asking,
    Stopped,
}

/// This node's current stage.
#[derive(Default)]
pub(crate) struct Participation(watch::Sender<Stage>);

impl Participation {
    /// Returns the previous stage.
    pub(crate) fn set(&self, stage: Stage) -> Stage {
        self.0.send_replace(stage)
    }

    pub(crate) fn is_stopped(&self) -> bool {
        *self.0.borrow() == Stage::Stopped
    }

    /// Waits until this node has asked the other members, which has a timeout. Fails if it has stopped.
    pub(crate) async fn may_vote(&self) -> Result<(), String> {
        self.0.subscribe().wait_for(|stage| *stage != Stage::Asking).await.ok();
        if self.is_stopped() { Err(STOPPED.to_owned()) } else { Ok(()) }
    }
}
