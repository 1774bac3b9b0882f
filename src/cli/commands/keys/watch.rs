//! `aspen watch`: prints the changes of keys as they happen, or runs a command for them.

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt;
use std::time::Duration;

use aspen_client::{Changes, ClientError, KvClient};
use aspen_model::json::{ChangeForm, ChangesForm, Encoding, FormError, KeyValueForm};
use aspen_model::{EventType, KeyRange, KeyValue, RangeRequest, Revision, code};
use serde::Serialize;
use tokio::process::Command;
use tokio::time::{Instant, timeout};

use crate::arguments::bytes;
use crate::arguments::mistakes::{refuse_prefix_as_key, refuse_star};
use crate::commands::prelude::*;
use crate::connection::parent::Parent;
use crate::job::{self, Job, STOP_TIMEOUT};
use crate::outage::Outage;
use crate::terminal::colour::{BAD, GOOD};
use crate::terminal::signals::Signals;
use crate::terminal::{Encoded, Leased, readable};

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

const HELP: &str = "\
The command runs once for each change, in order, with the environment variables ASPEN_EVENT (put or delete),
ASPEN_KEY, ASPEN_VALUE and ASPEN_REVISION. A variable is unset if it would contain a zero byte or exceed 127 KiB.
A command that fails is reported, and is not repeated. An aspen in the command uses this watch's context
(ASPEN_PARENT_CONTEXT), and refuses another cluster. To choose one there, pass --context or --addr.

With --sync, the command runs for the current state instead: ASPEN_EVENT is start, and later sync. ASPEN_KEY and
ASPEN_VALUE are set only if one key is watched and exists. A command that fails is repeated every 5 s.

If a node fails or loses its leader, the watch resumes where it stopped. Without --timeout, it keeps retrying through
an outage. A signal that ends the watch also goes to a running command and its descendants. They get SIGTERM 5 s
later, and SIGKILL after 10 s. If aspen itself is killed, they get SIGTERM at once, and SIGKILL after 5 s.
Processes that a finished command has left in the background keep running.
Without --sync, a restore ends the watch with the error `compacted`. With --sync and a client token, it even goes on in a
cluster that was rebuilt from a backup, unless you pass --cluster-id. A recovery of the cluster ends any watch.

Examples:
  aspen watch --prefix config/
  aspen watch --prefix config/ --from 1200 --json
  aspen watch certificate -- systemctl reload nginx
  aspen watch --prefix config/ --sync -- ./render-config";

/// Print changes to keys as they happen, or run a command for each change
#[derive(Debug, Args)]
#[command(after_help = HELP)]
pub(crate) struct WatchArgs {
    /// The key, or the prefix [default: all keys]
    key: Option<OsString>,
    /// Watch all keys with the prefix KEY
    #[arg(long, requires = "key")]
    prefix: bool,
    /// Start at this revision (inclusive)
    #[arg(long, value_name = "REVISION", value_parser = clap::value_parser!(u64).range(1..))]
    from: Option<u64>,
    /// Keep something up to date: run the command at the start, once after each burst of changes, and after a
    /// restore
    #[arg(long, requires = "command", conflicts_with = "from")]
    sync: bool,
    /// Also run the command at the start, with ASPEN_EVENT=start and, for one key that exists, its value
    #[arg(long, requires = "command", conflicts_with = "from")]
    initial: bool,
    /// Run the command once for all changes of a transaction, with the variables of the last one
    #[arg(long, requires = "command")]
    per_revision: bool,
    /// Stop when the command fails, with its exit code
    #[arg(long, requires = "command")]
    exit_on_failure: bool,
    /// Command to run for each change
    #[arg(last = true, value_name = "COMMAND")]
    command: Vec<OsString>,
}

impl Run for WatchArgs {
    fn row(&self) -> Row {
        Row::new(Contact::LogsIn, Effect::Ordinary, Output::Stream, Writing::Once)
            .with_shell_hint(Some("watching; press Ctrl-C to stop"))
    }

    fn refuse_mistakes(&self) -> Result<(), Failure> {
        if self.prefix { refuse_star(&self.key) } else { refuse_prefix_as_key(self.key.as_ref()) }
    }

    async fn run(self, session: &Session, terminal: &mut Terminal<'_>) -> Result<Exit, Failure> {
        let Session { client, target, .. } = session;
        let range = match self.key.clone().map(bytes) {
            Some(prefix) if self.prefix => KeyRange::prefix(prefix),
            Some(key) => KeyRange::key(key),
            None => KeyRange::all(),
        };
        let (outage, parent) = (Outage::new(target.timeout), target.as_parent("watch"));
        let mut watcher =
            Watcher { client: client.clone(), terminal, outage, parent, args: &self, range, job: None };
        if self.command.is_empty() {
            return watcher.follow().await;
        }
        job::ensure_supported()?;
        let mut signals = Signals::catch()?;
        let caught = tokio::select! {
            biased;
            caught = signals.next() => caught,
            exit = async { if self.sync { watcher.sync_in_each_cluster(session).await } else { watcher.follow().await } } => return exit,
        };
        if let Some(job) = &mut watcher.job {
            // Ignore a failure to signal a process here. It is reported below if that process is still
            // running by then.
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
    async fn follow(&mut self) -> Result<Exit, Failure> {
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
    async fn sync_in_each_cluster(&mut self, session: &Session) -> Result<Exit, Failure> {
        loop {
            let ended = self.sync().await;
            let error = ended.as_ref().err().and_then(Failure::cause);
            let Some((rebuilt, note)) = error.and_then(|error| session.successor(error)) else {
                return ended;
            };
            self.terminal.note(&note);
            self.client = rebuilt;
        }
    }

    /// Implements `--sync`: runs the user's command once at the start, and again after each burst of changes
    /// to the watched keys. A failed run is repeated, unless `--exit-on-failure` is set.
    async fn sync(&mut self) -> Result<Exit, Failure> {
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
    async fn run(&mut self, kind: &str, kv: Option<&KeyValue>, revision: Revision) -> Result<Exit, Failure> {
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
            self.terminal.note_with_names(&format!(
                "the command {} failed for revision {revision} ({status})",
                program.display()
            ));
        }
        Ok(status.into())
    }
}

fn print(terminal: &mut Terminal<'_>, changes: &Changes) -> Result<(), Failure> {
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
