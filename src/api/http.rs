//! The handlers of Aspen's own HTTP API, as opposed to etcd's API.

pub(crate) mod audit;
pub(crate) mod backup;
pub(crate) mod checks;
pub(crate) mod clients;
pub(crate) mod cluster;
mod extract;
pub(crate) mod health;
pub(crate) mod history;
pub(crate) mod identities;
pub(crate) mod kv;
pub(crate) mod leases;
pub(crate) mod nodes;
pub(crate) mod peers;
pub(crate) mod prefixes;
pub(crate) mod usage;
pub(crate) mod value;
pub(crate) mod watch;
