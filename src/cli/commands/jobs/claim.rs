//! Waits in the queue for a lock or a leadership, which only one client can hold at a time. `aspen lock` and
//! `aspen elect` share it.

use std::ffi::OsStr;
use std::time::Duration;

use aspen_client::{ClientError, Held, KvClient};
use aspen_model::{KeyValue, code};
use bytes::Bytes;
use futures::{FutureExt, TryFutureExt};
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;

use crate::failure::{Exit, Failure};
use crate::outage::Outage;
use crate::terminal::signals::Signals;
use crate::terminal::{Terminal, cell, readable};

/// Timeout for releasing a lock after a signal. It is long enough for the client to move on from an
/// unresponsive member, and for the cluster to elect a leader.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(3);

/// A request for a lock or for the leadership of an election.
pub(super) struct Claim {
    pub name: Bytes,
    pub value: Bytes,
    pub ttl_s: u64,
    pub wait: Option<Duration>,
    pub conflict_exit_code: u8,
}

impl Claim {
    /// Waits until this client holds the lock or leadership `name`, and returns its guard. If a signal
    /// arrives first, leaves the queue and returns the signal's exit code as `Ok(Err(_))`. Leaving matters
    /// because this client's key in the queue would block others until its lease expired.
    pub(super) async fn acquire(
        self,
        client: &KvClient,
        terminal: &mut Terminal<'_>,
        signals: &mut Signals,
    ) -> Result<Result<Held, Exit>, Failure> {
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
                Err(error) => error.code() == "lock_held",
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
    ) -> Result<Held, Failure> {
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
            terminal
                .note_with_names(&format!("waiting for the lock, which is held by {}", describe(&holder)));
        }
        let mut outage = Outage::new(None);
        let mut lease = None;
        loop {
            let give_up = timeout(time_left(), leave.cancelled()).map(drop);
            match client.hold_or_resume(name, value, *ttl_s, &mut lease, give_up).await {
                Ok(Ok(guard)) => return Ok(guard),
                Ok(Err(key)) => {
                    let message = format!(
                        "the lock '{}' is held by {}; the command was not run",
                        readable(name),
                        describe(&key)
                    );
                    return Err(if is_ordinary(&key) {
                        Failure::negative(
                            "lock_held",
                            message,
                            "choose a name with no other keys under it: any older key blocks a lock",
                        )
                    } else {
                        Failure::negative("lock_held", message, "try again later, or with a longer --wait")
                            .with_exit(Exit::of_code(self.conflict_exit_code))
                    });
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
pub(super) async fn release(
    client: &KvClient,
    guard: Held,
    signals: &mut Signals,
) -> Option<Result<(), ClientError>> {
    // Read the key before releasing the lock, to find a member that answers: a read moves on from an
    // unresponsive member after a second. The write that releases the lock then goes to the member that
    // answered.
    let released = client.get(guard.key.clone()).and_then(|_| guard.release());
    tokio::select! {
        released = Box::pin(released) => Some(released),
        () = signals.any().then(|()| tokio::time::sleep(RELEASE_TIMEOUT)) => None,
    }
}

/// Whether `key`, found under a lock's name, is an ordinary data key instead of a lock key. A lock key
/// belongs to a client that holds or awaits the lock, and ends in the ID of its own lease. An ordinary key
/// may block the lock forever, even if it has a lease.
pub(super) fn is_ordinary(key: &KeyValue) -> bool {
    key.lock_name().is_none()
}

pub(super) fn refuse_empty_name(name: &OsStr) -> Result<(), Failure> {
    (!name.is_empty()).ok_or_else(|| {
        Failure::bad_input(
            "the name is empty, so this would wait for every key that begins with /; the command was not run",
            "pass a name. If you mean the empty one, add --literal",
        )
    })
}

/// The failure of a holder that has lost the lock or the leadership `name`.
pub(super) fn lost(name: &[u8], reason: &ClientError) -> Failure {
    Failure::unavailable(
        "lost",
        format!("lost the lock or leadership '{}': {reason}", readable(name)),
        "check with `aspen status` that the cluster is reachable and serving, then try again",
    )
}
