//! A client's value with a tag that says whether it is compressed.
//!
//! ```text
//! 00  68 69                                        "hi", as it is
//! 01  00 02 00 00  1f 61 01 00 ff e7 60 61 .. 61   512 times "a": its length, and one LZ4 block
//! ```
//!
//! An empty value has no tag. Each value is compressed by itself, so its length says nothing about any other
//! value.
//!
//! # Invariants
//! - The format is on disk and on the wire, and must stay stable. The compressor's output may change with its
//!   version, so applying a request never compresses.
//! - A compressed value is used only after a check that it expands to the original bytes.

use aspen_model::limits;

const PLAIN: u8 = 0;
const LZ4: u8 = 1;

/// The length of the header before an LZ4 block: the tag byte and the value's uncompressed length.
const HEADER_BYTES: usize = 1 + size_of::<u32>();

/// The shortest value that is compressed. Compressing a shorter one would save only a few bytes.
pub(crate) const COMPRESSED_MIN_BYTES: usize = 512;

/// A value is stored compressed only if that saves at least 1/N of its length, where N is this number. A
/// smaller saving is not worth decompressing the value at each read.
const SAVING_MIN_DIVISOR: usize = 8;

/// One byte of an LZ4 block never expands to more than this many bytes.
const EXPANSION_MAX_FACTOR: usize = 255;

/// Values of at least this length are tested first, by compressing a few small samples. If no sample shrinks,
/// the value is left uncompressed, which saves the time and the copy of a full attempt.
const SAMPLED_MIN_BYTES: usize = 64 * 1024;

/// The number of samples that test whether a long value is compressible. They are spread evenly over the
/// value. If any of them shrinks enough, compression is tried on the whole value.
const SAMPLES_COUNT: usize = 4;

/// The length of each sample that tests whether a value is compressible. It is long enough for text to
/// contain repetitions that LZ4 can find.
const SAMPLE_BYTES: usize = 4 * 1024;

const _: () = assert!(SAMPLES_COUNT * SAMPLE_BYTES <= SAMPLED_MIN_BYTES);

/// Why a tagged value cannot be parsed or decompressed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ExpandError {
    #[error("a compressed value has an unknown or incomplete header")]
    Header,
    #[error("a compressed value cannot have its recorded length of {0} bytes")]
    Length(usize),
    #[error("a compressed value does not expand: {0}")]
    Block(lz4_flex::block::DecompressError),
}

