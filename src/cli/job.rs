//! A job: a command that `aspen lock`, `aspen watch` or `aspen register` runs, together with the processes
//! that it starts.
//!
//! The job's processes are found in `/proc`, by their parents or by an environment variable that they
//! inherit. They are not put into a separate process group, because they would then lose the terminal.
//! Only Linux can run a job, so a command first checks [`system::HAS_JOBS`].

mod watchdog;
mod witness;

use std::ffi::OsStr;
use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;
use std::time::Duration;
use std::{fs, io};

use rustix::process::{Pid, Signal, kill_process};
use tokio::process::{Child, Command};
use tokio::time::{Instant, timeout_at};

use self::watchdog::Watchdog;
use self::witness::Witness;
use crate::connection::password::SHELL_VARIABLE;
use crate::failure::Failure;
use crate::system;
use crate::terminal::signals::Caught;

/// How long a job's processes get to exit on their own, before they are sent a stronger signal (SIGTERM or
/// SIGKILL).
pub(crate) const STOP_TIMEOUT: Duration = Duration::from_secs(5);

/// Pause between two checks whether signalled processes have exited.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// How many times `force` searches for the job's processes and signals them. One round is not enough, because
/// a process can start a child between being found and being signalled.
const ROUNDS_MAX_COUNT: usize = 10;

/// Longest expected delay, on a busy machine, between the sending of a signal and its handling in this
/// process.
const CATCH_DELAY_MAX: Duration = Duration::from_millis(250);

/// Length of a clock tick in milliseconds, on all architectures that Aspen supports. `/proc` reports a
/// process's start time in these ticks.
const TICK_MS: u64 = 10;

/// The error for a process of the job that cannot be signalled, because it runs as another user, as under
/// `sudo`. It holds the process ID.
#[derive(Debug, thiserror::Error)]
#[error("its process {0} still runs, and this user has no permission to signal it")]
pub(crate) struct Denied(i32);

pub(crate) struct Job {
    child: Child,
    /// An idle shell that detects whether a signal was sent to the job too, and not only to this process. If
    /// a signal kills the shell, the job got it too. The shell is started after the job's command, so that no
    /// signal can kill the shell before the command exists.
    witness: Witness,
    /// The watchdog is absent once the job has ended, or if the system has no shell.
    watchdog: Option<Watchdog>,
    /// The environment variable that identifies the job's processes, as `NAME=VALUE`.
    marker: String,
    /// The job's processes that were found in `/proc` when the job was signalled. `wait` waits for them. The
    /// list also lets later searches recognize these processes after their parents have exited.
    found: Vec<Process>,
    has_got_sigterm: bool,
    command_ended_at: Option<Instant>,
}

impl Job {
    /// Starts `command` as a job. `marker` names an environment variable that is set to a value unique to
    /// this job. The job's processes inherit it, so they can be found even after their parents have exited.
    /// If this process dies, they get SIGTERM, and SIGKILL after `grace`.
    pub(crate) fn start(mut command: Command, marker: &str, grace: Duration) -> Result<Self, Failure> {
        let job = format!("{}-{}", std::process::id(), aspen_model::clock::now_ms());
        command.env(marker, &job).kill_on_drop(true);
        let marker = format!("{marker}={job}");
        let watchdog = Watchdog::start(&marker, grace);
        // Only the watchdog may signal the command, whose exit would hide the children that lack the marker.
        // Even SIGSTOP can end it, because Linux sends SIGHUP to a stopped process of an orphaned group.
        let child = spawn(&mut command, watchdog.is_none().then_some(Signal::TERM))
            .map_err(|error| cannot_run(command.as_std().get_program(), &error))?;
        if let Some(watchdog) = &watchdog
            && let Some(process) = child.id().and_then(|id| Process::read(id.cast_signed()))
        {
            watchdog.add(&process);
        }
        Ok(Self {
            child,
            witness: Witness::start(),
            watchdog,
            marker,
            found: Vec::new(),
            has_got_sigterm: false,
            command_ended_at: None,
        })
    }

