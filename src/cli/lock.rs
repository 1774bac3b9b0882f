//! Locks and elections: one client at a time holds a name.

use std::ffi::OsStr;
use std::ops::ControlFlow::{self, Break, Continue};
use std::os::unix::ffi::OsStrExt;
use std::time::Duration;

use aspen_client::{ClientError, Held, KvClient};
use aspen_model::KeyValue;
use bytes::Bytes;
use futures::{FutureExt, TryFutureExt};
use rustix::process::Signal;
use tokio::process::Command;
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;

use super::args::{ElectArgs, LockArgs};
use super::error::{CliError, Exit};
use super::job::{Job, POLL_INTERVAL, STOP_TIMEOUT};
use super::kv::bytes;
use super::outage::Outage;
use super::output::{Terminal, cell, readable};
use super::signals::{Caught, Signals};

/// Time before the possible end of the lease at which a job is killed. Finding its processes takes a moment.
const KILL_MARGIN: Duration = Duration::from_millis(100);

/// Part of the lease's time to live that the command gets at most. The rest is for renewals: an election takes time.
const STOP_PART_OF_TTL: u32 = 4;

/// Time that a release still gets after a signal. It is enough to pass a silent member, and for an election.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(3);

/// Time before a job is suspended. A program such as an editor first restores the terminal, and then repeats the signal.
const SUSPEND_DELAY: Duration = Duration::from_millis(100);

/// The advice if another client holds the lock.
const HELD_ACTION: &str = "try again later, or with a longer --wait";

/// The advice if a key that is no lock's is first in the queue.
const ORDINARY_KEY_ACTION: &str = "choose a name with no other keys under it: any older key blocks a lock";

/// Runs a command while a lock is held.
pub(super) async fn lock(
    client: &KvClient,
    terminal: &mut Terminal<'_>,
    args: LockArgs,
) -> Result<Exit, CliError> {
    let mut signals = Signals::catch()?;
    let ended = run_locked(client, terminal, &mut signals, args).await;
    let Some(ctrl_c) = signals.ctrl_c else { return ended };
    if let Err(error) = ended {
        terminal.note(&error.to_string());
    }
    // A shell ends its script only if the step has died by SIGINT. After an exit code, it would go on to the next step.
    Ok(ctrl_c.die()?)
}

async fn run_locked(
    client: &KvClient,
    terminal: &mut Terminal<'_>,
    signals: &mut Signals,
    args: LockArgs,
) -> Result<Exit, CliError> {
    let name = bytes(args.name.clone());
    let claim = Claim {
        name: name.clone(),
        value: bytes(args.holder.unwrap_or_default()),
        ttl_s: args.ttl,
        wait: args.wait,
    };
    let mut held = match claim.acquire(client, terminal, signals).await? {
        Ok(held) => held,
        Err(signalled) => {
            terminal.note("the command was not run");
            return Ok(signalled);
        }
    };
    let (program, arguments) = args.command.split_first().expect("the command line asks for a command");
    let mut command = Command::new(program);
    command.args(arguments).env("ASPEN_LOCK_KEY", OsStr::from_bytes(&held.key));
    command.env("ASPEN_LOCK_REVISION", held.created.to_string());
    let mut job = match Job::start(command, "UNDER_ASPEN_LOCK") {
        Ok(job) => job,
        Err(error) => {
            held.release().await.ok();
            return Err(error);
        }
    };
    let stop_timeout = STOP_TIMEOUT.min(Duration::from_secs(args.ttl) / STOP_PART_OF_TTL);
    let exit = loop {
        let suspension = tokio::select! {
            biased;
            event = attend(&mut job, signals, terminal) => match event? {
                Break(exit) => break exit,
                Continue(caught) => caught,
            },
            source = held.lost_but_for(stop_timeout) => {
                stop(&mut job, held.ends_at(), terminal).await;
                return Err(CliError::Lost { name: readable(&name), source: source.into() });
            }
        };
        suspension.suspend();
        // It is too late for a renewal. The shell has continued the job too, so even its success would not count.
        if Instant::now() + stop_timeout >= held.ends_at() {
            stop(&mut job, held.ends_at(), terminal).await;
            return Err(CliError::SuspendedTooLong { name: readable(&name) });
        }
        job.force(Signal::CONT).ok();
    };
    let reason = match release(client, held, signals).await {
        Some(released) => released.err().map(|error| error.to_string()),
        None => Some("the cluster is not responding".to_owned()),
    };
    if let Some(reason) = reason {
        terminal.note(&format!("could not release the lock, which expires within {} s: {reason}", args.ttl));
    }
    Ok(exit)
}

/// Ends a job before its lease can end, and says whether that has worked.
async fn stop(job: &mut Job, lease_ends_at: Instant, terminal: &mut Terminal<'_>) {
    terminal.note(&match job.end_by(lease_ends_at - KILL_MARGIN).await {
        Ok(()) => "the command was stopped".to_owned(),
        Err(denied) => format!("the command could not be stopped, and runs without the lock: {denied}"),
    });
}

