//! Handles the parts of etcd's configuration that an Aspen node does not use. `advice` tells the operator what replaces an
//! unsupported flag or etcd's YAML file. `variables` warns about etcd's environment variables. The flags of etcd that a node
//! does accept are in `etcd_flags`.

pub mod advice;
pub(super) mod variables;
