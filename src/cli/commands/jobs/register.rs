//! `aspen register`: keeps a key while a command runs, or while a check passes.
//!
//! Three things run side by side, so that none delays another: the command with its signals, the checks, and
//! the key's registration. The checks tell the registration whether the key is wanted.
//!
//! # Invariants
//!
//! - No outage of the cluster delays or stops the command.
//! - The key is deleted before the command is asked to stop, so that no new client is sent to it.

use std::cell::RefCell;
use std::ffi::OsString;
use std::future::pending;
use std::process::Stdio;
use std::time::Duration;

use aspen_client::{ClientError, KvClient};
use aspen_model::code;
use clap::ArgGroup;
use rustix::process::Signal;
use tokio::process::Command;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};

use crate::arguments::duration::lock_ttl_s;
use crate::arguments::{bytes, duration};
use crate::commands::prelude::*;
use crate::job::{self, Job, STOP_TIMEOUT};
use crate::terminal::signals::{Caught, Signals};

/// The longest wait for the deletion of the key at a stop. It is enough for an election.
const DELETION_TIMEOUT: Duration = Duration::from_secs(3);

/// The pause before the key is put again after a failure.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// Refusals that end without a change to this command, as when an operator frees disk space.
const PASSING_CODES: [&str; 3] = [code::DISK_FULL, code::TOO_MANY_LEASES, code::SESSION_EXPIRED];

/// Daemons reload their settings or reopen their logs at these signals, and go on serving.
const RELOADING: [Signal; 3] = [Signal::HUP, Signal::USR1, Signal::USR2];

/// Prints a note. The three parts share it.
type Note<'n> = &'n dyn Fn(&str);

const HELP: &str = "\
The command starts at once, and keeps running through an outage of the cluster. The key returns by itself after an
outage, and if another client deletes it. With both a command and --check, the key needs both.

A signal such as SIGTERM deletes the key, and then goes to the command and its descendants. SIGHUP, SIGUSR1 and SIGUSR2
only go to the command, which may reload its settings. aspen exits with the command's code. If the cluster refuses the
key, as after a revoked token, aspen stops the command and fails.

Examples:
  aspen register web/berlin 10.0.0.1:80 --check 'curl -fs http://localhost/'
  aspen register api/berlin 10.0.0.1:8080 -- /usr/local/bin/api";

/// Announce a program: keep a key while a command runs, or while a check passes
#[derive(Debug, Args)]
#[command(after_help = HELP)]
#[command(group = ArgGroup::new("condition").args(["check", "command"]).multiple(true).required(true))]
pub(crate) struct RegisterArgs {
    /// The key; give each instance of a program its own
    key: OsString,
    /// The value, such as the program's address
    value: OsString,
    /// Keep the key only while this shell command exits with 0
    #[arg(long, value_name = "SCRIPT", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    check: Option<String>,
    /// Time from the start of one check to the next; a check that takes longer is killed, and has failed
    #[arg(long, value_name = "TIME", default_value = "5s", requires = "check", value_parser = duration::wait)]
    check_every: Duration,
    /// TTL of the key's lease: the key expires after this time if this machine fails
    #[arg(long, value_name = "TIME", default_value_t = 10, value_parser = lock_ttl_s)]
    ttl: u64,
    /// Run this command, and keep the key only while it runs
    #[arg(last = true, value_name = "COMMAND")]
    command: Vec<OsString>,
}

impl Run for RegisterArgs {
    fn row(&self) -> Row {
        Row::new(Contact::LogsInLater, Effect::Ordinary, Output::Data, Writing::Incidental)
    }

    async fn run(self, session: &Session, terminal: &mut Terminal<'_>) -> Result<Exit, Failure> {
        let Session { client, target, .. } = session;
        job::ensure_supported()?;
        let mut signals = Signals::catch()?;
        let mut job = None;
        if let Some((program, arguments)) = self.command.split_first() {
            let mut command = Command::new(program);
            command.args(arguments).envs(target.as_parent("register").variable(client.cluster_id()));
            job = Some(Job::start(command, "UNDER_ASPEN_REGISTER", STOP_TIMEOUT)?);
        }
        let terminal = RefCell::new(terminal);
        let note = |text: &str| terminal.borrow_mut().note(text);
        let (is_wanted, wanted) = watch::channel(self.check.is_none());
        let mut client = client.clone();
        let end = tokio::select! {
            biased;
            end = supervise(job.as_mut(), &mut signals) => end,
            Err(error) = Box::pin(keep_key(&mut client, session, &self, wanted, &note)) => Err(error.into()),
            () = Box::pin(keep_checking(&self, &is_wanted, &note)) => unreachable!("the checks never end"),
        };
        // The registration is dropped by now, which has begun to revoke its lease.
        if timeout(DELETION_TIMEOUT, client.revocations().ended()).await.is_err() {
            note(&format!(
                "could not delete the key, which expires within {} s once the cluster serves",
                self.ttl
            ));
        }
        match (end, job) {
            (Ok(End::Exited(exit)), _) => Ok(exit),
            (Ok(End::Signalled(caught)), None) => Ok(caught.die()?),
            (Ok(End::Signalled(caught)), Some(job)) => stop(job, caught, &mut signals).await,
            (Err(error), job) => {
                if let Some(mut job) = job {
                    job.end_by(Instant::now() + STOP_TIMEOUT).await.ok();
                }
                Err(error)
            }
        }
    }
}

