//! The signals that stop, restart and reload a node.
//!
//! # Invariants
//! They are blocked in every thread, and read from a descriptor. The mask and pending signals survive `exec`, which
//! handlers do not, so a node that executes itself again neither dies of a signal nor misses one. Another build
//! gets them unblocked, because 0.1.2 uses handlers and would never receive them.

use std::io;
use std::sync::Arc;

use nix::sys::signal::{SigSet, Signal};
use nix::sys::signalfd::{SfdFlags, SignalFd, siginfo};
use tokio::io::AsyncReadExt;
use tokio::net::unix::pipe;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use super::systemd;

/// A request to stop the node. Clones share it.
#[derive(Clone)]
pub struct Stop {
    /// Cancelled when the node is to stop, either now or in its turn.
    pub asked: CancellationToken,
    /// Cancelled when the node must stop without waiting for its turn. That cancels `asked` too.
    pub now: CancellationToken,
}

impl Default for Stop {
    fn default() -> Self {
        let now = CancellationToken::new();
        Self { asked: now.child_token(), now }
    }
}

/// Signals that stay pending until [`Signals::follow`] reads them.
pub struct Signals(SignalFd);

impl Signals {
    /// Blocks only SIGHUP, so that a process that still reads its settings can be interrupted.
    pub fn defer_reload() {
        SigSet::from(Signal::SIGHUP).thread_block().expect("the signal is valid");
    }

    /// Blocks all three. The process must still have only one thread.
    ///
    /// # Errors
    /// If the descriptor cannot be opened.
    pub fn block() -> io::Result<Self> {
        let signals = handled();
        signals.thread_block()?;
        Ok(Self(SignalFd::with_flags(&signals, SfdFlags::SFD_NONBLOCK | SfdFlags::SFD_CLOEXEC)?))
    }

    /// Unblocks them in this thread. A pending stop then ends the process. A pending reload is dropped,
    /// because the next binary reads the settings anyway.
    pub fn unblock() {
        if let Ok(reload) = SignalFd::with_flags(&Signal::SIGHUP.into(), SfdFlags::SFD_NONBLOCK) {
            reload.read_signal().ok();
        }
        handled().thread_unblock().expect("the signals are valid");
    }

    /// Acts on them for as long as the current runtime runs.
    ///
    /// # Errors
    /// If the runtime cannot poll the descriptor.
    pub fn follow(self, stop: Stop, reload: Arc<Notify>) -> io::Result<()> {
        // It is read like a pipe, and `AsyncFd` would need unsafe code.
        let mut signals = pipe::Receiver::from_owned_fd_unchecked(self.0.into())?;
        tokio::spawn(async move {
            while let Ok(signal) = next(&mut signals).await {
                act(signal, &stop, &reload);
            }
        });
        Ok(())
    }
}

fn handled() -> SigSet {
    Signal::SIGHUP | Signal::SIGINT | Signal::SIGTERM
}

/// Reads one record, whose first field is the signal's number.
async fn next(signals: &mut pipe::Receiver) -> io::Result<Signal> {
    let mut record = [0; size_of::<siginfo>()];
    signals.read_exact(&mut record).await?;
    Ok(Signal::try_from(i32::from_ne_bytes(*record.first_chunk().expect("a record has 128 bytes")))?)
}

fn act(signal: Signal, stop: &Stop, reload: &Notify) {
    match signal {
        Signal::SIGHUP => reload.notify_one(),
        _ if stop.now.is_cancelled() => {
            tracing::warn!("received {signal} again: exiting immediately");
            std::process::exit(1);
        }
        // It is the unit's `RestartKillSignal`.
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
