//! Request IDs, which appear both in a response and in the node's log.
//!
//! A client may send an ID, to match its own log with the node's. Otherwise, the node generates one if the
//! request fails.

use std::sync::atomic::{AtomicU64, Ordering};

use axum::http::{HeaderMap, HeaderName, HeaderValue};

/// Maximum length of a request ID that a client sends. It is limited because the ID is logged and returned in
/// the response.
const REQUEST_ID_MAX_BYTES: usize = 64;

/// The header that carries the ID, in a request and in its response.
pub(crate) const HEADER: HeaderName = HeaderName::from_static("x-request-id");

/// The ID of one request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct RequestId(pub(super) HeaderValue);

impl RequestId {
    /// The ID that the client has sent, if it is short and printable enough to be logged.
    pub(crate) fn sent(headers: &HeaderMap) -> Option<Self> {
        let value = headers.get(HEADER)?;
        let is_fit = (1..=REQUEST_ID_MAX_BYTES).contains(&value.len())
            && value.as_bytes().iter().all(u8::is_ascii_graphic);
        is_fit.then(|| Self(value.clone()))
    }

    /// Generates an ID that is unique in this process.
    pub(crate) fn new() -> Self {
        static NEXT: AtomicU64 = AtomicU64::new(1);
        let number = NEXT.fetch_add(1, Ordering::Relaxed);
        let name = format!("{}-{number}", std::process::id());
        Self(HeaderValue::from_str(&name).expect("digits and a dash can stand in a header"))
    }

    pub(crate) fn as_str(&self) -> &str {
        self.0.to_str().expect("a name is of visible ASCII")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sent(value: &[u8]) -> Option<RequestId> {
        let mut headers = HeaderMap::new();
        headers.insert(HEADER, HeaderValue::from_bytes(value).unwrap());
        RequestId::sent(&headers)
    }

    #[test]
    fn a_name_that_can_stand_in_a_log_is_kept() {
        assert_eq!(sent(b"deploy/7").unwrap().as_str(), "deploy/7");
        assert!(sent(&[b'a'; REQUEST_ID_MAX_BYTES]).is_some());
    }

    #[test]
    fn a_name_that_is_empty_too_long_or_not_of_visible_ascii_is_left_out() {
        let long = [b'a'; REQUEST_ID_MAX_BYTES + 1];
        for unfit in [&b""[..], b"two words", "\u{e9}".as_bytes(), b"a\tb", &long] {
            assert_eq!(sent(unfit), None, "{unfit:?}");
        }
    }

    #[test]
    fn new_names_differ() {
        assert_ne!(RequestId::new(), RequestId::new());
    }
}
