//! The log's own request type, which carries a write from the API's handler through the service and the log
//! to the state machine.
//!
//! Programs that use the client library construct [`Request`], so it can get no new field and no new
//! operation. Both go into the [`Trailer`], which is encoded after the request, under protobuf field numbers
//! that `Request` reserves. An empty trailer has no bytes.

use std::ops::Range;

use aspen_model::request::Op;
use aspen_model::{ClusterVersion, KvError, Request};
use prost::Message;

/// The protobuf field numbers that `Request` reserves for [`Trailer`].
pub(super) const TRAILER_FIELDS: Range<u32> = 32..100;

/// The fields that members append to a request in the log. They are stored on disk, and must stay stable.
#[derive(Clone, PartialEq, Eq, Message)]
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

/// A write on its way to the Raft log, or decoded from it.
#[derive(Clone, Debug, PartialEq)]
pub struct LoggedRequest {
    /// The request. If the trailer has `original_bytes`, each value begins with a tag that says whether it is
    /// compressed.
    pub request: Request,
    /// The fields that members have added to the request. They are all zero before cluster version 4.
    pub trailer: Trailer,
}

/// The kind of a write. Code that must decide something for each kind matches on this enum, so the compiler
/// finds that code when a kind is added.
#[derive(Clone, Copy, Debug)]
pub enum Operation<'a> {
    /// One of the operations that [`Request`] can hold. A write of any other kind has no `request.op`.
    Released(&'a Op),
}

impl LoggedRequest {
    /// Returns the write's operation, or `None` if it has none that this build knows.
    pub(super) fn known_operation(&self) -> Option<Operation<'_>> {
        self.request.op.as_ref().map(Operation::Released)
    }

    /// Returns the write's operation.
    ///
    /// # Panics
    /// If it has none. Both [`Self::validate`] and the log's decoder refuse such a write.
    pub fn operation(&self) -> Operation<'_> {
        self.known_operation().expect("a request is validated before it is used")
    }

    /// Checks a write whose values are not compressed. The member that accepts a write calls this, and so
    /// does the leader if the write was forwarded.
    ///
    /// # Errors
    /// Those of [`Request::validate`].
    pub fn validate(&self) -> Result<(), KvError> {
        match self.known_operation() {
            Some(Operation::Released(_)) | None => self.request.validate(),
        }
    }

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
