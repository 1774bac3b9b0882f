//! Why a command has failed. A [`Failure`] is built once, where it happens, with its exit code, its code, its
//! message and its advice. Its constructor names its kind, which decides the exit code.
//!
//! # Invariants
//!
//! - A message may have users' text, such as a key, and is printed as it is. Only the advice, and a node's
//!   report that the message quotes, are adapted to the connection and to the host.
//! - Users' text in advice is [quoted](crate::words::quoted).
//! - Scripts rely on the codes and the exit codes, so those must stay stable.

mod exit;

use std::any::Any;
use std::fmt::Display;
use std::io;

use aspen_model::json::ErrorBody;

pub use self::exit::Exit;

#[derive(Debug, derive_more::Display)]
#[display("{}", body.message)]
pub(crate) struct Failure {
    pub exit: Exit,
    /// The code, the message and the advice, in the format of the HTTP API's errors.
    pub body: Box<ErrorBody>,
    /// The part of the message that is a node's report on itself. It may suggest commands, and has no keys.
    pub report: Option<String>,
    /// The error behind the failure, for code that decides by it.
    cause: Option<Box<dyn Any + Send>>,
}

/// The cause of a failure that says no more than that no node has answered.
pub(crate) struct Unanswered;

impl Failure {
    pub(crate) fn new(exit: Exit, body: ErrorBody) -> Self {
        Self { exit, body: Box::new(body), report: None, cause: None }
    }

    pub(crate) fn of_kind(exit: Exit, code: &str, message: &dyn Display, advice: &str) -> Self {
        Self::new(exit, ErrorBody::new(code, message.to_string(), advice))
    }

    /// The answer is no: what the user asks for does not exist, or a condition does not hold.
    pub(crate) fn negative(code: &str, message: impl Display, advice: &str) -> Self {
        Self::of_kind(Exit::NotFound, code, &message, advice)
    }

    /// An argument selects the wrong thing, the input is invalid, or a step on this machine has failed.
    pub(crate) fn usage(code: &str, message: impl Display, advice: &str) -> Self {
        Self::of_kind(Exit::Usage, code, &message, advice)
    }

    /// Like [`Self::usage`], with the code for input that has no code of its own.
    pub(crate) fn bad_input(message: impl Display, advice: &str) -> Self {
        Self::usage("bad_input", message, advice)
    }

    /// The same command may succeed once the cluster serves.
    pub(crate) fn unavailable(code: &str, message: impl Display, advice: &str) -> Self {
        Self::of_kind(Exit::Unavailable, code, &message, advice)
    }

    /// The arguments are valid, but the cluster is in a state that forbids the command.
    pub(crate) fn refused(code: &str, message: impl Display, advice: &str) -> Self {
        Self::of_kind(Exit::Refused, code, &message, advice)
    }

    /// A change may or may not have taken effect.
    pub(crate) fn unknown_outcome(code: &str, message: impl Display, advice: &str) -> Self {
        Self::of_kind(Exit::OutcomeUnknown, code, &message, advice)
    }

    /// Replaces the message by what `explain` makes of it. The cause is forgotten, so that no caller explains
    /// the failure in a second way.
    pub(crate) fn explained(mut self, explain: impl FnOnce(&str) -> String) -> Self {
        self.body.message = explain(&self.body.message);
        Self { cause: None, ..self }
    }

    pub(crate) fn with_advice(mut self, advice: impl Into<String>) -> Self {
        self.body.action = advice.into();
        self
    }

    pub(crate) fn with_detail(mut self, name: &str, value: impl Into<serde_json::Value>) -> Self {
        self.body.details.insert(name.to_owned(), value.into());
        self
    }

    pub(crate) fn with_exit(self, exit: Exit) -> Self {
        Self { exit, ..self }
    }

    /// Marks the part of the message that is a node's `report` on itself.
    pub(crate) fn quoting(self, report: String) -> Self {
        Self { report: Some(report), ..self }
    }

    pub(crate) fn caused_by(self, cause: impl Any + Send) -> Self {
        Self { cause: Some(Box::new(cause)), ..self }
    }

    /// Returns the error behind the failure, if it has this type.
    pub(crate) fn cause<E: Any>(&self) -> Option<&E> {
        self.cause.as_ref()?.downcast_ref()
    }

    pub(crate) fn code(&self) -> &str {
        &self.body.code
    }

    /// Whether the reader of the output has closed its pipe.
    pub(crate) fn is_closed_pipe(&self) -> bool {
        self.cause::<io::Error>().is_some_and(|error| error.kind() == io::ErrorKind::BrokenPipe)
    }
}
