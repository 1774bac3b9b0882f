//! `aspen watch`: prints the changes of keys as they happen, or runs a command for them.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::time::Duration;

use aspen_client::{Changes, ClientError, KvClient};
use aspen_model::json::{ChangeForm, ChangesForm, Encoding, FormError, KeyValueForm};
use aspen_model::{EventType, KeyRange, KeyValue, RangeRequest, Revision, code};
use serde::Serialize;
use tokio::process::Command;
use tokio::time::{Instant, timeout};

use super::args::WatchArgs;
use super::colour::{BAD, GOOD};
use super::error::{CliError, Exit};
use super::job::{Job, STOP_TIMEOUT};
use super::kv::bytes;
use super::outage::Outage;
use super::output::{Encoded, Leased, Terminal, readable};
use super::parent::Parent;
use super::rebuilt::Successor;
use super::signals::Signals;

/// Largest key or value that is passed to the user's command in an environment variable. Linux limits a
/// variable to 128 KiB, including its name.
const VARIABLE_MAX_BYTES: usize = 127 * 1024;

/// With `--sync`, the command runs once after each burst of changes. A burst ends when no key has changed for
/// this time.
const BURST_QUIET: Duration = Duration::from_millis(200);

/// With `--sync`, the longest wait for a burst of changes to end before the command runs anyway. Without this
/// limit, keys that change constantly would keep it from ever running.
const BURST_MAX: Duration = Duration::from_secs(2);

/// With `--sync`, a failed command is run again after this time, or sooner if a watched key changes.
const FAILED_RETRY: Duration = Duration::from_secs(5);

/// One line of `aspen watch --json`: the changes of one revision. It is a [`ChangesForm`] that also shows
/// lease IDs in hexadecimal.
#[derive(Serialize)]
struct Line {
    revision: u64,
    changes: Vec<Change>,
}

#[derive(Serialize)]
#[serde(rename_all = "snake_case")]
enum Change {
    Put(Leased<KeyValueForm>),
    Delete { key: String },
}

impl Line {
    fn new(Changes { revision, events, .. }: &Changes, encoding: Encoding) -> Result<Self, FormError> {
        let ChangesForm { revision, changes } = ChangesForm::new(*revision, events, encoding)?;
        let leases = events.iter().map(|event| event.kv.as_ref().map_or(0, |kv| kv.lease.cast_unsigned()));
        // Omit each change's previous value from the output, because this watch does not request previous
        // values.
        let changes = changes.into_iter().zip(leases).map(|(change, lease)| match change {
            ChangeForm::Put { kv, .. } => Change::Put(Leased::new(kv, lease)),
            ChangeForm::Delete { key, .. } => Change::Delete { key },
        });
        Ok(Self { revision, changes: changes.collect() })
    }
}

/// Runs `aspen watch`: prints the changes to the watched keys, or runs the user's command for them. Continues
/// until the watch is interrupted or fails.
pub(super) async fn watch(
    client: &KvClient,
    terminal: &mut Terminal<'_>,
    outage: Outage,
    parent: Parent,
    successor: Successor<'_>,
    args: WatchArgs,
) -> Result<Exit, CliError> {
    let range = match args.key.clone().map(bytes) {
        Some(prefix) if args.prefix => KeyRange::prefix(prefix),
        Some(key) => KeyRange::key(key),
        None => KeyRange::all(),
    };
    let mut watcher =
        Watcher { client: client.clone(), terminal, outage, parent, args: &args, range, job: None };
    if args.command.is_empty() {
        return watcher.follow().await;
    }
    if !crate::system::HAS_JOBS {
        return Err(CliError::JobNeedsLinux);
    }
    let mut signals = Signals::catch()?;
    let caught = tokio::select! {
        biased;
        caught = signals.next() => caught,
        exit = async { if args.sync { watcher.sync_in_each_cluster(&successor).await } else { watcher.follow().await } } => return exit,
    };
    if let Some(job) = &mut watcher.job {
        // Ignore a failure to signal a process here. It is reported below if that process is still running by
        // then.
        job.forward(caught).await.ok();
        timeout(STOP_TIMEOUT, job.wait()).await.ok();
        if let Err(denied) = job.end_by(Instant::now() + STOP_TIMEOUT).await {
            watcher.terminal.note(&format!("the command could not be stopped: {denied}"));
            return Ok(Exit::Unavailable);
        }
    }
    // Die by the caught signal, so that a shell or systemd sees that the signal ended this process. They
    // would count an exit code as a failure.
    Ok(caught.die()?)
}

