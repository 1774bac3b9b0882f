//! A command that `aspen lock` or `aspen watch` runs, together with the processes that it starts.
//!
//! They are found in `/proc`, by their parents or by a variable that they inherit. A process group
//! of their own would take the terminal away from them.

use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;
use std::time::Duration;
use std::{fs, io};

use rustix::process::{Pid, Signal, kill_process, set_parent_process_death_signal};
use tokio::process::{Child, Command};
use tokio::time::Instant;

use crate::error::CliError;
use crate::password::SHELL_VARIABLE;
use crate::signals::Caught;

/// Longest time that processes get to end by themselves, before they get a stronger signal.
pub(super) const STOP_TIMEOUT: Duration = Duration::from_secs(5);

/// Pause between two looks at processes that were told to end.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Pause between two searches for background steps. Each search reads all of `/proc`.
const SEARCH_INTERVAL: Duration = Duration::from_millis(250);

/// Rounds of SIGKILL. A process can start another one between being found and being killed.
const KILLS_MAX_COUNT: usize = 10;

pub(super) struct Job {
    child: Child,
    /// The variable with its value, as `/proc` shows it.
    mark: String,
    /// The processes that the job had at its last signal. They stay known when their parents end.
    found: Vec<Process>,
    has_got_sigterm: bool,
    command_ended_at: Option<Instant>,
}

impl Job {
    /// Starts a command, which gets SIGTERM if this process dies. The variable `mark` identifies the job's processes, also
    /// after their parents have ended.
    pub(super) fn start(mut command: Command, mark: &str) -> Result<Self, CliError> {
        // SAFETY: The closure makes one system call. It neither allocates nor takes a lock.
        #[expect(unsafe_code, reason = "only the child itself can ask for this signal")]
        unsafe {
            command.pre_exec(|| Ok(set_parent_process_death_signal(Some(Signal::TERM))?));
        }
        let job = format!("{}-{}", std::process::id(), aspen_model::clock::now_ms());
        let child = command.env_remove(SHELL_VARIABLE).env(mark, &job).kill_on_drop(true).spawn();
        Ok(Self {
            child: child.map_err(|source| CliError::Program {
                program: command.as_std().get_program().into(),
                source,
            })?,
            mark: format!("{mark}={job}"),
            found: Vec::new(),
            has_got_sigterm: false,
            command_ended_at: None,
        })
    }

