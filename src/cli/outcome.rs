//! Keeps a command's message and exit code true if its output fails or a signal interrupts it.
//!
//! # Invariants
//!
//! - A closed pipe never turns a failure into a success.
//! - If printing or reading fails after an acknowledged write, the error says that the write was applied.
//! - A signal that ends a command during a write is reported as an unknown outcome.

use std::io::{self, ErrorKind, Write};

use aspen_client::{ClientError, Deleted, KvClient, WriteCounts};
use aspen_model::{code, key_count};

use crate::failure::{Exit, Failure};
use crate::terminal::signals::{Caught, Signals};

/// What a command writes to the standard output. That decides what happens if a reader such as `head` closes
/// it, and whether a file that receives it is made private.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Output {
    /// A result that may have keys and values. After a closed pipe the command runs to its end, and keeps its
    /// own exit code.
    Data,
    /// Like `Data`, but with neither keys nor values, so the advice in it is reworded for a host.
    Report,
    /// Data that can be long or endless. A closed pipe stops the command with success, because the reader has
    /// seen enough.
    Stream,
    /// Like `Stream`, for a credential or a copy of the cluster's data. Its file is made private.
    Secret,
    /// The name of something new that is useless without it, such as a lease. A closed pipe is a failure.
    NewId,
    /// Like `NewId`, for a credential. Its file is made private.
    NewSecret,
}

impl Output {
    pub(crate) fn is_secret(self) -> bool {
        matches!(self, Self::Secret | Self::NewSecret)
    }

    pub(crate) fn ends_with_its_reader(self) -> bool {
        matches!(self, Self::Stream | Self::Secret)
    }
}

/// A command's standard output. It discards what a closed pipe refuses, if the command is to continue.
pub(crate) struct Stdout<'a> {
    pub(crate) stream: &'a mut dyn Write,
    pub(crate) output: Output,
}

impl Stdout<'_> {
    fn ignores(&self, error: &io::Error) -> bool {
        matches!(self.output, Output::Data | Output::Report) && error.kind() == ErrorKind::BrokenPipe
    }
}

impl Write for Stdout<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self.stream.write(bytes) {
            Err(error) if self.ignores(&error) => Ok(bytes.len()),
            written => written,
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        match self.stream.flush() {
            Err(error) if self.ignores(&error) => Ok(()),
            flushed => flushed,
        }
    }
}

/// How a command writes, which decides who reports its outcome.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Writing {
    /// The command makes at most one change, and leaves signals to this module.
    Once,
    /// The command sends one change at once, and prints only after its acknowledgement. The client does not
    /// count the request as a write, because repeating it is harmless.
    Uncounted,
    /// The command has several steps. It catches signals, and says itself how far it has come.
    InSteps,
    /// The command's writes, such as those of a lock, are not its result.
    Incidental,
}

impl Writing {
    /// Awaits `command`, which writes through `client`. If a signal interrupts it, `caught` gets that
    /// signal.
    pub(crate) async fn supervise(
        self,
        client: &KvClient,
        command: impl Future<Output = Result<Exit, Failure>>,
        caught: &mut Option<Caught>,
    ) -> Result<Exit, Failure> {
        let signals = if self == Self::Uncounted { Signals::catch().ok() } else { None };
        let signal = async {
            match signals {
                Some(mut signals) => Some(signals.next().await),
                None if self == Self::Once => signal_during_write(client).await,
                None => None,
            }
        };
        tokio::select! {
            biased;
            result = command => {
                let writes = *client.write_counts().borrow();
                result.map_err(|failure| self.explain(failure, writes))
            }
            Some(signal) = signal => {
                *caught = Some(signal);
                Err(interrupted(client.write_counts().borrow().partly_deleted))
            }
        }
    }

    /// Says so if `failure` has come after the command's change was acknowledged.
    fn explain(self, failure: Failure, writes: WriteCounts) -> Failure {
        let follows_the_change = match failure.cause::<ClientError>() {
            // The client neither sends nor counts an invalid request. An acknowledged write can then only be
            // a cleanup, such as revoking the lease of `put --ttl`.
            Some(ClientError::Invalid(_)) => false,
            Some(error) => {
                self == Self::Once && writes.acknowledged == writes.begun && !error.is_outcome_unknown()
            }
            None => self != Self::Incidental && failure.cause::<io::Error>().is_some(),
        };
        if !follows_the_change || (writes.acknowledged == 0 && self != Self::Uncounted) {
            return failure;
        }
        failure
            .explained(|cause| format!("the request was applied, but the command failed afterwards: {cause}"))
            .with_advice("read the current state instead of repeating the command. If a new token or ticket was lost, revoke it and create another")
            .with_detail("applied", true)
            .with_exit(Exit::OutcomeUnknown)
    }
}

/// Waits for the client's first write, and then for a signal. Until that write, signals keep their default
/// action, so that Ctrl-C also ends a blocking read of the standard input. Returns `None` if signals cannot
/// be caught.
async fn signal_during_write(client: &KvClient) -> Option<Caught> {
    client.write_counts().wait_for(|writes| writes.begun > 0).await.map(drop).ok()?;
    let mut signals = Signals::catch().ok()?;
    Some(signals.next().await)
}

/// The failure of a command that a signal has ended during a write, which may be one of a large delete.
fn interrupted(partly_deleted: Option<Deleted>) -> Failure {
    let Some(Deleted { deleted, revision, .. }) = partly_deleted else {
        return aspen_backup::Error::write_interrupted().into();
    };
    Failure::unknown_outcome(
        code::OUTCOME_UNKNOWN,
        format!(
            "the delete was interrupted after {}, at revision {revision}, and one more write may take effect",
            key_count(deleted)
        ),
        "to delete the rest, repeat the command",
    )
}
