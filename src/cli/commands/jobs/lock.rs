//! `aspen lock`: acquires the lock, runs the user's command while holding it, and then releases it.

use std::ffi::{OsStr, OsString};
use std::ops::ControlFlow::{self, Break, Continue};
use std::os::unix::ffi::OsStrExt;
use std::time::Duration;

use aspen_client::{ClientError, KvClient, LastStart, NotStarted};
use rustix::process::Signal;
use tokio::process::Command;
use tokio::time::{Instant, timeout};

use super::claim::{Claim, lost, refuse_empty_name, release};
use crate::arguments::duration::lock_ttl_s;
use crate::arguments::{bytes, duration};
use crate::commands::prelude::*;
use crate::connection::parent::Parent;
use crate::job::{self, Job, POLL_INTERVAL, STOP_TIMEOUT};
use crate::terminal::readable;
use crate::terminal::signals::{Caught, Signals};

/// The user's command is killed this long before the lock's lease can expire. The margin is needed because
/// finding the command's processes takes a moment.
const KILL_MARGIN: Duration = Duration::from_millis(100);

/// If lease renewals keep failing, the user's command gets SIGTERM at most TTL/N before the lease can expire,
/// where N is this number. The rest of the TTL is left for renewal attempts, which may have to wait for a
/// leader election.
const STOP_PART_OF_TTL: u32 = 4;

/// Delay between catching a suspend signal, such as Ctrl-Z, and stopping the job with SIGSTOP. A program such
/// as an editor needs this time to restore the terminal, after which it sends the suspend signal again.
const SUSPEND_DELAY: Duration = Duration::from_millis(100);

const HELP: &str = "\
The lock is released when the command exits, and expires after --ttl if this machine fails. It is the same lock
that etcd clients take under this name. If its lease cannot be renewed, the command and its descendants get
SIGTERM and then SIGKILL, both before the lease can expire. --timeout limits each request, and --wait the wait for
the lock. Once aspen has reached the cluster, it waits through an outage, and queues again if it has lost its place.
It exits with 3 if an address answers for a recovery of its cluster, and none for the cluster itself.

--skip-within counts from the last start, by the cluster's clock, whether or not that run has succeeded. For a job from
cron, pass about half of its period. The key NAME.last-start holds that time, and deleting it allows another run.

Processes that the command leaves in the background, such as a daemon, keep running after a normal exit. To hold the
lock for them, end the script with `wait`.

Signals such as SIGHUP, SIGINT and SIGTERM go to the command and its descendants, which are continued if they were
stopped. Those that outlive the command by 5 s get SIGTERM. The lock is held until all of them have ended, so a job
that ignores the signals keeps it. SIGUSR1 and SIGUSR2 go only to the command. After Ctrl-C, aspen dies by SIGINT.
Ctrl-Z suspends the job too. The job can outlast its lock if aspen gets SIGSTOP, or may not signal one of its processes.

If aspen itself is killed, the job gets SIGTERM, and SIGKILL before the lease can expire.

The command gets ASPEN_LOCK_KEY and ASPEN_LOCK_REVISION. The lock is held while that key has this create_revision,
which a transaction can compare. Each later holder has a higher revision, so it also serves as a fencing token.
An aspen in the job uses this command's context (ASPEN_PARENT_CONTEXT), and refuses another cluster. To choose one
there, pass --context or --addr.

Examples:
  aspen lock invoices --skip-within 12h --conflict-exit-code 0 -- send-invoices
  aspen lock worker --holder berlin -- /usr/local/bin/worker";

/// Run a command while holding a lock; the command is stopped if the lock is lost
#[derive(Debug, Args)]
#[command(after_help = HELP)]
pub(crate) struct LockArgs {
    /// The name of the lock
    name: OsString,
    /// TTL of the lock's lease: the lock expires after this time if this machine fails
    #[arg(long, value_name = "TIME", default_value_t = 10, value_parser = lock_ttl_s)]
    ttl: u64,
    /// Skip the command if it has started within this time, on any machine that passes this flag
    #[arg(long, value_name = "TIME", value_parser = duration::period)]
    skip_within: Option<Duration>,
    /// The exit code if the command is skipped or the lock is held; with 0, only a terminal gets a message
    #[arg(long, value_name = "CODE", default_value_t = 1)]
    conflict_exit_code: u8,
    /// Give up and name the holder if the lock is not free within this time, which may be 0 [default: no
    /// limit]
    #[arg(long, value_name = "TIME", value_parser = duration::wait_or_zero)]
    wait: Option<Duration>,
    /// The name under which others see this holder, such as the machine's
    #[arg(long, value_name = "TEXT")]
    holder: Option<OsString>,
    /// Command to run while the lock is held
    #[arg(last = true, required = true, value_name = "COMMAND")]
    command: Vec<OsString>,
}

