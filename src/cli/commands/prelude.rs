//! What the file of every command needs.

pub(super) use clap::Args;

pub(super) use super::Run;
pub(super) use super::row::{Contact, Effect, Row, Suggested};
pub(super) use super::session::Session;
pub(super) use crate::failure::{Exit, Failure};
pub(super) use crate::outcome::{Output, Writing};
pub(super) use crate::terminal::Terminal;
