//! A request together with the extra fields that members add when they log it, such as the leader's time.
//!
//! Programs that use the client library construct [`Request`], so adding a field to that struct would break
//! them. The extra fields are therefore encoded after the request, under protobuf field numbers that
//! `Request` reserves.

use aspen_model::{ClusterVersion, Request};
use prost::Message;

/// The protobuf field numbers of [`Trailer`].
pub(super) const TRAILER_FIELDS: [u32; 3] = [32, 33, 34];

/// The fields that members append to a request in the log. They are stored on disk, and must stay stable.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct Trailer {
    /// When the leader proposed the request, in milliseconds since 1970 and with a precision of one second.
    /// New revisions are stamped with this time until a request carries a later time. Only the leader sets
    /// this field, and only on the first requests of each second.
    #[prost(uint64, tag = "32")]
    pub proposed_at_ms: u64,
    /// The request's encoded length before compression, or zero if no value is compressed. If this field is
    /// not zero, each non-empty value that the request writes begins with a tag that says whether that value
    /// is compressed. Only the member that accepts the request sets this field.
    #[prost(uint64, tag = "33")]
    pub original_bytes: u64,
    /// A random number that distinguishes two histories of the log. A leader whose disk was rolled back may
    /// use the same term again. This number makes its first request differ from the one that it logged before
    /// the rollback, so the histories get different hashes (`lineage.rs`). The leader sets it together with
    /// `proposed_at_ms`, from cluster version 5 on.
    #[prost(fixed64, tag = "34")]
    pub salt: u64,
}

/// A request decoded from the Raft log, with the extra fields that members appended to it.
#[derive(Clone, Debug, PartialEq)]
pub struct LoggedRequest {
    /// The request. If the trailer has `original_bytes`, each value begins with a tag that says whether it is
    /// compressed.
    pub request: Request,
    /// The fields that members have added to the request. They are all zero before cluster version 4.
    pub trailer: Trailer,
}

impl LoggedRequest {
    /// The lowest cluster version at which this request may be logged.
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
