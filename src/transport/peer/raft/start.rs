//! Starts Raft on this transport.
//!
//! openraft is generic over its network, so its code is compiled here, where that type is first known.

use aspen_raft::consensus::start::{self, RaftSettings, RaftStartError, Started};
use aspen_store::state::StateMachine;
use aspen_store::wal::DiskLog;
use futures::future::BoxFuture;

use super::network::Network;
use crate::peer::connection::dialer::Dialer;

/// Starts Raft with [`start::start`], using the connections of `dialer` as its network. Then creates the
/// dialer's rollback guard, which needs the running Raft. The guard keeps nodes with a rolled-back or
/// diverged log out of the cluster.
///
/// # Errors
///
/// [`RaftStartError`] if the settings or the stored data are invalid.
pub fn start_raft(
    settings: &RaftSettings,
    dialer: Dialer,
    log: DiskLog,
    state: StateMachine,
) -> BoxFuture<'_, Result<Started, RaftStartError>> {
    Box::pin(async move {
        let guarded = RaftSettings { is_guarded: true, ..*settings };
        let started = start::start(&guarded, Network::new(dialer.clone()), log, state).await?;
        dialer.hellos.start_guard(&started, settings.timings);
        Ok(started)
    })
}
