//! The last release's example programs still compile. Nothing calls them, so they are not linked.

#![allow(dead_code, reason = "the programs are only type-checked")]
#![allow(clippy::unnecessary_to_owned, reason = "the release needed owned values")]

#[rustfmt::skip]
#[path = "../../fixtures/baseline/programs/client.rs"]
mod client;

#[rustfmt::skip]
#[path = "../../fixtures/baseline/programs/embedded.rs"]
mod embedded;

#[rustfmt::skip]
#[path = "../../fixtures/baseline/programs/hello.rs"]
mod hello;

#[rustfmt::skip]
#[path = "../../fixtures/baseline/programs/replicated.rs"]
mod replicated;

#[rustfmt::skip]
#[path = "../../fixtures/baseline/programs/service.rs"]
mod service;

#[rustfmt::skip]
#[path = "../../fixtures/baseline/programs/watch.rs"]
mod watch;
