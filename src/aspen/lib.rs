//! Aspen is a linearizable, replicated key-value store. This crate belongs to the package of its two
//! binaries.
//!
//! To run a node inside a program, depend on `aspen-embedded`. It has the same [`bootstrap`], [`testing`],
//! [`client`] and [`model`], and compiles the command line only with its feature `commands`. A program that
//! only talks to a cluster should depend on `aspen-client`.

pub use aspen_client as client;
pub use aspen_client::KvClient;
pub use aspen_embedded::{bootstrap, testing};
pub use aspen_model as model;
