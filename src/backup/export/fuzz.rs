//! The fuzz target for the files of `aspen export`.

use aspen_model::KeyValue;
use bytes::Bytes;
use futures::FutureExt;

use super::{Parsed, parse, write};

const READY: &str = "the rows of a file wait for nothing";

/// Parses `input` as an export file, and returns whether it is valid. For a valid file, asserts that all keys
/// have the file's prefix, and that exporting them again keeps the same content.
pub fn export_file(input: &[u8]) -> bool {
    let Ok(Parsed { prefix, rows, .. }) = parse(input) else { return false };
    let export = write(&prefix, rows).now_or_never().expect(READY).expect("a small file can be exported");
    assert!(content(input) == content(export.json.as_bytes()), "an export changes on its way");
    true
}

fn content(file: &[u8]) -> (Bytes, Vec<KeyValue>) {
    let Parsed { prefix, mut rows, .. } = parse(file).expect("the file is valid");
    let next = || rows.pop().now_or_never().expect(READY).expect("parsed rows can be read");
    let rows = Vec::from_iter(std::iter::from_fn(next));
    assert!(
        rows.iter().all(|row| !row.key.is_empty() && row.key.starts_with(&prefix)),
        "a key is out of range"
    );
    (prefix, rows)
}

/// Returns the fuzzer's seed files, which have text and binary values, and are encoded in UTF-8 and in
/// UTF-16.
pub fn export_seeds() -> Vec<(&'static str, Vec<u8>)> {
    let json = r#"{"prefix": "a/", "keys": [{"key": "a/text", "value": "one\n"}, {"key": "a/icon", "value": {"base64": "AP8="}}]}"#;
    let wide = [0xfeff].into_iter().chain(json.encode_utf16()).flat_map(u16::to_le_bytes);
    vec![("utf-8", json.into()), ("utf-16", wide.collect())]
}
