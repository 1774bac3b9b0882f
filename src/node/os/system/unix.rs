//! The plain Unix variant, which macOS gets.

use std::ffi::CStr;
use std::io::{self, ErrorKind};
use std::path::Path;

use nix::errno::Errno;
use nix::sys::signal::{SigHandler, SigSet, Signal, kill, signal};
use nix::unistd::Pid;
use tokio::sync::mpsc;

/// Whether the system has `/proc`.
pub(crate) const HAS_PROC: bool = false;

/// The length of the longest host name, with its final zero.
const HOST_NAME_MAX_BYTES: usize = 256;

pub(crate) fn read_proc(_path: &str) -> Option<String> {
    None
}

pub(crate) fn host_name() -> Option<String> {
    let mut name = [0_u8; HOST_NAME_MAX_BYTES];
    // SAFETY: the call writes at most `name.len()` bytes into `name`.
    #[expect(unsafe_code, reason = "rustix and nix offer this only with features that Linux does not need")]
    let result = unsafe { libc::gethostname(name.as_mut_ptr().cast(), name.len()) };
    let name = CStr::from_bytes_until_nul(&name).ok().filter(|_| result == 0)?;
    Some(name.to_string_lossy().into_owned())
}

/// Returns `None`, because only Linux gives the types of file systems fixed numbers.
pub(crate) fn magic_number(_dir: &Path) -> Option<i128> {
    None
}

#[cfg(feature = "offline-commands")]
pub(crate) fn become_user(_uid: u32, _gid: u32) -> io::Result<()> {
    Err(io::Error::new(ErrorKind::Unsupported, "Aspen does that only on Linux"))
}

/// Signals that every thread blocks.
pub(crate) struct BlockedSignals(SigSet);

impl BlockedSignals {
    pub(crate) fn new(signals: SigSet) -> io::Result<Self> {
        // macOS discards an ignored signal even while it is blocked, and `nohup` ignores SIGHUP.
        for blocked in &signals {
            // SAFETY: the default action runs no code of this process.
            #[expect(unsafe_code, reason = "no library sets the default action safely")]
            unsafe { signal(blocked, SigHandler::SigDfl) }?;
        }
        Ok(Self(signals))
    }

    /// Starts a thread that takes the signals with `sigwait(2)`.
    pub(crate) fn into_stream(self) -> io::Result<SignalStream> {
        let (sender, receiver) = mpsc::channel(1);
        let pass_on = move || {
            while let Ok(signal) = wait_for(&self.0) {
                if sender.blocking_send(signal).is_err() {
                    // The node has stopped. Make the signal pending again, in case it executes itself again.
                    kill(Pid::this(), signal).ok();
                    return;
                }
            }
        };
        std::thread::Builder::new().name("signals".to_owned()).spawn(pass_on)?;
        Ok(SignalStream(receiver))
    }
}

/// Takes one of `signals` as soon as it is pending. If the handler of another signal interrupts the wait,
/// macOS's `sigwait` reports success and writes no number. [`SigSet::wait`] would then read uninitialized
/// memory.
fn wait_for(signals: &SigSet) -> nix::Result<Signal> {
    let mut number = 0;
    while number == 0 {
        // SAFETY: both pointers come from references that outlive the call.
        #[expect(unsafe_code, reason = "nix expects that a successful call writes a number")]
        let error = unsafe { libc::sigwait(signals.as_ref(), &raw mut number) };
        if error != 0 {
            return Err(Errno::from_raw(error));
        }
    }
    Signal::try_from(number)
}

/// The signals that arrive. Once this is dropped, further ones stay pending.
pub(crate) struct SignalStream(mpsc::Receiver<Signal>);

impl SignalStream {
    pub(crate) async fn next(&mut self) -> io::Result<Signal> {
        self.0.recv().await.ok_or_else(|| ErrorKind::BrokenPipe.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_has_the_name_that_uname_prints() {
        let printed = std::process::Command::new("uname").arg("-n").output().unwrap().stdout;
        assert_eq!(host_name().unwrap(), String::from_utf8(printed).unwrap().trim());
    }
}
