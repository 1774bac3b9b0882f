//! A request with the fields that only the log has.
//!
//! Programs that use the client library construct [`Request`], so a new field there would break them. These
//! fields are encoded after the request instead, under numbers that it reserves.

use aspen_model::{ClusterVersion, Request};
use prost::Message;

/// The numbers of the fields of [`Trailer`].
pub(super) const TRAILER_FIELDS: [u32; 3] = [32, 33, 34];

/// What members add to a request. It is on disk, and must stay stable.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct Trailer {
    /// The second in which the leader proposed the request, in milliseconds since 1970. New revisions get this time until a request carries
    /// a later one. Only the leader sets it, on the first requests of each second.
    #[prost(uint64, tag = "32")]
    pub proposed_at_ms: u64,
    /// The request's encoded length before compression, or zero if no value is compressed. If it is not zero, each non-empty value to write
    /// begins with a tag that says whether it is compressed. Only the member that accepts the request sets it.
    #[prost(uint64, tag = "33")]
    pub original_bytes: u64,
    /// A random number that the leader sets together with `proposed_at_ms`, from cluster version 5 on. It
    /// makes the first request of a leader differ from that of a rolled-back leader with the same term
    /// (`lineage.rs`).
    #[prost(fixed64, tag = "34")]
    pub salt: u64,
}

/// A decoded entry of the log.
#[derive(Clone, Debug, PartialEq)]
pub struct LoggedRequest {
    /// The request. If the trailer has `original_bytes`, each value begins with a tag that says whether it is compressed.
    pub request: Request,
    /// The fields that members have added to the request. They are all zero before cluster version 4.
    pub trailer: Trailer,
}

impl LoggedRequest {
    /// The version that the cluster must have before this may be in its log.
    pub fn needs(&self) -> ClusterVersion {
        match self.trailer {
            Trailer { proposed_at_ms: 0, original_bytes: 0, salt: 0 } => self.request.needs(),
            Trailer { salt: 0, .. } => self.request.needs().max(ClusterVersion::FOURTH),
            _ => self.request.needs().max(ClusterVersion::FIFTH),
        }
    }
}

impl From<Request> for LoggedRequest {
    fn from(request: Request) -> Self {
        Self { request, trailer: Trailer::default() }
    }
}
