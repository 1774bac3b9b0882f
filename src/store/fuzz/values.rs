//! The fuzz target for compressed values.

use aspen_model::Request;

use super::Seeds;
use crate::apply::compression::{encode_compressed, expand};
use crate::files::format::packed::{COMPRESSED_MIN_BYTES, Value};
use crate::mvcc::encoding::decode_request;

/// Fuzzes value compression in two ways. First, the input is repeated to form a client's value, which must
/// survive compression and decompression. Second, the input is parsed as a stored value with its compression
/// tag. If that decompresses, the result must not depend on what the output buffer held before.
pub fn compressed_value(input: &[u8]) -> bool {
    let long: Vec<u8> = input.iter().copied().cycle().take(input.len() + COMPRESSED_MIN_BYTES).collect();
    let put = Request::put("k", long);
    if let Ok(proposal) = encode_compressed(&put) {
        assert_eq!(decode_request(&proposal).and_then(expand), Ok(put.into()), "a value changes on its way");
    }
    let Ok(value) = Value::unpack(input) else { return false };
    let Ok(original) = value.to_vec() else { return false };
    let mut used = vec![0xa5; value.len()];
    value.write_to(&mut used).expect("it has expanded before");
    assert!(used == original, "an expanded value shows what its buffer held before");
    true
}

/// Valid inputs for the fuzzer to start from: tagged values, both compressed and uncompressed.
pub fn value_seeds() -> Seeds {
    vec![
        ("lz4", b"\x01\x00\x02\x00\x00\x1fa\x01\x00\xff\xe7\x60aaaaaa".to_vec()),
        ("plain", b"\0hi".to_vec()),
    ]
}
