//! Every decoder of bytes that come from outside, with what must hold of whatever it is fed.
//!
//! A target is a function that `fuzz/` feeds with what a fuzzer makes up, and the tests with what stands in
//! `fuzz/corpus`: it panics where a property does not hold. It is no part of a node.

use aspen_backup::export;
use aspen_store::fuzz::{Seeds, changes, chunks, values};

use crate::config;

/// Memory that a target may hold for each byte of its input. An empty operation has two bytes, and 128 once it is decoded,
/// in a list that has spare capacity and is copied as it grows.
const BYTES_PER_INPUT_BYTE: u64 = 512;

/// Memory that a target may hold whatever its input, for buffers and for an empty store.
const FIXED_BYTES: u64 = 256 * 1024;

/// The same for a target that reads a file in chunks, whose lengths it learns before their bytes.
const FILE_FIXED_BYTES: u64 = 8 * 1024 * 1024;

/// One decoder, or those of one door.
pub struct Target {
    /// Its name, that of its file in `fuzz/fuzz_targets` and of its directory in `fuzz/corpus`.
    pub name: &'static str,
    /// Feeds it, and says whether the input was taken for what the target is about.
    pub feed: fn(&[u8]) -> bool,
    /// Real encodings to begin with, by name. They must be taken.
    pub seeds: fn() -> Vec<(&'static str, Vec<u8>)>,
    fixed_bytes: u64,
    bytes_per_input_byte: u64,
}

impl Target {
    const fn of_file(self) -> Self {
        Self { fixed_bytes: FILE_FIXED_BYTES, ..self }
    }

    /// A target that holds several copies of its input after LZ4 has expanded it up to 255 times.
    const fn expanding(self) -> Self {
        Self { bytes_per_input_byte: 32 * 255, ..self }
    }

    /// A decoder that runs before its request has reserved memory, and so must build no tree of its input.
    const fn streaming(self) -> Self {
        Self { fixed_bytes: FIXED_BYTES / 4, bytes_per_input_byte: 32, ..self }
    }

    /// Feeds it, and checks the most memory that this thread held meanwhile against the input's length.
    fn check(&self, input: &[u8]) -> bool {
        let max_bytes = self.fixed_bytes + self.bytes_per_input_byte * input.len() as u64;
        let mut is_taken = false;
        let mut measure = || allocation_counter::measure(|| is_taken = (self.feed)(input)).bytes_max;
        // A first run also initializes what later ones share.
        if measure() > max_bytes {
            let (name, bytes, length) = (self.name, measure(), input.len());
            assert!(
                bytes <= max_bytes,
                "{name} held {bytes} bytes for an input of {length}; the limit is {max_bytes}"
            );
        }
        is_taken
    }
}

const fn target(name: &'static str, feed: fn(&[u8]) -> bool, seeds: fn() -> Seeds) -> Target {
    Target { name, feed, seeds, fixed_bytes: FIXED_BYTES, bytes_per_input_byte: BYTES_PER_INPUT_BYTE }
}

/// All of them.
pub const TARGETS: &[Target] = &[
    target("backup_chunk", chunks::backup_chunk, chunks::chunk_seeds).of_file().expanding(),
    target("backup_file", aspen_store::fuzz::backup_file, aspen_store::fuzz::backup_seeds).of_file(),
    target("change_file", changes::change_file, changes::change_seeds).of_file(),
    target("compressed_value", values::compressed_value, values::value_seeds),
    target("config_file", config::fuzz::config_file, config::fuzz::config_seeds),
    target("etcd_json", aspen_api::fuzz::etcd_json, aspen_api::fuzz::json_seeds).streaming(),
    target("etcd_message", aspen_api::fuzz::etcd_message, aspen_api::fuzz::message_seeds),
    target("etcd_snapshot", aspen_store::fuzz::etcd_snapshot, aspen_store::fuzz::etcd_snapshot_seeds)
        .of_file(),
    target("export_file", export::fuzz::export_file, export::fuzz::export_seeds),
    target("http_body", aspen_raft::fuzz::http_body, aspen_raft::fuzz::body_seeds),
    target("http_request", aspen_api::fuzz::http_request, aspen_api::fuzz::request_seeds),
    target("record", aspen_store::fuzz::records, aspen_store::fuzz::record_seeds),
    target("snapshot_file", aspen_store::fuzz::snapshot_file, aspen_store::fuzz::snapshot_seeds).of_file(),
    target("ticket", aspen_transport::fuzz::ticket, aspen_transport::fuzz::ticket_seeds),
    target("wire_agent", aspen_cluster::fuzz::wire_agent, aspen_cluster::fuzz::agent_seeds),
    target("wire_client", aspen_transport::fuzz::wire_client, aspen_transport::fuzz::client_seeds),
    target("wire_hello", aspen_transport::fuzz::wire_hello, aspen_transport::fuzz::hello_seeds),
    target("wire_join", aspen_transport::fuzz::wire_join, aspen_transport::fuzz::join_seeds),
    target("wire_raft", aspen_transport::fuzz::wire_raft, aspen_transport::fuzz::raft_seeds),
    target("wire_snapshot", aspen_transport::fuzz::wire_snapshot, aspen_transport::fuzz::snapshot_seeds)
        .of_file(),
];

/// Feeds the target of this name.
///
/// # Panics
/// Where what must hold does not, and where there is no such target.
pub fn feed(name: &str, input: &[u8]) {
    let target = TARGETS.iter().find(|target| target.name == name).expect("the target is in the table");
    target.check(input);
}

#[cfg(test)]
mod tests;
