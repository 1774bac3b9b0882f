//! `aspen lock` and `aspen elect`. Both wait in a queue for a named lock or leadership, which only one client
//! can hold at a time.

pub(crate) mod list;

use std::ffi::OsStr;
use std::ops::ControlFlow::{self, Break, Continue};
use std::os::unix::ffi::OsStrExt;
use std::time::Duration;

use aspen_client::{ClientError, Held, KvClient, LastStart, NotStarted};
use aspen_model::{KeyValue, code};
use bytes::Bytes;
use futures::{FutureExt, TryFutureExt};
use rustix::process::Signal;
use tokio::process::Command;
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;

use self::list::is_ordinary;
use super::args::{ElectArgs, LockArgs};
use super::error::lock::LockError;
use super::error::{CliError, Exit};
use super::job::{Job, POLL_INTERVAL, STOP_TIMEOUT};
use super::kv::bytes;
use super::outage::Outage;
use super::output::{Terminal, cell, readable};
use super::parent::Parent;
use super::signals::{Caught, Signals};

/// The user's command is killed this long before the lock's lease can expire. The margin is needed because
/// finding the command's processes takes a moment.
const KILL_MARGIN: Duration = Duration::from_millis(100);

/// If lease renewals keep failing, the user's command gets SIGTERM at most TTL/N before the lease can expire,
/// where N is this number. The rest of the TTL is left for renewal attempts, which may have to wait for a
/// leader election.
const STOP_PART_OF_TTL: u32 = 4;

/// Timeout for releasing a lock after a signal. It is long enough for the client to move on from an
/// unresponsive member, and for the cluster to elect a leader.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(3);

/// Delay between catching a suspend signal, such as Ctrl-Z, and stopping the job with SIGSTOP. A program such
/// as an editor needs this time to restore the terminal, after which it sends the suspend signal again.
const SUSPEND_DELAY: Duration = Duration::from_millis(100);

/// `aspen lock`: acquires the lock, runs the user's command while holding it, and then releases it.
pub(super) async fn lock(
    client: &KvClient,
    terminal: &mut Terminal<'_>,
    parent: Parent,
    args: LockArgs,
) -> Result<Exit, CliError> {
    if !crate::system::HAS_JOBS {
        return Err(CliError::JobNeedsLinux);
    }
    let mut signals = Signals::catch()?;
    let ended = match run_locked(client, terminal, &mut signals, parent, args).await {
        // `--conflict-exit-code 0` says that this is no failure, and cron would mail any message.
        Err(conflict) if conflict.exit() == Exit::Done => {
            if terminal.is_interactive {
                terminal.note(&conflict.to_string());
            }
            Ok(Exit::Done)
        }
        ended => ended,
    };
    let Some(ctrl_c) = signals.ctrl_c else { return ended };
    if let Err(error) = ended {
        terminal.note(&error.to_string());
    }
    // After Ctrl-C, die by SIGINT instead of returning an exit code. A shell aborts its script only if the
    // command has died by that signal, and would otherwise run the next command.
    Ok(ctrl_c.die()?)
}

