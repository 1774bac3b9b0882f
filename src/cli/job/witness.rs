//! Finds out whether a signal was sent to this process alone, or to its job too.
//!
//! systemd signals every process of a unit, and a shell signals a whole process group. The receiver cannot see that. So an idle
//! shell runs beside the job: if the signal has ended that shell, the job has got it too.

use std::os::unix::process::ExitStatusExt;
use std::process::Stdio;
use std::time::Duration;

use rustix::process::Signal;
use tokio::process::{Child, Command};
use tokio::time::{Instant, sleep, timeout};

use super::{STOP_TIMEOUT, spawn};

/// Time for a sender to reach all processes. systemd begins with the main one.
const SENDING_TIME: Duration = Duration::from_millis(100);

/// The shell's script, which exits with 0 at the end of its input. It ignores SIGQUIT, which would make it dump core,
/// and the signals that are not meant to end a job.
const SCRIPT: &str = "trap '' QUIT USR1 USR2 TSTP TTIN; read -r line; exit 0";

pub(super) struct Witness {
    /// Without `/bin/sh`, every signal counts as sent to this process alone.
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
        // The wait closes the input. A shell with a pending signal dies by it, however late it is scheduled.
        let ended = timeout(STOP_TIMEOUT, shell.wait()).await;
        let Ok(Ok(status)) = ended else { return false };
        // A shell that cannot run, or that was killed for lack of memory, says nothing about the job.
        let has_got_it = status.signal().is_some_and(|number| number != Signal::KILL.as_raw());
        self.ended_at = has_got_it.then(Instant::now);
        has_got_it
    }
}
