//! Locks and elections: one client at a time holds a name.

mod child;

use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;
use std::time::Duration;

use aspen_client::{Held, KvClient};
use aspen_model::KeyValue;
use bytes::Bytes;
use futures::FutureExt;
use rustix::process::Signal;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::Notify;
use tokio::time::timeout;

use self::child::Job;
use super::args::{ElectArgs, LockArgs};
use super::error::{CliError, Exit};
use super::kv::bytes;
use super::output::{Terminal, cell, readable};

/// Longest time that a command gets to end by itself, before its lease can end.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);

/// Part of the lease's time to live that the command gets at most. The rest is for renewals: an election takes time.
const STOP_PART_OF_TTL: u32 = 4;

/// Time that a release still gets after Ctrl-C, which may have been meant for the command that just ended.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(2);

/// Runs a command while a lock is held.
pub(super) async fn lock(
    client: &KvClient,
    terminal: &mut Terminal<'_>,
    json: bool,
    args: LockArgs,
) -> Result<Exit, CliError> {
    let name = bytes(args.name.clone());
    let is_attended = terminal.is_interactive && !json;
    if is_attended
        && args.wait != Some(Duration::ZERO)
        && let Some(holder) = client.holder(&name).await?
    {
        terminal.note(&format!("waiting for the lock, which is held by {}", describe(&holder)));
    }
    let (mut stop, mut interrupt) = (signal(SignalKind::terminate())?, signal(SignalKind::interrupt())?);
    let claim = Claim {
        name: name.clone(),
        value: bytes(args.holder.unwrap_or_default()),
        ttl_s: args.ttl,
        wait: args.wait,
    };
    let mut held = match claim.acquire(client, terminal, either(&mut stop, &mut interrupt)).await? {
        Ok(held) => held,
        Err(signalled) => {
            terminal.note("the command was not run");
            return Ok(signalled);
        }
    };
    let (program, arguments) = args.command.split_first().expect("the command line asks for a command");
    let mut job = match Job::start(program, arguments, &held) {
        Ok(job) => job,
        Err(source) => {
            held.release().await.ok();
            return Err(CliError::Program { program: program.into(), source });
        }
    };
    let stop_timeout = STOP_TIMEOUT.min(Duration::from_secs(args.ttl) / STOP_PART_OF_TTL);
    let status = loop {
        tokio::select! {
            status = job.wait() => break status?,
            source = held.lost_but_for(stop_timeout) => {
                job.end_by(held.ends_at()).await?;
                terminal.note("the command was stopped");
                return Err(CliError::Lost { name: readable(&name), source: source.into() });
            }
            // The terminal has told the command too.
            _ = interrupt.recv() => {}
            _ = stop.recv() => job.signal(Signal::TERM),
        }
    };
    let reason = tokio::select! {
        released = held.release() => released.err().map(|error| error.to_string()),
        () = interrupted(&mut interrupt) => Some("the cluster is not responding".to_owned()),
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
        signalled: impl Future<Output = Signal>,
    ) -> Result<Result<Held, Exit>, CliError> {
        let Self { name, value, ttl_s, wait } = self;
        let leave = Notify::new();
        let give_up = timeout(wait.unwrap_or(Duration::MAX), leave.notified()).map(drop);
        let mut queued = Box::pin(client.hold_unless(name.clone(), value, ttl_s, give_up));
        let signal = tokio::select! {
            held = &mut queued => {
                return held?.map(Ok).map_err(|holder| CliError::LockHeld { name: readable(&name), holder: describe(&holder) });
            }
            signal = signalled => signal,
        };
        leave.notify_one();
        let left = async {
            match queued.await? {
                Ok(held) => held.release().await,
                Err(_holder) => Ok(()),
            }
        };
        if !matches!(timeout(RELEASE_TIMEOUT, Box::pin(left)).await, Ok(Ok(()))) {
            terminal
                .note(&format!("could not leave the queue, so this place in it expires within {ttl_s} s"));
        }
        Ok(Err(ExitStatus::from_raw(signal.as_raw()).into()))
    }
}

async fn either(
    stop: &mut tokio::signal::unix::Signal,
    interrupt: &mut tokio::signal::unix::Signal,
) -> Signal {
    tokio::select! {
        _ = stop.recv() => Signal::TERM,
        _ = interrupt.recv() => Signal::INT,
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

/// Returns when a release is to be given up because of Ctrl-C.
async fn interrupted(interrupt: &mut tokio::signal::unix::Signal) {
    interrupt.recv().await;
    tokio::time::sleep(RELEASE_TIMEOUT).await;
}

/// Leads until it is interrupted, or loses the leadership.
pub(super) async fn elect(
    client: &KvClient,
    terminal: &mut Terminal<'_>,
    json: bool,
    args: ElectArgs,
) -> Result<Exit, CliError> {
    let name = bytes(args.name);
    let (mut stop, mut interrupt) = (signal(SignalKind::terminate())?, signal(SignalKind::interrupt())?);
    let claim = Claim { name: name.clone(), value: bytes(args.value), ttl_s: args.ttl, wait: None };
    let mut held = match claim.acquire(client, terminal, either(&mut stop, &mut interrupt)).await? {
        Ok(held) => held,
        Err(signalled) => return Ok(signalled),
    };
    if json {
        terminal.json(&serde_json::json!({ "key": readable(&held.key), "revision": held.created }))?;
    } else {
        terminal.line(&readable(&held.key))?;
    }
    terminal.flush()?;
    tokio::select! {
        source = held.lost() => return Err(CliError::Lost { name: readable(&name), source: source.into() }),
        _ = either(&mut stop, &mut interrupt) => {}
    }
    tokio::select! {
        released = held.release() => released?,
        () = interrupted(&mut interrupt) => {
            terminal.note(&format!("could not resign; the leadership expires within {} s", args.ttl));
            return Ok(Exit::Unavailable);
        }
    }
    Ok(Exit::Done)
}
