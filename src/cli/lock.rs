//! Locks and elections: one client at a time holds a name.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::time::Duration;

use aspen_client::{ClientError, Held, KvClient};
use aspen_model::KeyValue;
use bytes::Bytes;
use futures::{FutureExt, TryFutureExt};
use tokio::process::Command;
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;

use super::args::{ElectArgs, LockArgs};
use super::error::{CliError, Exit};
use super::job::{Job, STOP_TIMEOUT};
use super::kv::bytes;
use super::outage::Outage;
use super::output::{Terminal, cell, readable};
use super::signals::Signals;

/// Time before the possible end of the lease at which a job is killed. Finding its processes takes a moment.
const KILL_MARGIN: Duration = Duration::from_millis(100);

/// Part of the lease's time to live that the command gets at most. The rest is for renewals: an election takes time.
const STOP_PART_OF_TTL: u32 = 4;

/// Time that a release still gets after a signal. It is enough to pass a silent member, and for an election.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(3);

/// Runs a command while a lock is held.
pub(super) async fn lock(
    client: &KvClient,
    terminal: &mut Terminal<'_>,
    args: LockArgs,
) -> Result<Exit, CliError> {
    let name = bytes(args.name.clone());
    let mut signals = Signals::catch()?;
    let claim = Claim {
        name: name.clone(),
        value: bytes(args.holder.unwrap_or_default()),
        ttl_s: args.ttl,
        wait: args.wait,
    };
    let mut held = match claim.acquire(client, terminal, &mut signals).await? {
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
    let status = loop {
        tokio::select! {
            // The job must know of a Ctrl-C before it counts as ended.
            biased;
            caught = signals.next() => job.forward(caught),
            status = job.wait() => break status?,
            source = held.lost_but_for(stop_timeout) => {
                job.end_by(held.ends_at() - KILL_MARGIN).await?;
                terminal.note("the command was stopped");
                return Err(CliError::Lost { name: readable(&name), source: source.into() });
            }
        }
    };
    let reason = match release(client, held, &mut signals).await {
        Some(released) => released.err().map(|error| error.to_string()),
        None => Some("the cluster is not responding".to_owned()),
    };
    if let Some(reason) = reason {
        terminal.note(&format!("could not release the lock, which expires within {} s: {reason}", args.ttl));
    }
    Ok(status.into())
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
            && (terminal.is_interactive || holder.lease == 0)
            && !terminal.is_json()
            && !time_left().is_zero()
        {
            terminal.note(&format!("waiting for the lock, which is held by {}", describe(&holder)));
        }
        let (mut outage, mut lease) = (Outage::new(None), None);
        loop {
            let give_up = timeout(time_left(), leave.cancelled()).map(drop);
            match client.hold_or_resume(name, value, *ttl_s, &mut lease, give_up).await {
                Ok(Ok(held)) => return Ok(held),
                Ok(Err(holder)) => {
                    return Err(CliError::LockHeld { name: readable(name), holder: describe(&holder) });
                }
                Err(error) if time_left().is_zero() || leave.is_cancelled() => return Err(error.into()),
                Err(error) if error.code() == "lease_not_found" => {}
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
