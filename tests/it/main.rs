//! The integration tests are one binary, with one folder for each capability.

// All of this is test code, although clippy takes only the functions with `#[test]` for that. Tests say
// on their output what they skipped, and what a node logged before they failed.
#![allow(clippy::print_stderr, clippy::print_stdout, clippy::unwrap_used)]

mod access;
mod api;
mod availability;
mod backup;
mod bad_input;
mod command_line;
mod compatibility;
mod documentation;
mod embedded;
#[cfg(feature = "hiqlite")]
mod hiqlite;
mod membership;
mod network;
mod operations;
mod overload;
mod reference;
mod storage;
mod support;
