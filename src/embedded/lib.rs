//! Aspen is a linearizable, replicated key-value store. With this crate, a node runs inside your program, so
//! three copies of the program form a store, with nothing else to deploy.
//!
//! ```
//! use aspen_embedded::bootstrap::Builder;
//!
//! # #[tokio::main]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let node = Builder::in_memory().start().await?;
//! node.client().put("greeting", "hello").await?;
//! let greeting = node.client().get("greeting").await?;
//! assert_eq!(greeting.map(|pair| pair.value), Some("hello".into()));
//! node.stop().await?;
//! # Ok(())
//! # }
//! ```
//!
//! | to do this | use |
//! |---|---|
//! | run a node, alone or as a member of a cluster | [`bootstrap`] |
//! | test a program on one node or on three | [`testing`] |
//! | read, write, watch and lock | [`KvClient`], with the types of [`client`] and [`model`] |
//!
//! A program that only talks to a cluster should depend on the crate `aspen-client`, which builds in a
//! fraction of the time. An embedded node is tested on Linux, and compiles for macOS. The cluster loses a
//! member whenever your program crashes or pauses. [`bootstrap`] lists the other limits.

#![deny(missing_docs)]

pub mod bootstrap;
pub mod testing;

pub use aspen_client as client;
pub use aspen_client::KvClient;
pub use aspen_model as model;
