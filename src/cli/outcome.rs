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

/// What happens to a command if a reader such as `head` closes the standard output.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum OnClosedPipe {
    /// The command runs to its end without output, and keeps its own exit code.
    Continue,
    /// The command stops with success, because its output can be long or endless, and the reader has seen
    /// enough.
    Stop,
    /// The command fails, because it has created something that is useless without the output.
    Fail,
}

/// A command's standard output. It discards what a closed pipe refuses, if the command is to continue.
pub(crate) struct Stdout<'a> {
    pub(crate) stream: &'a mut dyn Write,
    pub(crate) on_closed_pipe: OnClosedPipe,
}

impl Stdout<'_> {
    fn ignores(&self, error: &io::Error) -> bool {
        self.on_closed_pipe == OnClosedPipe::Continue && error.kind() == ErrorKind::BrokenPipe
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
