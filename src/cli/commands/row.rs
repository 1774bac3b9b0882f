//! What kind of command a command line is. The code that connects, prints and reports for all commands
//! decides by this row, and never by a command's name.
//!
//! # Invariants
//!
//! Nothing has a default that decides about secrets, destroyed data or the outcome of a write.

use std::path::Path;

use crate::connection::password::Pipe;
use crate::outcome::{Output, Writing};

#[derive(Clone, Copy)]
pub(crate) struct Row {
    pub contact: Contact,
    pub effect: Effect,
    pub output: Output,
    pub writing: Writing,
    pub suggested: Suggested,
    /// The pipe from which the command reads its input, if it has one.
    pub input: Option<Pipe>,
    /// What the shell prints if the command would otherwise wait without a word, or would surprise its user.
    pub shell_hint: Option<&'static str>,
}

/// Whether a command contacts the nodes of `--addr`, and whether it logs in if a user is named.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Contact {
    /// It contacts none of them, so no file of a connection may stop it.
    None,
    /// It needs no login, so the user is not asked for a password.
    Anonymous,
    LogsIn,
    /// It must start during an outage too, so it logs in with its first request.
    LogsInLater,
    /// It explains an outage, so it goes on without a login if the cluster has no quorum to check one.
    LogsInIfAble,
}

/// What a command does to its cluster. It decides when the command says which cluster it uses.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Effect {
    /// It reads, or writes what its arguments name.
    Ordinary,
    /// It judges or changes the cluster itself. It names its cluster on a terminal.
    Administers,
    /// It can delete keys, history, members or credentials. It names its context in a log too.
    Destroys,
}

/// Which of the user's connection flags a command gets if a message suggests it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Suggested {
    /// It gets all of them, so that it reaches the same cluster.
    WithFlags,
    /// It shows one node's view. So it gets none in a node's report, which means another node's view.
    AsView,
    /// It takes one address, so a placeholder replaces a list of several.
    ForOneNode,
    /// It is meant for another node or another user. It gets only `--context`, without which it would change
    /// the cluster of the current context.
    ForElsewhere,
    /// It gets none.
    AsWritten,
}

impl Row {
    pub(super) fn new(contact: Contact, effect: Effect, output: Output, writing: Writing) -> Self {
        let suggested = if contact == Contact::None { Suggested::AsWritten } else { Suggested::WithFlags };
        Self { contact, effect, output, writing, suggested, input: None, shell_hint: None }
    }

    pub(super) fn suggested(self, suggested: Suggested) -> Self {
        Self { suggested, ..self }
    }

    /// Names the file with the command's input, which is `-` for the standard input.
    pub(super) fn reading(self, path: Option<&Path>) -> Self {
        Self { input: path.and_then(Pipe::at), ..self }
    }

    pub(super) fn with_shell_hint(self, shell_hint: Option<&'static str>) -> Self {
        Self { shell_hint, ..self }
    }

    pub(crate) fn logs_in(self) -> bool {
        !matches!(self.contact, Contact::None | Contact::Anonymous)
    }
}

impl Contact {
    /// The contact of a command that logs in, unless it reads or writes only files.
    pub(super) fn unless_offline(is_offline: bool) -> Self {
        if is_offline { Self::None } else { Self::LogsIn }
    }
}

impl Effect {
    pub(super) fn destroys_unless(changes_nothing: bool) -> Self {
        if changes_nothing { Self::Ordinary } else { Self::Destroys }
    }
}