    /// Waits for the command to exit, and returns its status. If the job was signalled, also waits for the
    /// descendants that were running at that time. Does not wait for other descendants, which are assumed to
    /// be daemons that the command started on purpose. This is cancel-safe.
    pub(crate) async fn wait(&mut self) -> io::Result<ExitStatus> {
        let status = self.child.wait().await?;
        if status.signal().is_some() && self.command_ended_at.is_none() {
            self.find_processes(|_| {});
        }
        let ended_at = *self.command_ended_at.get_or_insert_with(Instant::now);
        while self.found.iter().any(Process::is_running) {
            // Send SIGTERM to processes that still run some time after the command has ended. For example,
            // the background steps of a shell script ignore SIGINT, and so survive it.
            if !self.has_got_sigterm && ended_at.elapsed() >= STOP_TIMEOUT {
                self.signal(Signal::TERM).ok();
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        if let Some(watchdog) = self.watchdog.take() {
            watchdog.dismiss();
        }
        Ok(status)
    }

    /// Forwards the signal `caught` to the job, except to processes that already got it directly from its
    /// sender. A second delivery would interrupt the cleanup that the first one started.
    pub(crate) async fn forward(&mut self, caught: Caught) -> Result<(), Denied> {
        let signal = caught.signal;
        if [Signal::USR1, Signal::USR2].contains(&signal) {
            // SIGUSR1 and SIGUSR2 go only to the command itself, which alone knows what they mean. They would
            // kill most of its descendants.
            return self.signal_command(signal);
        }
        let uptime = system::uptime();
        let cleanup_until = Instant::now() + STOP_TIMEOUT;
        // Find the job's processes now. The signal may kill the command, and its descendants are hard to find
        // after that.
        self.find_processes(|_| {});
        if !(self.witness.has_got_signal().await || caught.is_from_keyboard) {
            return self.signal(signal);
        }
        self.has_got_sigterm |= signal == Signal::TERM;
        // The signal's sender also signalled the job, but perhaps only the job's processes that share this
        // process's group. The loop below signals those in other process groups. For example, `timeout` moves
        // itself to a group of its own.
        let own_group = Process::read(std::process::id().cast_signed()).map(|own| own.group);
        self.found.sort_by_key(|process| process.start_time);
        for process in self.found.clone() {
            let has_missed_it = Some(process.group) != own_group;
            let is_new = Duration::from_millis(process.start_time * TICK_MS) + CATCH_DELAY_MAX > uptime;
            // A descendant that started at about the time of the signal may be a cleanup command that the job
            // started in response. Give it time to finish before it is signalled.
            if has_missed_it && is_new && self.child.id() != Some(process.id.cast_unsigned()) {
                timeout_at(cleanup_until, self.wait()).await.ok();
            }
            if has_missed_it && process.is_running() {
                kill(process.id, signal).ok();
            }
            kill(process.id, Signal::CONT).ok();
        }
        Ok(())
    }

    /// Passes a signal at which daemons reload to the command alone, unless the command has got it too.
    pub(crate) async fn forward_reload(&mut self, signal: Signal) -> Result<(), Denied> {
        // Asking the witness also replaces it. If SIGHUP has killed it, it would otherwise vouch for a later
        // SIGTERM.
        if signal == Signal::HUP && self.witness.has_got_signal().await {
            return Ok(());
        }
        self.signal_command(signal)
    }

    /// Sends a signal to the command alone.
    fn signal_command(&self, signal: Signal) -> Result<(), Denied> {
        self.child.id().map_or(Ok(()), |id| kill(id.cast_signed(), signal))
    }

    /// Sends a signal to the command and to its descendants.
    fn signal(&mut self, signal: Signal) -> Result<(), Denied> {
        self.has_got_sigterm |= signal == Signal::TERM;
        let mut sent = Ok(());
        self.find_processes(|id| match kill(id, signal) {
            Ok(()) if signal == Signal::STOP => {}
            // Also send SIGCONT, because a stopped process does not act on the signal until it is resumed.
            Ok(()) => kill(id, Signal::CONT).unwrap_or_default(),
            denied => sent = denied,
        });
        sent
    }

    /// Sends `signal` (SIGKILL, SIGSTOP or SIGCONT) to all of the job's processes. It does so repeatedly, to
    /// reach processes that are started in the meantime.
    pub(crate) fn force(&mut self, signal: Signal) -> Result<(), Denied> {
        // Sending a signal adds all of the job's processes to `found`, including daemons that it started on
        // purpose. Restore the list afterwards, so that `wait` does not wait for those daemons after the job
        // was suspended and resumed.
        let awaited = self.found.clone();
        let sent = (1..ROUNDS_MAX_COUNT).fold(self.signal(signal), |_, _| self.signal(signal));
        self.found = awaited;
        sent
    }

    /// Searches for the job's processes, and calls `visit` with each one's ID as soon as it is found.
    fn find_processes(&mut self, mut visit: impl FnMut(i32)) {
        let command = self.child.id().map(u32::cast_signed);
        let known = std::mem::take(&mut self.found);
        let mut others: Vec<_> = Process::all().collect();
        // Add the command itself if `/proc` does not list it, since `/proc` may hide processes.
        if let Some(id) = command.filter(|id| others.iter().all(|process| process.id != *id)) {
            others.push(Process { id, parent: 0, group: 0, start_time: 0 });
        }
        self.take_trees(&mut others, &mut visit, |process| Some(process.id) == command);
        self.take_trees(&mut others, &mut visit, |process| known.iter().any(|known| known.is(process)));
        // Search last for processes whose environment has the job's `marker` variable, because reading the
        // environment of a stuck process can block.
        let own_start = Process::read(std::process::id().cast_signed()).map_or(0, |own| own.start_time);
        let marker = self.marker.clone();
        self.take_trees(&mut others, &mut visit, |process| {
            process.start_time >= own_start && process.has(&marker)
        });
        if let Some(watchdog) = &self.watchdog {
            let new = self.found.iter().filter(|process| !known.iter().any(|known| known.is(process)));
            new.for_each(|process| watchdog.add(process));
        }
    }

    /// Moves the processes that match `is_chosen`, and all their descendants, from `others` to `self.found`.
    /// Calls `visit` with the ID of each.
    fn take_trees(
        &mut self,
        others: &mut Vec<Process>,
        mut visit: impl FnMut(i32),
        is_chosen: impl Fn(&Process) -> bool,
    ) {
        let mut pending: Vec<_> = others.extract_if(.., |process| is_chosen(process)).collect();
        while let Some(process) = pending.pop() {
            visit(process.id);
            pending.extend(others.extract_if(.., |child| child.parent == process.id));
            self.found.push(process);
        }
    }

    /// Ends the job by the deadline `at`. Sends SIGTERM to its processes unless they already got it, waits
    /// for them until `at`, and then sends SIGKILL to any that remain.
    pub(crate) async fn end_by(&mut self, at: Instant) -> Result<(), Denied> {
        if !self.has_got_sigterm {
            // Ignore a failure here. A process that cannot be signalled may still exit by itself, or get the
            // signal from `sudo`, which forwards it.
            self.signal(Signal::TERM).ok();
        }
        timeout_at(at, self.wait()).await.ok();
        self.force(Signal::KILL)
    }
}

/// Starts a process that gets the signal `if_orphaned` if this process dies.
///
/// Setting a `pre_exec` closure also keeps the standard library from using `posix_spawn`. With `posix_spawn`,
/// Ctrl-Z could suspend the child before its `exec`, which would block this process.
fn spawn(command: &mut Command, if_orphaned: Option<Signal>) -> io::Result<Child> {
    // SAFETY: The closure makes one system call. It neither allocates nor takes a lock.
    #[expect(unsafe_code, reason = "only the child itself can ask for this signal")]
    unsafe {
        command.pre_exec(move || system::signal_if_orphaned(if_orphaned));
    }
    command.env_remove(SHELL_VARIABLE).spawn()
}

fn kill(id: i32, signal: Signal) -> Result<(), Denied> {
    match kill_process(Pid::from_raw(id).expect("no process has id 0"), signal) {
        // The process may have ended meanwhile.
        Ok(()) | Err(rustix::io::Errno::SRCH) => Ok(()),
        Err(_) => Err(Denied(id)),
    }
}

#[derive(Clone)]
struct Process {
    id: i32,
    parent: i32,
    group: i32,
    /// When the process started, in clock ticks since boot. It distinguishes this process from a later one
    /// with the same ID.
    start_time: u64,
}

impl Process {
    fn all() -> impl Iterator<Item = Self> {
        let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
        entries.filter_map(|entry| Self::read(entry.file_name().to_str()?.parse().ok()?))
    }

    /// Reads the state, parent, group and start time of process `id` from `/proc` (fields 3 to 5 and 22 in
    /// `proc_pid_stat(5)`). Returns `None` if the process does not exist or is a zombie.
    fn read(id: i32) -> Option<Self> {
        let stat = fs::read(format!("/proc/{id}/stat")).ok()?;
        let after_name = stat.rsplit(|byte| *byte == b')').next()?;
        let mut fields = str::from_utf8(after_name).ok()?.split_whitespace();
        fields.next().filter(|state| *state != "Z")?;
        let (parent, group) = (fields.next()?.parse().ok()?, fields.next()?.parse().ok()?);
        Some(Self { id, parent, group, start_time: fields.nth(16)?.parse().ok()? })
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

/// Fails on a system that cannot keep the promises about a job's processes.
pub(crate) fn ensure_supported() -> Result<(), Failure> {
    system::HAS_JOBS.ok_or_else(|| Failure::usage(
        "needs_linux",
        "the command was not run, because only Linux lets aspen find and stop all of its processes",
        "run it on Linux, or write a program with aspen-client, which has locks and watches on every system",
    ))
}

/// The failure to start `program`.
pub(crate) fn cannot_run(program: impl AsRef<OsStr>, error: &io::Error) -> Failure {
    let message = format!("cannot run {}: {error}", program.as_ref().display());
    Failure::usage("no_program", message, "check that the command after -- is installed and executable")
}