impl Run for LockArgs {
    fn row(&self) -> Row {
        Row::new(Contact::LogsIn, Effect::Ordinary, Output::Data, Writing::Incidental)
    }

    fn refuse_mistakes(&self) -> Result<(), Failure> {
        refuse_empty_name(&self.name)
    }

    async fn run(self, session: &Session, terminal: &mut Terminal<'_>) -> Result<Exit, Failure> {
        let client = &session.client;
        job::ensure_supported()?;
        let parent = session.target.as_parent("lock");
        let mut signals = Signals::catch()?;
        let ended = match run_locked(client, terminal, &mut signals, parent, self).await {
            // `--conflict-exit-code 0` says that this is no failure, and cron would mail any message.
            Err(conflict) if conflict.exit == Exit::Done => {
                if terminal.is_interactive {
                    terminal.note_with_names(&conflict.to_string());
                }
                Ok(Exit::Done)
            }
            ended => ended,
        };
        let Some(ctrl_c) = signals.ctrl_c else { return ended };
        if let Err(error) = ended {
            terminal.note_with_names(&error.to_string());
        }
        // After Ctrl-C, die by SIGINT instead of returning an exit code. A shell aborts its script only if
        // the command has died by that signal, and would otherwise run the next command.
        Ok(ctrl_c.die()?)
    }
}

async fn run_locked(
    client: &KvClient,
    terminal: &mut Terminal<'_>,
    signals: &mut Signals,
    parent: Parent,
    args: LockArgs,
) -> Result<Exit, Failure> {
    let name = bytes(args.name.clone());
    let claim = Claim {
        name: name.clone(),
        value: bytes(args.holder.unwrap_or_default()),
        ttl_s: args.ttl,
        wait: args.wait,
        conflict_exit_code: args.conflict_exit_code,
    };
    let last_start = args.skip_within.map(|period| LastStart::new(client, &name, period));
    let not_started = |reason| explain(reason, &name, args.conflict_exit_code);
    if let Some(last_start) = &last_start {
        tokio::select! {
            due = Box::pin(last_start.skip_early()) => due.map_err(not_started)?,
            caught = signals.next() => return Ok(caught.exit()),
        }
    }
    let mut guard = match claim.acquire(client, terminal, signals).await? {
        Ok(guard) => guard,
        Err(signalled) => {
            terminal.note("the command was not run");
            return Ok(signalled);
        }
    };
    let (program, arguments) = args.command.split_first().expect("the command line asks for a command");
    let mut command = Command::new(program);
    command.args(arguments).env("ASPEN_LOCK_KEY", OsStr::from_bytes(&guard.key));
    command.env("ASPEN_LOCK_REVISION", guard.created.to_string()).envs(parent.variable(client.cluster_id()));
    let stop_timeout = STOP_TIMEOUT.min(Duration::from_secs(args.ttl) / STOP_PART_OF_TTL);
    // While the job runs undisturbed, the lease has at least `stop_timeout` left. If this process is killed,
    // half of that time is kept for finding the job's processes.
    let start = || Job::start(command, "UNDER_ASPEN_LOCK", stop_timeout / 2);
    let started = match &last_start {
        Some(last_start) => {
            let started = last_start.start_if_due(guard.fence(), guard.lost_but_for(stop_timeout), start);
            Box::pin(started).await.map_err(not_started).flatten()
        }
        None => start(),
    };
    let mut job = match started {
        Ok(job) => job,
        Err(error) => {
            release(client, guard, signals).await;
            return Err(error);
        }
    };
    let exit = loop {
        let suspension = tokio::select! {
            biased;
            event = supervise(&mut job, signals, terminal) => match event? {
                Break(exit) => break exit,
                Continue(caught) => caught,
            },
            source = guard.lost_but_for(stop_timeout) => {
                stop(&mut job, guard.ends_at(), terminal).await;
                return Err(lost(&name, &source));
            }
        };
        suspension.suspend();
        // This process has just been resumed, and the user's shell has resumed the job too. If the suspension
        // was so long that too little time is left to renew the lease, stop the job and fail. Do so even if
        // the job has succeeded, because it may have run without the lock.
        if Instant::now() + stop_timeout >= guard.ends_at() {
            if Instant::now() + KILL_MARGIN >= guard.ends_at() {
                // Another client may hold the lock by now. Kill the job at once, so that its suspended
                // processes do not wake up and run their SIGTERM handlers.
                job.force(Signal::KILL).ok();
            }
            stop(&mut job, guard.ends_at(), terminal).await;
            return Err(Failure::unavailable(
                "lost",
                format!("lost the lock '{}': aspen was suspended for too long to renew it", readable(&name)),
                "run the command again; a longer --ttl allows a longer pause",
            ));
        }
        job.force(Signal::CONT).ok();
    };
    let reason = match release(client, guard, signals).await {
        Some(released) => released.err().map(|error| error.to_string()),
        None => Some("the cluster is not responding".to_owned()),
    };
    if let Some(reason) = reason {
        terminal.note(&format!("could not release the lock, which expires within {} s: {reason}", args.ttl));
    }
    Ok(exit)
}

