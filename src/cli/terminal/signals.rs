//! Catches the signals that would end or suspend this process, so that the process can first end or suspend
//! the command that it runs (its job).

use std::io;
use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;

use futures::StreamExt;
use nix::sys::signal::{self as native, SigAction, SigHandler};
use rustix::process::Signal;
use signal_hook::iterator::exfiltrator::WithRawSiginfo;
use signal_hook_tokio::SignalsInfo;
use tokio::signal::unix::{self, SignalKind};

use crate::failure::{Exit, Failure};
use crate::system;

const CAUGHT: [Signal; 7] =
    [Signal::HUP, Signal::INT, Signal::QUIT, Signal::TERM, Signal::ALARM, Signal::USR1, Signal::USR2];

/// The caught signals that suspend a process: SIGTSTP for Ctrl-Z, and SIGTTIN for a read from the terminal in
/// the background. SIGTTOU is not caught, because the write to the terminal that causes it would then be
/// retried forever.
const SUSPENDING: [Signal; 2] = [Signal::TSTP, Signal::TTIN];

/// A signal that has arrived.
#[derive(Clone, Copy)]
pub(crate) struct Caught {
    pub(crate) signal: Signal,
    /// Whether the signal was caused by a key press, such as Ctrl-C. If so, the terminal has sent it to the
    /// whole process group.
    pub(crate) is_from_keyboard: bool,
    /// Whether the signal's default action is to suspend this process, instead of ending it.
    pub(crate) suspends: bool,
}

impl Caught {
    pub(crate) fn exit(self) -> Exit {
        ExitStatus::from_raw(self.signal.as_raw()).into()
    }

    /// Kills this process with the caught signal. A process with PID 1, as in a container, cannot kill itself
    /// that way. In that case, this returns the signal's exit code instead.
    pub(crate) fn die(self) -> io::Result<Exit> {
        if std::process::id() != 1 {
            signal_hook::low_level::emulate_default_handler(self.signal.as_raw())?;
        }
        Ok(self.exit())
    }

    /// Suspends this process with the caught signal, which must be one that [suspends](Self::suspends).
    /// Returns when the process is resumed.
    ///
    /// It raises the caught signal again instead of SIGSTOP. This matters if no shell could resume the
    /// process, as under `ssh -t`. The kernel then ignores SIGTSTP and SIGTTIN, whereas SIGSTOP would suspend
    /// the process permanently.
    #[expect(unsafe_code, reason = "no library restores the default action of a signal for a moment")]
    pub(crate) fn suspend(self) {
        let signal = native::Signal::try_from(self.signal.as_raw()).expect("only named signals are caught");
        let default = SigAction::new(SigHandler::SigDfl, native::SaFlags::empty(), native::SigSet::empty());
        // SAFETY: The default action runs no code of this process.
        let handler = unsafe { native::sigaction(signal, &default) }.expect("the signal was caught");
        native::raise(signal).expect("a process may signal itself");
        // SAFETY: This reinstalls, unchanged, the handler that the `sigaction` call above replaced.
        unsafe { native::sigaction(signal, &handler) }.expect("the signal was caught");
    }
}

pub(crate) struct Signals {
    stream: SignalsInfo<WithRawSiginfo>,
    has_caught: bool,
    /// The caught SIGINT, if the user has pressed Ctrl-C. A SIGINT sent by another process is not stored
    /// here.
    pub(crate) ctrl_c: Option<Caught>,
}

impl Signals {
    /// Begins to catch signals. A signal that is already ignored, such as SIGHUP under `nohup`, stays
    /// ignored, both in this process and in the commands that it runs.
    pub(crate) fn catch() -> io::Result<Self> {
        let is_ignored = system::ignored_signals();
        let numbers = CAUGHT.into_iter().chain(SUSPENDING).map(Signal::as_raw);
        let stream = SignalsInfo::new(numbers.filter(|number| !is_ignored(*number)))?;
        Ok(Self { stream, has_caught: false, ctrl_c: None })
    }

    /// Waits for a signal that would end this process. Returns at once if such a signal was caught earlier.
    pub(crate) async fn any(&mut self) {
        if !self.has_caught {
            self.next().await;
        }
    }

    /// Waits for the next signal that would end this process, and returns it. A signal such as Ctrl-Z's
    /// suspends the process as usual, and the wait continues afterwards. This is cancel-safe.
    pub(crate) async fn next(&mut self) -> Caught {
        loop {
            match self.next_of_any_kind().await {
                caught if caught.suspends => caught.suspend(),
                caught => return caught,
            }
        }
    }

    /// Like [`Self::next`], but returns a suspending signal to the caller, instead of suspending this
    /// process.
    pub(crate) async fn next_of_any_kind(&mut self) -> Caught {
        let info = self.stream.next().await.expect("nothing closes the stream");
        let signal = Signal::from_named_raw(info.si_signo).expect("only named signals are caught");
        let is_from_keyboard = system::is_from_keyboard(signal, info.si_code);
        let caught = Caught { signal, is_from_keyboard, suspends: SUSPENDING.contains(&signal) };
        self.has_caught |= !caught.suspends;
        if is_from_keyboard && signal == Signal::INT {
            self.ctrl_c = Some(caught);
        }
        caught
    }
}

/// Catches SIGTERM and SIGINT. Once this value is created, they no longer end the process.
pub(crate) struct Interrupts(unix::Signal, unix::Signal);

impl Interrupts {
    pub(crate) fn new() -> io::Result<Self> {
        Ok(Self(unix::signal(SignalKind::terminate())?, unix::signal(SignalKind::interrupt())?))
    }

    /// Returns a callback for a library, which waits for the next interrupt. Until its first call, signals
    /// keep their default action. So they do if they cannot be caught.
    pub(crate) fn on_demand() -> impl AsyncFnMut() {
        let mut caught = None;
        async move || match caught.get_or_insert_with(Self::new) {
            Ok(interrupts) => interrupts.next().await,
            Err(_) => std::future::pending().await,
        }
    }

    pub(crate) async fn next(&mut self) {
        tokio::select! {
            _ = self.0.recv() => {}
            _ = self.1.recv() => {}
        }
    }

    /// Awaits the reply to a write. A signal ends the wait and the write's retries, with an unknown outcome.
    pub(crate) async fn during_write<T>(&mut self, write: impl Future<Output = T>) -> Result<T, Failure> {
        tokio::select! {
            biased;
            reply = write => Ok(reply),
            () = self.next() => Err(aspen_backup::Error::write_interrupted().into()),
        }
    }
}
