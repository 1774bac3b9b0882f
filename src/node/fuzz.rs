//! Every decoder of bytes that come from outside, with what must hold of whatever it is fed.
//!
//! A target is a function that `fuzz/` feeds with what a fuzzer makes up, and the tests with what stands in
//! `fuzz/corpus`: it panics where a property does not hold. It is no part of a node.

use aspen_store::fuzz::Seeds;

use crate::config;

/// One decoder, or those of one door.
pub struct Target {
    /// Its name, that of its file in `fuzz/fuzz_targets` and of its directory in `fuzz/corpus`.
    pub name: &'static str,
    /// Feeds it, and says whether the input was taken for what the target is about.
    pub feed: fn(&[u8]) -> bool,
    /// Real encodings to begin with, by name. They must be taken.
    pub seeds: fn() -> Vec<(&'static str, Vec<u8>)>,
}

const fn target(name: &'static str, feed: fn(&[u8]) -> bool, seeds: fn() -> Seeds) -> Target {
    Target { name, feed, seeds }
}

/// All of them.
pub const TARGETS: &[Target] = &[
    target("backup_file", aspen_store::fuzz::backup_file, aspen_store::fuzz::backup_seeds),
    target("config_file", config::fuzz::config_file, config::fuzz::config_seeds),
    target("etcd_snapshot", aspen_store::fuzz::etcd_snapshot, aspen_store::fuzz::etcd_snapshot_seeds),
    target("http_body", aspen_raft::fuzz::http_body, aspen_raft::fuzz::body_seeds),
    target("http_request", aspen_api::fuzz::http_request, aspen_api::fuzz::request_seeds),
    target("record", aspen_store::fuzz::records, aspen_store::fuzz::record_seeds),
    target("snapshot_file", aspen_store::fuzz::snapshot_file, aspen_store::fuzz::snapshot_seeds),
    target("ticket", aspen_transport::fuzz::ticket, aspen_transport::fuzz::ticket_seeds),
    target("wire_agent", aspen_cluster::fuzz::wire_agent, aspen_cluster::fuzz::agent_seeds),
    target("wire_client", aspen_transport::fuzz::wire_client, aspen_transport::fuzz::client_seeds),
    target("wire_hello", aspen_transport::fuzz::wire_hello, aspen_transport::fuzz::hello_seeds),
    target("wire_join", aspen_transport::fuzz::wire_join, aspen_transport::fuzz::join_seeds),
    target("wire_raft", aspen_transport::fuzz::wire_raft, aspen_transport::fuzz::raft_seeds),
    target("wire_snapshot", aspen_transport::fuzz::wire_snapshot, aspen_transport::fuzz::snapshot_seeds),
];

/// Feeds the target of this name.
///
/// # Panics
/// Where what must hold does not, and where there is no such target.
pub fn feed(name: &str, input: &[u8]) {
    let target = TARGETS.iter().find(|target| target.name == name).expect("the target is in the table");
    (target.feed)(input);
}

#[cfg(test)]
mod tests;