/// Returns the failure for a job that `--skip-within` has not started. `exit_code` is that of a skip.
fn explain(reason: NotStarted, name: &[u8], exit_code: u8) -> Failure {
    match reason {
        NotStarted::Skipped(started) => {
            let message = format!(
                "the command of the lock '{}' last started at {started}, so it was skipped",
                readable(name)
            );
            Failure::negative("skipped", message, "to run it anyway, leave out --skip-within")
                .with_exit(Exit::of_code(exit_code))
        }
        NotStarted::Lost(reason) => lost(name, &reason),
        NotStarted::Failed(error @ ClientError::BadLastStart { .. }) => {
            Failure::bad_input(format!("{error}; the command was not run"), error.action())
        }
        NotStarted::Failed(error) => error.into(),
    }
}

/// Stops a job before its lease can expire, and prints whether that worked.
async fn stop(job: &mut Job, lease_ends_at: Instant, terminal: &mut Terminal<'_>) {
    terminal.note(&match job.end_by(lease_ends_at - KILL_MARGIN).await {
        Ok(()) => "the command was stopped".to_owned(),
        Err(denied) => format!("the command could not be stopped, and runs without the lock: {denied}"),
    });
}

/// Forwards caught signals to `job` until the job exits or is suspended. Returns `Break` with the exit code
/// if it exited. Returns `Continue` if it was suspended, and the caller must then suspend this process too.
/// The lease is renewed concurrently, so signal handling does not delay renewals.
async fn supervise(
    job: &mut Job,
    signals: &mut Signals,
    terminal: &mut Terminal<'_>,
) -> Result<ControlFlow<Exit, Caught>, Failure> {
    let mut suspension = None;
    loop {
        let caught = tokio::select! {
            // Check for signals first. If a Ctrl-C has also ended the command, `job` must handle the signal
            // before the job is reported as ended.
            biased;
            caught = signals.next_of_any_kind() => caught,
            status = job.wait() => return Ok(Break(status?.into())),
            () = tokio::time::sleep(SUSPEND_DELAY), if suspension.is_some() => {
                let caught = suspension.take().expect("the branch has this condition");
                let Err(denied) = job.force(Signal::STOP) else { return Ok(Continue(caught)) };
                terminal.note(&format!("the command cannot be suspended, and keeps the lock: {denied}"));
                job.force(Signal::CONT).ok();
                continue;
            }
        };
        if caught.suspends {
            suspension = Some(caught);
        } else if let Err(denied) = job.forward(caught).await {
            terminal.note(&format!("the lock is held until the command has ended: {denied}"));
        }
        // Wait briefly for the job after each signal. Otherwise a steady stream of signals could keep this
        // loop from noticing the job's exit, and keep the lease renewals from running.
        if let Ok(status) = timeout(POLL_INTERVAL, job.wait()).await {
            return Ok(Break(status?.into()));
        }
    }
}