/// The state of `aspen watch`.
struct Watcher<'a, 't> {
    client: KvClient,
    terminal: &'a mut Terminal<'t>,
    outage: Outage,
    parent: Parent,
    args: &'a WatchArgs,
    range: KeyRange,
    /// The user's command while it is running, and otherwise `None`.
    job: Option<Job>,
}

impl Watcher<'_, '_> {
    /// Implements `aspen watch` without `--sync`: prints each change to the watched keys, or runs the user's
    /// command for it. With `--per-revision`, the command runs only for the last change of each revision.
    async fn follow(&mut self) -> Result<Exit, CliError> {
        let args = self.args;
        let mut from = args.from.map(Revision);
        if args.initial {
            // The watch starts right after the revision of this read, so it misses no change that is made
            // while the initial command runs.
            let (kv, revision) = self.read().await?;
            from = Some(revision.next());
            let exit = self.run("start", kv.as_ref(), revision).await?;
            if args.exit_on_failure && exit != Exit::Done {
                return Ok(exit);
            }
        }
        let mut watch = self.client.watch(&self.range, from)?;
        loop {
            let changes = match watch.next_reporting(|| self.outage.warn_of_lost_watch(self.terminal)).await {
                // Retry after an error only if some node has answered, now or earlier. If none ever has, the
                // address is probably wrong, so fail.
                Err(error)
                    if args.initial || watch.has_begun() || matches!(error, ClientError::Refused { .. }) =>
                {
                    self.outage.pause(self.terminal, error).await?;
                    continue;
                }
                changes => changes?,
            };
            self.outage.end();
            if args.command.is_empty() {
                print(self.terminal, &changes)?;
                // Flush after each change, because a program that reads the output is waiting for it.
                self.terminal.flush()?;
                continue;
            }
            let skipped = if args.per_revision { changes.events.len().saturating_sub(1) } else { 0 };
            for event in &changes.events[skipped..] {
                let kind = if event.r#type() == EventType::Put { "put" } else { "delete" };
                let exit = self.run(kind, event.kv.as_ref(), changes.revision).await?;
                if args.exit_on_failure && exit != Exit::Done {
                    return Ok(exit);
                }
            }
        }
    }

    /// Runs [`Self::sync`], and begins again if the cluster has been rebuilt from a backup.
    async fn sync_in_each_cluster(&mut self, successor: &Successor<'_>) -> Result<Exit, CliError> {
        loop {
            let ended = self.sync().await;
            let Err(CliError::Client(error)) = &ended else { return ended };
            let Some((rebuilt, note)) = successor.after(error) else { return ended };
            self.terminal.note(&note);
            self.client = rebuilt;
        }
    }

    /// Implements `--sync`: runs the user's command once at the start, and again after each burst of changes
    /// to the watched keys. A failed run is repeated, unless `--exit-on-failure` is set.
    async fn sync(&mut self) -> Result<Exit, CliError> {
        let mut kind = "start";
        loop {
            let (kv, revision) = loop {
                match self.read().await {
                    Ok(state) => break state,
                    Err(error) => self.outage.pause(self.terminal, error).await?,
                }
            };
            self.outage.end();
            match self.run(kind, kv.as_ref(), revision).await? {
                Exit::Done => self.await_burst_after(revision).await?,
                exit if self.args.exit_on_failure => return Ok(exit),
                _ => timeout(FAILED_RETRY, self.await_burst_after(revision)).await.unwrap_or(Ok(()))?,
            }
            kind = "sync";
        }
    }

