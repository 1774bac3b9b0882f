//! What only Linux has.

use std::path::Path;
use std::{fs, io};

use nix::sys::signal::{SigSet, Signal};
use nix::sys::signalfd::{SfdFlags, SignalFd, siginfo};
use tokio::io::AsyncReadExt;
use tokio::net::unix::pipe;

/// Whether the system has `/proc`. A sandbox may still hide it.
pub(crate) const HAS_PROC: bool = true;

pub(crate) fn read_proc(path: &str) -> Option<String> {
    fs::read_to_string(path).ok()
}

pub(crate) fn host_name() -> Option<String> {
    read_proc("/proc/sys/kernel/hostname")
}

/// Returns the number of the type of a directory's file system, as in `statfs(2)`.
pub(crate) fn magic_number(dir: &Path) -> Option<i128> {
    // The width and sign of `f_type` depend on the platform, so use only its low 32 bits.
    Some(i128::from(rustix::fs::statfs(dir).ok()?.f_type) & 0xffff_ffff)
}

/// Drops root's privileges permanently.
#[cfg(feature = "offline-commands")]
pub(crate) fn become_user(uid: u32, gid: u32) -> io::Result<()> {
    use rustix::process::{Gid, Uid};

    rustix::thread::set_thread_groups(&[])?;
    rustix::thread::set_thread_gid(Gid::from_raw(gid))?;
    rustix::thread::set_thread_uid(Uid::from_raw(uid))?;
    Ok(())
}

/// Signals that every thread blocks, and a descriptor from which they are read.
pub(crate) struct BlockedSignals(SignalFd);

impl BlockedSignals {
    pub(crate) fn new(signals: SigSet) -> io::Result<Self> {
        Ok(Self(SignalFd::with_flags(&signals, SfdFlags::SFD_NONBLOCK | SfdFlags::SFD_CLOEXEC)?))
    }

    pub(crate) fn into_stream(self) -> io::Result<SignalStream> {
        // Read the signal descriptor as if it were a pipe, because `AsyncFd` would need unsafe code.
        pipe::Receiver::from_owned_fd_unchecked(self.0.into()).map(SignalStream)
    }
}

/// The signals that arrive. Once this is dropped, further ones stay pending.
pub(crate) struct SignalStream(pipe::Receiver);

impl SignalStream {
    /// Reads the next signal from the descriptor. Each signal arrives as a record whose first field is its
    /// number.
    pub(crate) async fn next(&mut self) -> io::Result<Signal> {
        let mut record = [0; size_of::<siginfo>()];
        self.0.read_exact(&mut record).await?;
        Ok(Signal::try_from(i32::from_ne_bytes(*record.first_chunk().expect("a record has 128 bytes")))?)
    }
}
