//! Aspen is a linearizable, replicated key-value store. This crate belongs to the package of its two
//! binaries, and keeps the paths that released programs use.
//!
//! To run a node inside a new program, depend on `aspen-embedded`. It has the same [`bootstrap`],
//! [`testing`], [`client`] and [`model`], and compiles the command line only with its feature `commands`. A
//! program that only talks to a cluster should depend on `aspen-client`.
//!
//! The modules [`kv`], [`transport`], [`config`] and [`limits`] are the client API of release 0.1.0, for
//! programs that were written against it.

mod legacy;

pub use aspen_client as client;
pub use aspen_client::KvClient;
pub use aspen_embedded::{bootstrap, testing};
pub use aspen_model as model;

pub use self::legacy::{config, kv, limits, transport};
