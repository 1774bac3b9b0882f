//! Corrects the checksums of a fuzzed file, so that its content reaches the decoders.

use crate::files::format::blocks::{self, Magic, START_BYTES, TRAILER_BYTES, Totals};

/// Returns a copy of `input`, a fuzzed file of checksummed blocks, with correct lengths, checksums and
/// totals. The copy starts with `magic` and format version 1. `mend_rows` is called for each chunk. It
/// returns the chunk's number of rows, and may correct the rows too.
pub(super) fn mend(input: &[u8], magic: Magic, mend_rows: impl Fn(&mut Vec<u8>) -> u64) -> Vec<u8> {
    let mut file = [&magic[..], &1_u32.to_le_bytes()].concat();
    let mut rest = input.get(START_BYTES..).unwrap_or_default();
    let (mut totals, mut is_header) = (Totals::default(), true);
    while let Some((length, behind)) = rest.split_first_chunk() {
        let length = u32::from_le_bytes(*length) as usize;
        let behind = behind.get(size_of::<u32>()..).unwrap_or_default();
        let (block, behind) = behind.split_at(length.min(behind.len()));
        if block.is_empty() {
            break;
        }
        let mut block = block.to_vec();
        let rows = if is_header { 0 } else { mend_rows(&mut block) };
        let checksum = blocks::write_block(&mut file, &block).expect("memory can be written");
        if !is_header {
            totals.rows += rows;
            totals.add_chunk(checksum);
        }
        (is_header, rest) = (false, behind);
    }
    let mut trailer = [0; TRAILER_BYTES];
    trailer[8..].copy_from_slice(&totals.encode());
    let checksum = crc32c::crc32c(&trailer[8..]);
    trailer[4..8].copy_from_slice(&checksum.to_le_bytes());
    file.extend_from_slice(&trailer);
    file
}
