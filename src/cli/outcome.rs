//! Keeps a command's message and exit code true if its output fails or a signal interrupts it.
//!
//! # Invariants
//!
//! - A closed pipe never turns a failure into a success.
//! - If printing or reading fails after an acknowledged write, the error says that the write was applied.
//! - A signal that ends a command during a write is reported as an unknown outcome.

use std::io::{self, ErrorKind, Write};

use aspen_client::{ClientError, KvClient, WriteCounts};

use crate::args::{ClientCommand, Command, LeaseCommand, NodeCommand, TicketCommand};
use crate::error::{CliError, Exit};
use crate::signals::{Caught, Signals};

/// What happens to a command if a reader such as `head` closes the standard output.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum OnClosedPipe {
    /// The command runs to its end without output, and keeps its own exit code.
    Continue,
    /// The command stops with success, because its output can be long or endless, and the reader has seen
    /// enough.
    Stop,
    /// The command fails, because it has created something that is useless without the output.
    Fail,
}

impl OnClosedPipe {
    pub(super) fn of(command: &Command) -> Self {
        match command {
            Command::Range(_)
            | Command::Export(_)
            | Command::History(_)
            | Command::Watch(_)
            | Command::Lease(LeaseCommand::KeepAlive { .. }) => Self::Stop,
            // A backup to the standard output must see the closed pipe, for which it has an error of its own.
            Command::Backup(args) if !args.check && !args.list => Self::Stop,
            Command::Client(ClientCommand::Add(args)) if args.out.is_none() => Self::Fail,
            Command::Ticket { command: Some(TicketCommand::New { .. }) }
            | Command::Lease(LeaseCommand::Grant { .. })
            | Command::Elect(_) => Self::Fail,
            _ => Self::Continue,
        }
    }
}

/// A command's standard output. It discards what a closed pipe refuses, if the command is to continue.
pub(super) struct Stdout<'a> {
    pub(super) stream: &'a mut dyn Write,
    pub(super) on_closed_pipe: OnClosedPipe,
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
pub(super) enum Writing {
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
    pub(super) fn of(command: &Command) -> Self {
        match command {
            Command::Edit { .. } | Command::Import(_) | Command::Restore(_) | Command::Undo(_) => {
                Self::InSteps
            }
            Command::Backup(_)
            | Command::Bench(_)
            | Command::Elect(_)
            | Command::Lock(_)
            | Command::Register(_)
            | Command::Ui(_) => Self::Incidental,
            Command::Lease(LeaseCommand::Grant { .. })
            | Command::Node(
                NodeCommand::Snapshot { .. }
                | NodeCommand::CompactFiles { .. }
                | NodeCommand::Elect { .. }
                | NodeCommand::LogFilter { .. },
            ) => Self::Uncounted,
            Command::Client(ClientCommand::Rotate { .. }) => Self::InSteps,
            _ => Self::Once,
        }
    }

    /// Awaits `command`, which writes through `client`. Returns its result, and the signal if one has
    /// interrupted it.
    pub(super) async fn supervise(
        self,
        client: &KvClient,
        command: impl Future<Output = Result<Exit, CliError>>,
    ) -> (Result<Exit, CliError>, Option<Caught>) {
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
                (result.map_err(|error| self.explain(error, writes)), None)
            }
            Some(caught) = signal => {
                let partly_deleted = client.write_counts().borrow().partly_deleted;
                (Err(partly_deleted.map_or(CliError::RequestInterrupted, CliError::DeleteInterrupted)), Some(caught))
            }
        }
    }

    fn explain(self, error: CliError, writes: WriteCounts) -> CliError {
        let follows_the_change = match &error {
            CliError::Output(_) => self != Self::Incidental,
            // The client neither sends nor counts an invalid request. An acknowledged write can then only be
            // a cleanup, such as revoking the lease of `put --ttl`.
            CliError::Client(ClientError::Invalid(_)) => false,
            CliError::Client(error) => {
                self == Self::Once && writes.acknowledged == writes.begun && !error.is_outcome_unknown()
            }
            _ => false,
        };
        if follows_the_change && (writes.acknowledged > 0 || self == Self::Uncounted) {
            CliError::AfterApplied(Box::new(error))
        } else {
            error
        }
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