    /// Waits for the command, and for the processes that it had when a signal came. It can be dropped at any time.
    pub(super) async fn wait(&mut self) -> io::Result<ExitStatus> {
        let status = self.child.wait().await?;
        if status.signal().is_some() && self.command_ended_at.is_none() {
            self.find_processes(|_| {});
        }
        let ended_at = *self.command_ended_at.get_or_insert_with(Instant::now);
        while self.found.iter().any(Process::is_running) {
            // For example, the background steps of a shell script ignore SIGINT.
            if !self.has_got_sigterm && ended_at.elapsed() >= STOP_TIMEOUT {
                self.signal(Signal::TERM);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(status)
    }

    /// Like [`Self::wait`], but also waits for the steps that the command has left running in the background.
    pub(super) async fn wait_for_all_steps(&mut self) -> io::Result<ExitStatus> {
        let (status, own) = (self.wait().await?, Process::own());
        while Process::all().any(|process| process.is_step_of(&own, &self.mark)) {
            tokio::time::sleep(SEARCH_INTERVAL).await;
        }
        Ok(status)
    }

    /// Passes on a signal that this process has caught, unless the job has got it too.
    pub(super) fn forward(&mut self, Caught { signal, is_from_keyboard }: Caught) {
        let command = self.child.id().map(u32::cast_signed);
        if is_from_keyboard {
            // The terminal reaches only this process group. For example, `timeout` leaves that group.
            let own = Process::own();
            self.find_processes(|process| {
                if process.group != own.group {
                    kill(process.id, signal);
                }
                kill(process.id, Signal::CONT);
            });
        } else if [Signal::USR1, Signal::USR2].contains(&signal) {
            // Only the command knows what these mean. They would kill most of its descendants.
            command.into_iter().for_each(|id| kill(id, signal));
        } else {
            self.signal(signal);
        }
    }

    /// Sends a signal to the command and to its descendants.
    fn signal(&mut self, signal: Signal) {
        self.has_got_sigterm |= signal == Signal::TERM;
        self.find_processes(|process| {
            kill(process.id, signal);
            // A stopped process acts on a signal only once it continues.
            kill(process.id, Signal::CONT);
        });
    }

    /// Searches for the job's processes, and calls `visit` with each one as soon as it is found.
    fn find_processes(&mut self, visit: impl Fn(&Process)) {
        let command = self.child.id().map(u32::cast_signed);
        let known = std::mem::take(&mut self.found);
        let mut others: Vec<_> = Process::all().collect();
        // `/proc` may hide the command.
        if let Some(id) = command.filter(|id| others.iter().all(|process| process.id != *id)) {
            others.push(Process { id, ..Process::default() });
        }
        self.take_trees(&mut others, &visit, |process| Some(process.id) == command);
        self.take_trees(&mut others, &visit, |process| known.iter().any(|known| known.is(process)));
        // These come last, because reading the environment of a process that is stuck can block.
        let (own_start, mark) = (Process::own().start_time, self.mark.clone());
        self.take_trees(&mut others, &visit, |process| {
            process.start_time >= own_start && process.has(&mark) == Some(true)
        });
    }

    /// Takes the chosen processes and their descendants out of `others`, and visits them.
    fn take_trees(
        &mut self,
        others: &mut Vec<Process>,
        visit: impl Fn(&Process),
        is_chosen: impl Fn(&Process) -> bool,
    ) {
        let mut pending: Vec<_> = others.extract_if(.., |process| is_chosen(process)).collect();
        while let Some(process) = pending.pop() {
            visit(&process);
            pending.extend(others.extract_if(.., |child| child.parent == process.id));
            self.found.push(process);
        }
    }

    /// Tells all processes to end, and kills those that still run at the given time.
    pub(super) async fn end_by(&mut self, at: Instant) -> io::Result<()> {
        if !self.has_got_sigterm {
            self.signal(Signal::TERM);
        }
        tokio::time::timeout_at(at, self.wait()).await.ok();
        for _ in 0..KILLS_MAX_COUNT {
            self.signal(Signal::KILL);
            if self.found.is_empty() {
                break;
            }
        }
        if self.child.try_wait()?.is_none() {
            self.child.kill().await?;
        }
        Ok(())
    }
}

fn kill(id: i32, signal: Signal) {
    // The process may have ended meanwhile.
    kill_process(Pid::from_raw(id).expect("no process has id 0"), signal).ok();
}

#[derive(Default)]
struct Process {
    id: i32,
    parent: i32,
    group: i32,
    session: i32,
    /// Whether it runs or waits for a disk.
    is_busy: bool,
    ignores_hangup: bool,
    /// It tells this process from a later one with the same id.
    start_time: u64,
}

impl Process {
    fn all() -> impl Iterator<Item = Self> {
        let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
        entries.filter_map(|entry| Self::read(entry.file_name().to_str()?.parse().ok()?))
    }

    fn own() -> Self {
        Self::read(std::process::id().cast_signed()).unwrap_or_default()
    }

    /// Reads fields 3 to 6, 22 and 33 of `proc_pid_stat(5)`. A zombie counts as ended.
    fn read(id: i32) -> Option<Self> {
        let stat = fs::read(format!("/proc/{id}/stat")).ok()?;
        let after_name = stat.rsplit(|byte| *byte == b')').next()?;
        let mut fields = str::from_utf8(after_name).ok()?.split_whitespace();
        let is_busy = matches!(fields.next().filter(|state| *state != "Z")?, "R" | "D");
        let (parent, group) = (fields.next()?.parse().ok()?, fields.next()?.parse().ok()?);
        let (session, start_time) = (fields.next()?.parse().ok()?, fields.nth(15)?.parse().ok()?);
        let ignores_hangup = fields.nth(10)?.parse::<u64>().ok()? & 1 != 0;
        Some(Self { id, parent, group, session, is_busy, ignores_hangup, start_time })
    }

    /// Whether it belongs to the job that `own` has started. A daemon has left the job on purpose, by `setsid` or `nohup`.
    fn is_step_of(&self, own: &Self, mark: &str) -> bool {
        let is_daemon = self.session != own.session || (self.ignores_hangup && !own.ignores_hangup);
        // A process has no environment in the middle of `exec`.
        !is_daemon
            && !self.is(own)
            && self.start_time >= own.start_time
            && self.has(mark).unwrap_or(self.is_busy)
    }

    fn is_running(&self) -> bool {
        Self::read(self.id).is_some_and(|now| now.is(self))
    }

    fn is(&self, other: &Self) -> bool {
        (self.id, self.start_time) == (other.id, other.start_time)
    }

    /// Whether its environment has the variable. It returns none if the environment is empty.
    fn has(&self, variable: &str) -> Option<bool> {
        let Ok(all) = fs::read(format!("/proc/{}/environ", self.id)) else { return Some(false) };
        (!all.is_empty()).then(|| all.split(|byte| *byte == 0).any(|one| one == variable.as_bytes()))
    }
}
