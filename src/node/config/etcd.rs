//! Handles the parts of etcd's configuration that an Aspen node does not use.
//!
//! - `advice` tells the operator what to use instead of an unsupported etcd flag, or instead of etcd's YAML
//!   file.
//! - `variables` warns about etcd's environment variables.
//!
//! The etcd flags that a node does accept are in `etcd_flags`.

pub mod advice;
pub(super) mod variables;
