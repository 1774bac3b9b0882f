//! Handles the signals that stop (SIGTERM), restart (SIGINT) and reload (SIGHUP) a node.
//!
//! # Invariants
//!
//! - The signals are blocked in every thread, and taken from the pending ones. Unlike handlers, the signal
//!   mask and pending signals survive `exec`. So a node that re-executes its binary is not killed by a
//!   signal, and misses none.

use std::io;
use std::sync::Arc;

use nix::sys::signal::{SigSet, Signal};
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use super::system::BlockedSignals;
use super::systemd;

/// The cancellation tokens through which the node is asked to stop. Clones share the tokens.
#[derive(Clone)]
pub struct Stop {
    /// Cancelled on any request to stop the node, whether for an immediate stop or for a restart. A restart
    /// may be delayed: voters take turns to restart, so that a majority keeps serving.
    pub asked: CancellationToken,
    /// Cancelled when the node must begin to shut down immediately, without waiting for other voters to
    /// finish restarting. Cancelling this token also cancels `asked`.
    pub now: CancellationToken,
    /// Cancelled when all members stop together, so that a leader has no successor to wait for. Cancelling
    /// this token also cancels `now`.
    pub with_cluster: CancellationToken,
}

impl Default for Stop {
    fn default() -> Self {
        let with_cluster = CancellationToken::new();
        let now = with_cluster.child_token();
        Self { asked: now.child_token(), now, with_cluster }
    }
}

/// The blocked SIGHUP, SIGINT and SIGTERM. They stay pending until
/// [`Signals::follow`] starts reading.
pub struct Signals(BlockedSignals);

impl Signals {
    /// Blocks SIGHUP, so that a request to reload stays pending. SIGINT and SIGTERM are not blocked, so they
    /// can still interrupt a process that is reading its settings.
    pub fn defer_reload() {
        SigSet::from(Signal::SIGHUP).thread_block().expect("the signal is valid");
    }

    /// Blocks SIGHUP, SIGINT and SIGTERM, and prepares to read them. The process must
    /// still have only one thread.
    ///
    /// # Errors
    /// If the system refuses that.
    pub fn block() -> io::Result<Self> {
        let signals = Signal::SIGHUP | Signal::SIGINT | Signal::SIGTERM;
        signals.thread_block()?;
        Ok(Self(BlockedSignals::new(signals)?))
    }

    /// Spawns a task that handles signals for as long as the current runtime lives:
    /// - SIGHUP notifies `reload`.
    /// - Under systemd, a first SIGINT requests a restart, and cancels only `stop.asked`.
    /// - Otherwise SIGINT or SIGTERM cancels `stop.now`. If that is already cancelled, the process exits
    ///   immediately.
    ///
    /// # Errors
    ///
    /// If the signals cannot be read.
    pub fn follow(self, stop: Stop, reload: Arc<Notify>) -> io::Result<()> {
        let mut signals = self.0.into_stream()?;
        tokio::spawn(async move {
            while let Ok(signal) = signals.next().await {
                act(signal, &stop, &reload);
            }
        });
        Ok(())
    }
}

fn act(signal: Signal, stop: &Stop, reload: &Notify) {
    match signal {
        Signal::SIGHUP => reload.notify_one(),
        _ if stop.now.is_cancelled() => {
            tracing::warn!("received {signal} again: exiting immediately");
            std::process::exit(1);
        }
        // systemd sends SIGINT to restart the node: the unit sets it as its `RestartKillSignal`.
        Signal::SIGINT if systemd::is_supervising() && !stop.asked.is_cancelled() => {
            tracing::info!("received {signal}: shutting down for a restart");
            stop.asked.cancel();
        }
        _ => {
            tracing::info!("received {signal}: shutting down");
            stop.now.cancel();
        }
    }
}
