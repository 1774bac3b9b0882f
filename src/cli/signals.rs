//! Catches the signals that would end this process, so that it can end its job first.

use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;
use std::{fs, io};

use futures::StreamExt;
use rustix::process::Signal;
use signal_hook::iterator::exfiltrator::WithRawSiginfo;
use signal_hook_tokio::SignalsInfo;
use tokio::signal::unix::{self, SignalKind};

const CAUGHT: [Signal; 7] =
    [Signal::HUP, Signal::INT, Signal::QUIT, Signal::TERM, Signal::ALARM, Signal::USR1, Signal::USR2];

/// A signal that has arrived.
#[derive(Clone, Copy)]
pub(super) struct Caught {
    pub(super) signal: Signal,
    /// Whether it comes from a key such as Ctrl-C. The terminal has then sent it to the whole process group.
    pub(super) is_from_keyboard: bool,
}

impl Caught {
    pub(super) fn exit(self) -> crate::Exit {
        ExitStatus::from_raw(self.signal.as_raw()).into()
    }
}

pub(super) struct Signals {
    stream: SignalsInfo<WithRawSiginfo>,
    has_caught: bool,
}

impl Signals {
    /// Begins to catch signals. Those that are ignored, as SIGHUP is under `nohup`, stay ignored, also for a job.
    pub(super) fn catch() -> io::Result<Self> {
        let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
        let ignored = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
        let ignored = ignored.and_then(|mask| u128::from_str_radix(mask.trim(), 16).ok()).unwrap_or(0);
        let numbers = CAUGHT.into_iter().map(Signal::as_raw);
        let stream = SignalsInfo::new(numbers.filter(|number| ignored & (1 << (number - 1)) == 0))?;
        Ok(Self { stream, has_caught: false })
    }

    /// Waits for a signal, unless one has already been caught.
    pub(super) async fn any(&mut self) {
        if !self.has_caught {
            self.next().await;
        }
    }

    /// Waits for the next signal. It can be dropped at any time.
    pub(super) async fn next(&mut self) -> Caught {
        let info = self.stream.next().await.expect("nothing closes the stream");
        self.has_caught = true;
        let signal = Signal::from_named_raw(info.si_signo).expect("only named signals are caught");
        // The code is positive if the kernel has sent the signal, and not a process.
        Caught { signal, is_from_keyboard: info.si_code > 0 && [Signal::INT, Signal::QUIT].contains(&signal) }
    }
}

/// SIGTERM and SIGINT, which no longer end the process once this is made.
pub(super) struct Interrupts(unix::Signal, unix::Signal);

impl Interrupts {
    pub(super) fn new() -> io::Result<Self> {
        Ok(Self(unix::signal(SignalKind::terminate())?, unix::signal(SignalKind::interrupt())?))
    }

    pub(super) async fn next(&mut self) {
        tokio::select! {
            _ = self.0.recv() => {}
            _ = self.1.recv() => {}
        }
    }
}