/// A client's value, plain or compressed, as the Raft log and the state store it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Value<'a> {
    Plain(&'a [u8]),
    /// A compressed value: its uncompressed length, and its LZ4 block including the header.
    Compressed(usize, &'a [u8]),
}

impl<'a> Value<'a> {
    /// Parses a value whose first byte says whether it is compressed, without expanding it.
    pub(crate) fn unpack(packed: &'a [u8]) -> Result<Self, ExpandError> {
        match packed {
            [] => Ok(Self::Plain(packed)),
            [PLAIN, plain @ ..] => Ok(Self::Plain(plain)),
            [LZ4, a, b, c, d, block @ ..] => {
                let length = u32::from_le_bytes([*a, *b, *c, *d]) as usize;
                let most = block.len().saturating_mul(EXPANSION_MAX_FACTOR).min(limits::ENTRY_MAX_BYTES);
                if !(packed.len()..=most).contains(&length) {
                    return Err(ExpandError::Length(length));
                }
                Ok(Self::Compressed(length, packed))
            }
            _ => Err(ExpandError::Header),
        }
    }

    /// The value's uncompressed length in bytes.
    pub(crate) fn len(self) -> usize {
        match self {
            Self::Plain(plain) => plain.len(),
            Self::Compressed(length, _) => length,
        }
    }

    /// Writes the uncompressed value to `out`, which must have exactly the value's uncompressed length.
    pub(crate) fn write_to(self, out: &mut [u8]) -> Result<(), ExpandError> {
        assert_eq!(out.len(), self.len(), "the buffer has the value's length");
        match self {
            Self::Plain(plain) => out.copy_from_slice(plain),
            Self::Compressed(length, packed) => {
                let written = lz4_flex::block::decompress_into(&packed[HEADER_BYTES..], out);
                if written.map_err(ExpandError::Block)? != length {
                    return Err(ExpandError::Length(length));
                }
            }
        }
        Ok(())
    }

    /// Appends the uncompressed value to `out`. If decompression fails, nothing is appended.
    pub(crate) fn append_to(self, out: &mut Vec<u8>) -> Result<(), ExpandError> {
        if let Self::Plain(plain) = self {
            out.extend_from_slice(plain);
            return Ok(());
        }
        let start = out.len();
        out.resize(start + self.len(), 0);
        self.write_to(&mut out[start..]).inspect_err(|_| out.truncate(start))
    }

    /// Returns the uncompressed value in a new vector.
    pub(crate) fn to_vec(self) -> Result<Vec<u8>, ExpandError> {
        let mut original = vec![0; self.len()];
        self.write_to(&mut original).map(|()| original)
    }
}

/// Prefixes a value with the tag for "not compressed". An empty value stays empty.
pub(crate) fn plain(value: &[u8]) -> Vec<u8> {
    if value.is_empty() { Vec::new() } else { [&[PLAIN], value].concat() }
}

/// Compresses a value, and prefixes its tag and length. Returns `None` if it is short or does not shrink
/// enough.
pub(crate) fn compress(value: &[u8]) -> Option<Vec<u8>> {
    if value.len() < COMPRESSED_MIN_BYTES {
        return None;
    }
    if value.len() >= SAMPLED_MIN_BYTES {
        value.chunks_exact(value.len() / SAMPLES_COUNT).find_map(|part| shrink(&part[..SAMPLE_BYTES]))?;
    }
    let (mut buffer, packed_bytes) = shrink(value)?;
    let packed = buffer[..packed_bytes].to_vec();
    // Decompress the result and compare it with the original. A bug in the compressor would otherwise make
    // all replicas store the same wrong bytes.
    let expanded = &mut buffer[..value.len()];
    Value::unpack(&packed).ok()?.write_to(expanded).ok()?;
    (expanded == value).then_some(packed)
}

/// Compresses `value` into a new buffer that is longer than `value`. Returns the buffer, and the length of
/// the header and compressed data at its start. Returns `None` if compression saves too little.
fn shrink(value: &[u8]) -> Option<(Vec<u8>, usize)> {
    let mut buffer = vec![0; HEADER_BYTES + lz4_flex::block::get_maximum_output_size(value.len())];
    buffer[0] = LZ4;
    buffer[1..HEADER_BYTES].copy_from_slice(&u32::try_from(value.len()).ok()?.to_le_bytes());
    let bytes = HEADER_BYTES + lz4_flex::block::compress_into(value, &mut buffer[HEADER_BYTES..]).ok()?;
    (bytes <= value.len() - value.len() / SAVING_MIN_DIVISOR).then_some((buffer, bytes))
}

#[cfg(test)]
mod tests {
    use rand::rngs::Xoshiro256PlusPlus;
    use rand::{RngExt, SeedableRng};

    use super::*;

    const STORED: &[u8] = b"\x01\x00\x02\x00\x00\x1fa\x01\x00\xff\xe7\x60aaaaaa";

    fn expand(packed: &[u8]) -> Result<Vec<u8>, ExpandError> {
        Value::unpack(packed)?.to_vec()
    }

    #[test]
    fn format_of_compressed_values_is_stable() {
        assert_eq!(expand(STORED).unwrap(), [b'a'; 512]);
        assert_eq!((plain(b"hi"), plain(b"")), (b"\0hi".to_vec(), Vec::new()));
        assert_eq!(expand(&plain(STORED)).unwrap(), STORED);
    }

    #[test]
    fn only_long_values_that_shrink_are_compressed() {
        let mut rng = Xoshiro256PlusPlus::seed_from_u64(1);
        assert_eq!(compress(&[0; COMPRESSED_MIN_BYTES - 1]), None);
        for bytes in [COMPRESSED_MIN_BYTES, SAMPLED_MIN_BYTES - 1, SAMPLED_MIN_BYTES + 1] {
            let mut value: Vec<u8> = (0..bytes).map(|_| rng.random()).collect();
            assert_eq!(compress(&value), None);
            value[bytes / 2..].fill(7);
            assert_eq!(expand(&compress(&value).unwrap()).unwrap(), value);
        }
        assert!(compress(&vec![0; limits::REQUEST_CEILING_BYTES]).is_some());
    }

    #[test]
    fn compressed_value_that_is_cut_or_has_a_wrong_length_is_an_error() {
        for cut in 1..STORED.len() {
            assert!(expand(&STORED[..cut]).is_err(), "{cut} bytes");
        }
        for length in [0, 511, 513, 1 << 20, u32::MAX] {
            let wrong = [&[LZ4][..], &length.to_le_bytes(), &STORED[HEADER_BYTES..]].concat();
            assert!(expand(&wrong).is_err(), "{length} bytes");
        }
    }
}