async fn run_locked(
    client: &KvClient,
    terminal: &mut Terminal<'_>,
    signals: &mut Signals,
    parent: Parent,
    args: LockArgs,
) -> Result<Exit, CliError> {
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
                return Err(CliError::Lost { name: readable(&name), source: source.into() });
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
            return Err(CliError::SuspendedTooLong { name: readable(&name) });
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

/// Returns the error for a job that `--skip-within` has not started. `exit_code` is that of a skip.
fn explain(reason: NotStarted, name: &[u8], exit_code: u8) -> CliError {
    match reason {
        NotStarted::Skipped(started) => {
            LockError::Skipped { name: readable(name), started, exit_code }.into()
        }
        NotStarted::Lost(source) => CliError::Lost { name: readable(name), source: source.into() },
        NotStarted::Failed(ClientError::BadLastStart { key, problem, .. }) => {
            LockError::BadLastStart { key: readable(&key), problem }.into()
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
) -> Result<ControlFlow<Exit, Caught>, CliError> {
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

/// A request for a lock or for the leadership of an election.
struct Claim {
    name: Bytes,
    value: Bytes,
    ttl_s: u64,
    wait: Option<Duration>,
    conflict_exit_code: u8,
}

impl Claim {
    /// Waits until this client holds the lock or leadership `name`, and returns its guard. If a signal
    /// arrives first, leaves the queue and returns the signal's exit code as `Ok(Err(_))`. Leaving matters
    /// because this client's key in the queue would block others until its lease expired.
    async fn acquire(
        self,
        client: &KvClient,
        terminal: &mut Terminal<'_>,
        signals: &mut Signals,
    ) -> Result<Result<Held, Exit>, CliError> {
        let leave = CancellationToken::new();
        let mut queued = Box::pin(self.queue(client, terminal, &leave));
        let caught = tokio::select! {
            guard = &mut queued => return guard.map(Ok),
            caught = signals.next() => caught,
        };
        leave.cancel();
        let has_left = async {
            match queued.await {
                Ok(guard) => guard.release().await.is_ok(),
                Err(error) => matches!(error, CliError::Lock(_)),
            }
        };
        if timeout(RELEASE_TIMEOUT, Box::pin(has_left)).await != Ok(true) {
            let ttl_s = self.ttl_s;
            terminal
                .note(&format!("could not leave the queue, so this place in it expires within {ttl_s} s"));
        }
        Ok(Err(caught.exit()))
    }

    /// Joins the queue for `name`, and waits until this client holds it. Gives up with an error once `wait`
    /// has passed or `leave` is cancelled. If the client's lease expires during an outage, it joins the queue
    /// again.
    async fn queue(
        &self,
        client: &KvClient,
        terminal: &mut Terminal<'_>,
        leave: &CancellationToken,
    ) -> Result<Held, CliError> {
        let (Self { name, value, ttl_s, wait, .. }, began) = (self, Instant::now());
        let time_left = || wait.map_or(Duration::MAX, |wait| wait.saturating_sub(began.elapsed()));
        let holder = match client.holder(name).await {
            // A node has answered, although it cannot serve now. So the address is right: ignore the error,
            // and go on to wait for the lock.
            Err(error @ ClientError::Refused { .. }) if error.is_unavailable() => None,
            holder => holder?,
        };
        // Tell the user who holds the lock. Without a terminal, print nothing, because cron mails any output
        // of a command. But do print if an ordinary data key under the lock's name blocks the lock, because
        // that wait may never end.
        if let Some(holder) = holder
            && (terminal.is_interactive || is_ordinary(&holder))
            && !terminal.is_json()
            && !time_left().is_zero()
        {
            terminal.note(&format!("waiting for the lock, which is held by {}", describe(&holder)));
        }
        let mut outage = Outage::new(None);
        let mut lease = None;
        loop {
            let give_up = timeout(time_left(), leave.cancelled()).map(drop);
            match client.hold_or_resume(name, value, *ttl_s, &mut lease, give_up).await {
                Ok(Ok(guard)) => return Ok(guard),
                Ok(Err(key)) => {
                    let (name, holder, exit_code) = (readable(name), describe(&key), self.conflict_exit_code);
                    return Err(CliError::Lock(if is_ordinary(&key) {
                        LockError::Blocked { name, holder }
                    } else {
                        LockError::Held { name, holder, exit_code }
                    }));
                }
                Err(error) if time_left().is_zero() || leave.is_cancelled() => return Err(error.into()),
                Err(error) if error.code() == code::LEASE_NOT_FOUND => {}
                Err(error) => outage.pause(terminal, error).await?,
            }
        }
    }
}

fn describe(holder: &KeyValue) -> String {
    let key = readable(&holder.key);
    if holder.lease == 0 {
        format!("the key {key}, which has no lease and never expires")
    } else if holder.value.is_empty() {
        format!("the key {key} since revision {}", holder.create_revision)
    } else {
        format!("{} (key {key}) since revision {}", cell(&holder.value), holder.create_revision)
    }
}

/// Releases the lock or leadership that `guard` holds, and returns the result. If a signal has been caught or
/// arrives meanwhile, waits at most [`RELEASE_TIMEOUT`] more, and returns `None` if that runs out.
async fn release(client: &KvClient, guard: Held, signals: &mut Signals) -> Option<Result<(), ClientError>> {
    // Read the key before releasing the lock, to find a member that answers: a read moves on from an
    // unresponsive member after a second. The write that releases the lock then goes to the member that
    // answered.
    let released = client.get(guard.key.clone()).and_then(|_| guard.release());
    tokio::select! {
        released = Box::pin(released) => Some(released),
        () = signals.any().then(|()| tokio::time::sleep(RELEASE_TIMEOUT)) => None,
    }
}

/// Campaigns in an election, and stays leader until the command is interrupted or loses the leadership.
pub(super) async fn elect(
    client: &KvClient,
    terminal: &mut Terminal<'_>,
    args: ElectArgs,
) -> Result<Exit, CliError> {
    let name = bytes(args.name);
    let mut signals = Signals::catch()?;
    let claim = Claim {
        name: name.clone(),
        value: bytes(args.value),
        ttl_s: args.ttl,
        wait: None,
        conflict_exit_code: 1,
    };
    let mut guard = match claim.acquire(client, terminal, &mut signals).await? {
        Ok(guard) => guard,
        Err(signalled) => return Ok(signalled),
    };
    terminal.result(
        &serde_json::json!({ "key": readable(&guard.key), "revision": guard.created }),
        &readable(&guard.key),
    )?;
    terminal.flush()?;
    tokio::select! {
        source = guard.lost() => return Err(CliError::Lost { name: readable(&name), source: source.into() }),
        _ = signals.next() => {}
    }
    if release(client, guard, &mut signals).await.transpose()?.is_none() {
        terminal.note(&format!("could not resign; the leadership expires within {} s", args.ttl));
        return Ok(Exit::Unavailable);
    }
    Ok(Exit::Done)
}
