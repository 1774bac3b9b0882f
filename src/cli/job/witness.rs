//! Finds out whether a signal was sent to this process alone, or also to its job (the command that it runs, and that command's
//! descendants).
//!
//! systemd signals every process of a unit, and a shell signals a whole process group, but a receiver cannot see who else got a
//! signal. So an idle shell, the witness, runs beside the job. If the signal has killed the witness, the job has got the signal
//! too.

use std::os::unix::process::ExitStatusExt;
use std::process::Stdio;
use std::time::Duration;

use rustix::process::Signal;
use tokio::process::{Child, Command};
use tokio::time::{Instant, sleep, timeout};

use super::{STOP_TIMEOUT, spawn};

/// How long to wait after a signal arrives, so that its sender can signal the other processes too. For example, systemd signals
/// a unit's main process first.
const SENDING_TIME: Duration = Duration::from_millis(100);

/// The shell's script, which exits with 0 at the end of its input. It ignores SIGQUIT, which would make it dump core,
/// and the signals that are not meant to end a job.
const SCRIPT: &str = "trap '' QUIT USR1 USR2 TSTP TTIN; read -r line; exit 0";

pub(super) struct Witness {
    /// The idle shell, or `None` if `/bin/sh` could not be started. Without it, every signal counts as sent to this process alone.
    shell: Option<Child>,
    ended_at: Option<Instant>,
}

impl Witness {
    pub(super) fn start() -> Self {
        let shell = spawn(Command::new("/bin/sh").args(["-c", SCRIPT]).stdin(Stdio::piped()));
        Self { shell: shell.ok(), ended_at: None }
    }

    /// Whether the signal that this process has just caught has reached the shell too. A new shell then awaits the next signal.
    pub(super) async fn has_got_signal(&mut self) -> bool {
        // A signal that arrived while the previous one was checked gets the same answer. For example, `timeout`
        // signals its child and then its group.
        if self.ended_at.is_some_and(|at| at.elapsed() < SENDING_TIME) {
            return true;
        }
        sleep(SENDING_TIME).await;
        let Some(mut shell) = std::mem::replace(self, Self::start()).shell else { return false };
        // `wait` closes the shell's input, which makes it exit normally. If a signal is pending, the shell dies by that signal
        // instead, however late it is scheduled.
        let ended = timeout(STOP_TIMEOUT, shell.wait()).await;
        let Ok(Ok(status)) = ended else { return false };
        // A shell that cannot run, or that was killed for lack of memory, says nothing about the job.
        let has_got_it = status.signal().is_some_and(|number| number != Signal::KILL.as_raw());
        self.ended_at = has_got_it.then(Instant::now);
        has_got_it
    }
}
