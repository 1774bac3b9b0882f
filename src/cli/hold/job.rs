//! A command under a lock, together with the processes that it starts.
//!
//! They are found by their parents in `/proc`. A process group of their own would take the terminal away from them.

use std::ffi::{OsStr, OsString};
use std::process::ExitStatus;
use std::time::Duration;
use std::{fs, io};

use rustix::process::{Pid, Signal, kill_process, set_parent_process_death_signal};
use tokio::process::{Child, Command};
use tokio::time::Instant;

/// Pause between two looks at processes that were told to end.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

pub(super) struct Job {
    child: Child,
    /// The processes that were sent a signal. They stay known when their parents end.
    signalled: Vec<Process>,
}

impl Job {
    /// Starts a command, which gets SIGTERM if this process dies.
    pub(super) fn start(program: &OsStr, arguments: &[OsString]) -> io::Result<Self> {
        let mut command = Command::new(program);
        // SAFETY: The closure makes one system call. It neither allocates nor takes a lock.
        #[expect(unsafe_code, reason = "only the child itself can ask for this signal")]
        unsafe {
            command.pre_exec(|| Ok(set_parent_process_death_signal(Some(Signal::TERM))?));
        }
        Ok(Self { child: command.args(arguments).kill_on_drop(true).spawn()?, signalled: Vec::new() })
    }

    /// Waits for the command and for all signalled processes. It can be dropped at any time.
    pub(super) async fn wait(&mut self) -> io::Result<ExitStatus> {
        let status = self.child.wait().await?;
        while self.signalled.iter().any(Process::is_running) {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(status)
    }

    /// Sends a signal to the command and to its descendants.
    pub(super) fn signal(&mut self, signal: Signal) {
        let command = self.child.id().map(u32::cast_signed);
        let known =
            self.signalled.iter().filter(|process| Some(process.id) != command && process.is_running());
        let mut pending: Vec<i32> = known.map(|process| process.id).chain(command).collect();
        let (mut found, mut others): (Vec<_>, Vec<_>) =
            Process::all().partition(|process| pending.contains(&process.id));
        while let Some(id) = pending.pop() {
            // It may have ended meanwhile.
            kill_process(Pid::from_raw(id).expect("no process has id 0"), signal).ok();
            for child in others.extract_if(.., |process| process.parent == id) {
                pending.push(child.id);
                found.push(child);
            }
        }
        self.signalled = found;
    }

    /// Tells all processes to end, and kills those that still run at the given time.
    pub(super) async fn end_by(&mut self, at: Instant) -> io::Result<()> {
        self.signal(Signal::TERM);
        if tokio::time::timeout_at(at, self.wait()).await.is_err() {
            self.signal(Signal::KILL);
            self.child.kill().await?;
        }
        Ok(())
    }
}

struct Process {
    id: i32,
    parent: i32,
    /// It tells this process from a later one with the same id.
    start_time: u64,
}

impl Process {
    fn all() -> impl Iterator<Item = Self> {
        let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
        entries.filter_map(|entry| Self::read(entry.file_name().to_str()?.parse().ok()?))
    }

    /// Reads fields 3, 4 and 22 of `proc_pid_stat(5)`. A zombie counts as ended.
    fn read(id: i32) -> Option<Self> {
        let stat = fs::read(format!("/proc/{id}/stat")).ok()?;
        let after_name = stat.rsplit(|byte| *byte == b')').next()?;
        let mut fields = str::from_utf8(after_name).ok()?.split_whitespace();
        fields.next().filter(|state| *state != "Z")?;
        Some(Self { id, parent: fields.next()?.parse().ok()?, start_time: fields.nth(17)?.parse().ok()? })
    }

    fn is_running(&self) -> bool {
        Self::read(self.id).is_some_and(|now| now.start_time == self.start_time)
    }
}
