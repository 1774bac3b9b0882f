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

    /// Waits for the command, and for the processes that it had when a signal came. Any others are daemons that it has started on
    /// purpose. It can be dropped at any time.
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

    /// Passes on a signal that this process has caught, unless the job has got it too.
    pub(super) fn forward(&mut self, Caught { signal, is_from_keyboard }: Caught) {
        let command = self.child.id().map(u32::cast_signed);
        if is_from_keyboard {
            // The terminal reaches only this process group. For example, `timeout` leaves that group.
            let group_of = |id| Process::read(id).map(|process| process.group);
            self.find_processes(|id| {
                if group_of(id) != group_of(std::process::id().cast_signed()) {
                    kill(id, signal);
                }
                kill(id, Signal::CONT);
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
        // A stopped process acts on a signal only once it continues.
        self.find_processes(|id| [signal, Signal::CONT].into_iter().for_each(|signal| kill(id, signal)));
    }

    /// Searches for the job's processes, and calls `visit` with each one's ID as soon as it is found.
    fn find_processes(&mut self, visit: impl Fn(i32)) {
        let command = self.child.id().map(u32::cast_signed);
        let known = std::mem::take(&mut self.found);
        let mut others: Vec<_> = Process::all().collect();
        // `/proc` may hide the command.
        if let Some(id) = command.filter(|id| others.iter().all(|process| process.id != *id)) {
            others.push(Process { id, parent: 0, group: 0, start_time: 0 });
        }
        self.take_trees(&mut others, &visit, |process| Some(process.id) == command);
        self.take_trees(&mut others, &visit, |process| known.iter().any(|known| known.is(process)));
        // These come last, because reading the environment of a process that is stuck can block.
        let own_start = Process::read(std::process::id().cast_signed()).map_or(0, |own| own.start_time);
        let mark = self.mark.clone();
        self.take_trees(&mut others, &visit, |process| process.start_time >= own_start && process.has(&mark));
    }

    /// Takes the chosen processes and their descendants out of `others`, and visits them.
    fn take_trees(
        &mut self,
        others: &mut Vec<Process>,
        visit: impl Fn(i32),
        is_chosen: impl Fn(&Process) -> bool,
    ) {
        let mut pending: Vec<_> = others.extract_if(.., |process| is_chosen(process)).collect();
        while let Some(process) = pending.pop() {
            visit(process.id);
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

struct Process {
    id: i32,
    parent: i32,
    group: i32,
    /// It tells this process from a later one with the same id.
    start_time: u64,
}

impl Process {
    fn all() -> impl Iterator<Item = Self> {
        let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
        entries.filter_map(|entry| Self::read(entry.file_name().to_str()?.parse().ok()?))
    }

    /// Reads fields 3 to 5 and 22 of `proc_pid_stat(5)`. A zombie counts as ended.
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
