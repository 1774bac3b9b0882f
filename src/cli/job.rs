//! A command under a lock, together with the processes that it starts.
//!
//! They are found in `/proc`, by their parents or by a variable that they inherit. A process group
//! of their own would take the terminal away from them.

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt;
use std::process::ExitStatus;
use std::time::Duration;
use std::{fs, io};

use aspen_client::Held;
use rustix::process::{Pid, Signal, kill_process, set_parent_process_death_signal};
use tokio::process::{Child, Command};
use tokio::time::Instant;

use crate::password::SHELL_VARIABLE;

/// Pause between two looks at processes that were told to end.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The variable that marks the processes of a job, also after their parents have ended.
const MARK: &str = "UNDER_ASPEN_LOCK";

/// Rounds of SIGKILL. A process can start another one between being found and being killed.
const KILLS_MAX_COUNT: usize = 10;

pub(super) struct Job {
    child: Child,
    /// The variable with its value, as `/proc` shows it.
    mark: String,
    /// The processes that were sent a signal. They stay known when their parents end.
    signalled: Vec<Process>,
}

impl Job {
    /// Starts a command, which gets SIGTERM if this process dies.
    pub(super) fn start(program: &OsStr, arguments: &[OsString], held: &Held) -> io::Result<Self> {
        let mut command = Command::new(program);
        command.env("ASPEN_LOCK_KEY", OsStr::from_bytes(&held.key));
        command.env("ASPEN_LOCK_REVISION", held.created.to_string()).env_remove(SHELL_VARIABLE);
        // SAFETY: The closure makes one system call. It neither allocates nor takes a lock.
        #[expect(unsafe_code, reason = "only the child itself can ask for this signal")]
        unsafe {
            command.pre_exec(|| Ok(set_parent_process_death_signal(Some(Signal::TERM))?));
        }
        let job = format!("{}-{}", std::process::id(), aspen_model::clock::now_ms());
        let child = command.args(arguments).env(MARK, &job).kill_on_drop(true).spawn()?;
        Ok(Self { child, mark: format!("{MARK}={job}"), signalled: Vec::new() })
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
        let known = std::mem::take(&mut self.signalled);
        let mut others: Vec<_> = Process::all().collect();
        // `/proc` may hide the command.
        if let Some(id) = command.filter(|id| others.iter().all(|process| process.id != *id)) {
            others.push(Process { id, parent: 0, start_time: 0 });
        }
        self.signal_trees(&mut others, signal, |process| Some(process.id) == command);
        self.signal_trees(&mut others, signal, |process| known.iter().any(|known| known.is(process)));
        // These come last, because reading the environment of a process that is stuck can block.
        let own_start = Process::read(std::process::id().cast_signed()).map_or(0, |own| own.start_time);
        let mark = self.mark.clone();
        self.signal_trees(&mut others, signal, |process| {
            process.start_time >= own_start && process.has(&mark)
        });
    }

    /// Takes the chosen processes and their descendants out of `others`, and sends them a signal.
    fn signal_trees(
        &mut self,
        others: &mut Vec<Process>,
        signal: Signal,
        is_chosen: impl Fn(&Process) -> bool,
    ) {
        let mut pending: Vec<_> = others.extract_if(.., |process| is_chosen(process)).collect();
        while let Some(process) = pending.pop() {
            // It may have ended meanwhile.
            kill_process(Pid::from_raw(process.id).expect("no process has id 0"), signal).ok();
            pending.extend(others.extract_if(.., |child| child.parent == process.id));
            self.signalled.push(process);
        }
    }

    /// Tells all processes to end, and kills those that still run at the given time.
    pub(super) async fn end_by(&mut self, at: Instant) -> io::Result<()> {
        self.signal(Signal::TERM);
        tokio::time::timeout_at(at, self.wait()).await.ok();
        for _ in 0..KILLS_MAX_COUNT {
            self.signal(Signal::KILL);
            if self.signalled.is_empty() {
                break;
            }
        }
        if self.child.try_wait()?.is_none() {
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
        Self::read(self.id).is_some_and(|now| now.is(self))
    }

    fn is(&self, other: &Self) -> bool {
        (self.id, self.start_time) == (other.id, other.start_time)
    }

    fn has(&self, variable: &str) -> bool {
        let all = fs::read(format!("/proc/{}/environ", self.id)).unwrap_or_default();
        all.split(|byte| *byte == 0).any(|one| one == variable.as_bytes())
    }
}
