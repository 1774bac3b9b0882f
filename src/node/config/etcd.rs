//! etcd's configuration that a node does not use: `advice` says what to do instead of a flag or the YAML file, and
//! `variables` reports the environment. The flags that a node accepts are in `etcd_flags`.

pub mod advice;
pub(super) mod variables;
