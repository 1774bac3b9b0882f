//! The fuzz targets. They cover Aspen's decoders of external bytes, and check properties that must hold for
//! any input.
//!
//! A target is a function that panics if a property does not hold. `fuzz/` feeds it generated input, and the
//! tests feed it the files in `fuzz/corpus`. Only the feature `fuzzing` compiles this module.

use aspen_backup::export;
use aspen_store::fuzz::{Seeds, changes, chunks, values};

use crate::config;

/// The memory that a fuzz target may use for each byte of its input. The factor is high because an empty
/// transaction operation takes two bytes encoded, but 128 bytes decoded. The list of operations also has
/// spare capacity, and is copied as it grows.
const BYTES_PER_INPUT_BYTE: u64 = 512;

/// The base memory allowance of a fuzz target, regardless of its input's length. It covers buffers and an
/// empty store.
const FIXED_BYTES: u64 = 256 * 1024;

/// Replaces `FIXED_BYTES` as the base memory allowance of a fuzz target that reads a file in chunks. It is
/// larger, because such a target allocates a chunk's declared length before it reads the chunk.
const FILE_FIXED_BYTES: u64 = 8 * 1024 * 1024;

/// A fuzz target, which tests one decoder or all decoders of one protocol.
pub struct Target {
    /// The target's name, which is also the name of its file in `fuzz/fuzz_targets` and of its directory in
    /// `fuzz/corpus`.
    pub name: &'static str,
    /// Runs the target, and returns whether the decoder accepted the input.
    pub feed: fn(&[u8]) -> bool,
    /// Returns the seed inputs from which the fuzzer starts, each with a name. They are valid, so the decoder
    /// must accept them.
    pub seeds: fn() -> Vec<(&'static str, Vec<u8>)>,
    fixed_bytes: u64,
    bytes_per_input_byte: u64,
}

impl Target {
    const fn of_file(self) -> Self {
        Self { fixed_bytes: FILE_FIXED_BYTES, ..self }
    }

    /// Raises the memory allowance, for a target that decompresses its input with LZ4. That can expand the
    /// input up to 255 times, and the target holds several copies of the result.
    const fn expanding(self) -> Self {
        Self { bytes_per_input_byte: 32 * 255, ..self }
    }

    /// Lowers the memory allowance, for a decoder that runs before memory has been reserved for the request.
    /// Such a decoder must not build a tree of its input in memory.
    const fn streaming(self) -> Self {
        Self { fixed_bytes: FIXED_BYTES / 4, bytes_per_input_byte: 32, ..self }
    }

    /// Runs the target on `input`, and returns whether the decoder accepted it. Panics if this thread's peak
    /// memory exceeds the target's allowance for an input of that length.
    fn check(&self, input: &[u8]) -> bool {
        let max_bytes = self.fixed_bytes + self.bytes_per_input_byte * input.len() as u64;
        let mut is_taken = false;
        let mut measure = || allocation_counter::measure(|| is_taken = (self.feed)(input)).bytes_max;
        // If the limit is exceeded, measure again, because a first run also allocates state that later runs
        // share.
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

/// All fuzz targets.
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

/// Runs the fuzz target called `name` on `input`.
///
/// # Panics
///
/// If one of the target's checks fails, or if there is no such target.
pub fn feed(name: &str, input: &[u8]) {
    let target = TARGETS.iter().find(|target| target.name == name).expect("the target is in the table");
    target.check(input);
}

#[cfg(test)]
mod tests;