/// Passes signals on to a job until it has ended, or until it is suspended and this process is to follow. It runs beside the
/// renewals, so no signal delays those.
async fn attend(
    job: &mut Job,
    signals: &mut Signals,
    terminal: &mut Terminal<'_>,
) -> Result<ControlFlow<Exit, Caught>, CliError> {
    let mut suspension = None;
    loop {
        let caught = tokio::select! {
            // The job must know of a Ctrl-C before it counts as ended.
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
        // A steady stream of signals must neither hide the job's end nor keep the renewals from running.
        if let Ok(status) = timeout(POLL_INTERVAL, job.wait()).await {
            return Ok(Break(status?.into()));
        }
    }
}

/// What a client queues for.
struct Claim {
    name: Bytes,
    value: Bytes,
    ttl_s: u64,
    wait: Option<Duration>,
}

impl Claim {
    /// Waits for the name. After a signal it leaves the queue, where its key would otherwise hold the name until it expires.
    async fn acquire(
        self,
        client: &KvClient,
        terminal: &mut Terminal<'_>,
        signals: &mut Signals,
    ) -> Result<Result<Held, Exit>, CliError> {
        let leave = CancellationToken::new();
        let mut queued = Box::pin(self.queue(client, terminal, &leave));
        let caught = tokio::select! {
            held = &mut queued => return held.map(Ok),
            caught = signals.next() => caught,
        };
        leave.cancel();
        let has_left = async {
            match queued.await {
                Ok(held) => held.release().await.is_ok(),
                Err(error) => matches!(error, CliError::LockHeld { .. }),
            }
        };
        if timeout(RELEASE_TIMEOUT, Box::pin(has_left)).await != Ok(true) {
            let ttl_s = self.ttl_s;
            terminal
                .note(&format!("could not leave the queue, so this place in it expires within {ttl_s} s"));
        }
        Ok(Err(caught.exit()))
    }

    /// Queues for the name, and again whenever an outage has cost the place, until `wait` has passed or `leave` is cancelled.
    async fn queue(
        &self,
        client: &KvClient,
        terminal: &mut Terminal<'_>,
        leave: &CancellationToken,
    ) -> Result<Held, CliError> {
        let (Self { name, value, ttl_s, wait }, began) = (self, Instant::now());
        let time_left = || wait.map_or(Duration::MAX, |wait| wait.saturating_sub(began.elapsed()));
        let holder = match client.holder(name).await {
            // A node has answered, so the address is right.
            Err(error @ ClientError::Refused { .. }) if error.is_unavailable() => None,
            holder => holder?,
        };
        // Cron would send a mail for each note, so without a terminal there is one only if the wait may never end.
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
                Ok(Ok(held)) => return Ok(held),
                Ok(Err(holder)) => {
                    let action = if is_ordinary(&holder) { ORDINARY_KEY_ACTION } else { HELD_ACTION };
                    return Err(CliError::LockHeld {
                        name: readable(name),
                        holder: describe(&holder),
                        action,
                    });
                }
                Err(error) if time_left().is_zero() || leave.is_cancelled() => return Err(error.into()),
                Err(error) if error.code() == "lease_not_found" => {}
                Err(error) => outage.pause(terminal, error).await?,
            }
        }
    }
}

/// Whether a key is not that of a lock, which ends in the ID of its lease. Such a key may stay forever, even with a lease.
fn is_ordinary(key: &KeyValue) -> bool {
    key.lease == 0 || !key.key.ends_with(format!("/{:x}", key.lease).as_bytes())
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

/// Releases a name. It returns none if it gives up, because a signal has asked this process to end.
async fn release(client: &KvClient, held: Held, signals: &mut Signals) -> Option<Result<(), ClientError>> {
    // A read leaves a silent member after a second, and the write then follows it.
    let released = client.get(held.key.clone()).and_then(|_| held.release());
    tokio::select! {
        released = Box::pin(released) => Some(released),
        () = signals.any().then(|()| tokio::time::sleep(RELEASE_TIMEOUT)) => None,
    }
}

/// Leads until it is interrupted, or loses the leadership.
pub(super) async fn elect(
    client: &KvClient,
    terminal: &mut Terminal<'_>,
    args: ElectArgs,
) -> Result<Exit, CliError> {
    let name = bytes(args.name);
    let mut signals = Signals::catch()?;
    let claim = Claim { name: name.clone(), value: bytes(args.value), ttl_s: args.ttl, wait: None };
    let mut held = match claim.acquire(client, terminal, &mut signals).await? {
        Ok(held) => held,
        Err(signalled) => return Ok(signalled),
    };
    terminal.result(
        &serde_json::json!({ "key": readable(&held.key), "revision": held.created }),
        &readable(&held.key),
    )?;
    terminal.flush()?;
    tokio::select! {
        source = held.lost() => return Err(CliError::Lost { name: readable(&name), source: source.into() }),
        _ = signals.next() => {}
    }
    if release(client, held, &mut signals).await.transpose()?.is_none() {
        terminal.note(&format!("could not resign; the leadership expires within {} s", args.ttl));
        return Ok(Exit::Unavailable);
    }
    Ok(Exit::Done)
}
