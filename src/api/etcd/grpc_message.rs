//! Percent-encodes the `grpc-message` header exactly as etcd does, because some clients compare the header
//! without decoding it.
//!
//! etcd's Go library escapes only `%` and bytes that are not printable ASCII. tonic also escapes spaces and
//! some punctuation.

use axum::http::{HeaderMap, HeaderValue};
use percent_encoding::{AsciiSet, CONTROLS, percent_decode, percent_encode};
use tonic::Status;

/// The ASCII characters that Go's gRPC library percent-encodes in an error message: control characters and
/// `%`.
const ESCAPED: &AsciiSet = &CONTROLS.add(b'%');

/// Re-encodes the `grpc-message` in `headers` (or trailers), if there is one, from tonic's percent-encoding
/// to that of Go's gRPC library.
pub(crate) fn escape_as_go(headers: &mut HeaderMap) {
    let Some(header) = headers.get_mut(Status::GRPC_MESSAGE) else { return };
    let text: Vec<u8> = percent_decode(header.as_bytes()).collect();
    // HTTP/2 forbids white space around a header's value.
    let escaped = percent_encode(text.trim_ascii(), ESCAPED).to_string();
    *header = HeaderValue::try_from(escaped).expect("the escaped text is printable ASCII");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_percent_signs_and_unprintable_bytes_are_escaped() {
        for (text, header) in [
            ("etcdserver: invalid auth token", "etcdserver: invalid auth token"),
            (r#""leader" field <#?> {`a`}"#, r#""leader" field <#?> {`a`}"#),
            ("100%20 é\n\x7f.", "100%2520 %C3%A9%0A%7F."),
            (" key ", "key"),
        ] {
            let mut headers = HeaderMap::new();
            Status::unknown(text).add_header(&mut headers).unwrap();
            escape_as_go(&mut headers);
            assert_eq!(headers[Status::GRPC_MESSAGE], header);
        }
    }
}