enum End {
    Exited(Exit),
    Signalled(Caught),
}

/// Waits until the command exits, or a signal asks for a stop.
async fn supervise(job: Option<&mut Job>, signals: &mut Signals) -> Result<End, Failure> {
    let Some(job) = job else { return Ok(End::Signalled(signals.next().await)) };
    loop {
        tokio::select! {
            biased;
            caught = signals.next() => {
                if !RELOADING.contains(&caught.signal) {
                    return Ok(End::Signalled(caught));
                }
                job.forward_reload(caught.signal).await.ok();
            }
            status = job.wait() => return Ok(End::Exited(status?.into())),
        }
    }
}

/// Passes `caught` and all later signals on to the command, and waits for as long as that takes to exit.
async fn stop(mut job: Job, mut caught: Caught, signals: &mut Signals) -> Result<Exit, Failure> {
    loop {
        job.forward(caught).await.ok();
        tokio::select! {
            biased;
            status = job.wait() => {
                let exit = Exit::from(status?);
                // A shell and systemd must see that the signal has ended the command.
                return Ok(if exit == caught.exit() { caught.die()? } else { exit });
            }
            next = signals.next() => caught = next,
        }
    }
}

/// Keeps the key in existence whenever it is `wanted`. Returns only with an error that waiting cannot
/// resolve.
async fn keep_key(
    client: &mut KvClient,
    session: &Session,
    args: &RegisterArgs,
    mut wanted: watch::Receiver<bool>,
    note: Note<'_>,
) -> Result<!, ClientError> {
    loop {
        wanted.wait_for(|is_wanted| *is_wanted).await.map(drop).expect("the sender outlives this");
        tokio::select! {
            Err(error) = keep_registered(client, session, args, note) => return Err(error),
            _ = wanted.wait_for(|is_wanted| !*is_wanted) => {}
        }
    }
}

async fn keep_registered(
    client: &mut KvClient,
    session: &Session,
    args: &RegisterArgs,
    note: Note<'_>,
) -> Result<!, ClientError> {
    let mut has_reported = false;
    loop {
        let error = match client.register(bytes(args.key.clone()), bytes(args.value.clone()), args.ttl).await
        {
            Ok(registration) => {
                if std::mem::take(&mut has_reported) {
                    note("the key is registered");
                }
                registration.ended().await
            }
            Err(error) => error,
        };
        if let Some((rebuilt, text)) = session.successor(&error) {
            note(&text);
            *client = rebuilt;
        } else if ends_command(&error, args) {
            return Err(error);
        } else if !std::mem::replace(&mut has_reported, true) {
            note(&format!("cannot register the key: {error}; still trying"));
        }
        sleep(RETRY_PAUSE).await;
    }
}

/// Whether `aspen` gives up after `error`. It stops no program because another cluster answers, which is no
/// fault of that program.
fn ends_command(error: &ClientError, args: &RegisterArgs) -> bool {
    let spares_program = !args.command.is_empty() && matches!(error, ClientError::OtherCluster { .. });
    !(error.is_outage() || PASSING_CODES.contains(&error.code()) || spares_program)
}

/// Runs the check again and again, and sets `is_wanted` to its last result.
async fn keep_checking(args: &RegisterArgs, is_wanted: &watch::Sender<bool>, note: Note<'_>) {
    let Some(script) = &args.check else { return pending().await };
    let mut has_failed = false;
    loop {
        let next_at = Instant::now() + args.check_every;
        let failure =
            check(script, next_at).await.unwrap_or_else(|error| Some(format!("cannot run ({error})")));
        is_wanted.send_replace(failure.is_none());
        match (std::mem::replace(&mut has_failed, failure.is_some()), failure) {
            (false, Some(failure)) => note(&format!("the check {failure}, so the key is withdrawn")),
            (true, None) => note("the check passes again"),
            _ => {}
        }
        sleep_until(next_at).await;
    }
}

/// Runs the check once, and returns how it has failed, if it has. It is killed with its descendants at
/// `deadline`.
async fn check(script: &str, deadline: Instant) -> Result<Option<String>, Failure> {
    let mut command = Command::new("/bin/sh");
    command.args(["-c", script]).stdin(Stdio::null()).stdout(Stdio::null());
    let mut job = Job::start(command, "UNDER_ASPEN_CHECK", Duration::ZERO)?;
    let Ok(status) = timeout_at(deadline, job.wait()).await else {
        job.force(Signal::KILL).ok();
        return Ok(Some("has not ended in time".to_owned()));
    };
    let status = status?;
    Ok((!status.success()).then(|| format!("has failed ({status})")))
}