    /// Waits for a change to the watched keys after `revision`, and then for that burst of changes to end.
    /// Returns early if changes may have been missed: after a compaction, a restore or a rollback, or if the
    /// member that serves the watch lags behind the cluster.
    async fn await_burst_after(&mut self, revision: Revision) -> Result<(), ClientError> {
        let mut watch = self.client.watch(&self.range, Some(revision.next()))?;
        let mut left_lagging_member = watch.leave_lagging_member();
        loop {
            tokio::select! {
                next = watch.next_reporting(|| self.outage.warn_of_lost_watch(self.terminal)) => match next {
                    Ok(_) => break,
                    Err(error) if [code::COMPACTED, code::FUTURE_REVISION].contains(&error.code()) => return Ok(()),
                    Err(error) => self.outage.pause(self.terminal, error).await?,
                },
                () = &mut left_lagging_member => {
                    self.terminal.note("the watch's member lags behind the cluster, so the command runs again");
                    return Ok(());
                }
            }
        }
        let began = Instant::now();
        while began.elapsed() < BURST_MAX && matches!(timeout(BURST_QUIET, watch.next()).await, Ok(Ok(_))) {}
        Ok(())
    }

    /// Reads the cluster's current revision. If a single key is watched instead of a range, also returns that
    /// key with its value, if it exists.
    async fn read(&self) -> Result<(Option<KeyValue>, Revision), ClientError> {
        let is_key = self.range.is_key();
        let read =
            self.client.read(RangeRequest { limit: i64::from(!is_key), ..self.range.clone().into() }).await?;
        Ok((read.range.kvs.into_iter().next().filter(|_| is_key), read.revision))
    }

    /// Runs the user's command once, with the event described in `ASPEN_*` environment variables. Waits for
    /// it to exit, prints a note if it failed, and returns its exit code.
    async fn run(&mut self, kind: &str, kv: Option<&KeyValue>, revision: Revision) -> Result<Exit, CliError> {
        let (program, arguments) = self.args.command.split_first().expect("the caller has a command");
        let mut command = Command::new(program);
        command.env_remove("ASPEN_KEY").env_remove("ASPEN_VALUE");
        command.envs(self.parent.variable(self.client.cluster_id()));
        command.args(arguments).env("ASPEN_EVENT", kind).env("ASPEN_REVISION", revision.to_string());
        for (name, bytes) in
            kv.into_iter().flat_map(|kv| [("ASPEN_KEY", &kv.key), ("ASPEN_VALUE", &kv.value)])
        {
            if bytes.len() <= VARIABLE_MAX_BYTES && !bytes.contains(&0) {
                command.env(name, OsStr::from_bytes(bytes));
            } else {
                self.terminal.note(&format!(
                    "{name} is not set for revision {revision}: it is too long or contains a zero byte"
                ));
            }
        }
        let status = self.job.insert(Job::start(command, "UNDER_ASPEN_WATCH", STOP_TIMEOUT)?).wait().await?;
        self.job = None;
        if !status.success() {
            self.terminal.note(&format!(
                "the command {} failed for revision {revision} ({status})",
                program.display()
            ));
        }
        Ok(status.into())
    }
}

fn print(terminal: &mut Terminal<'_>, changes: &Changes) -> Result<(), CliError> {
    let Changes { revision, events, .. } = changes;
    if terminal.is_json() {
        return terminal.json(&Encoded::new(|encoding| Line::new(changes, encoding))?);
    }
    for event in events {
        let kv = event.kv.clone().unwrap_or_default();
        let (kind, rest) = match event.r#type() {
            EventType::Put => {
                ((GOOD, "put"), format!("     {}  {}", readable(&kv.key), terminal.listed(&kv.value)))
            }
            EventType::Delete => ((BAD, "delete"), format!("  {}", readable(&kv.key))),
        };
        terminal.highlighted(&format!("{revision}  "), kind, &rest)?;
    }
    Ok(())
}
