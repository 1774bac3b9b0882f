//! The HTTP header with a cluster's ID. A request names the cluster that it is for, and a response names the node's
//! cluster.

use aspen_model::ClusterId;
use hyper::header::{HeaderName, HeaderValue};

/// A cluster's ID with its encoded header value, so that requests need not encode it again.
#[derive(Clone, Debug)]
pub struct ClusterHeader {
    id: ClusterId,
    value: HeaderValue,
}

impl ClusterHeader {
    /// The header's name.
    pub const NAME: HeaderName = HeaderName::from_static("aspen-cluster-id");

    /// The header of a cluster.
    pub fn new(id: ClusterId) -> Self {
        let value = HeaderValue::try_from(id.to_string()).expect("an id is of hex digits and dashes");
        Self { id, value }
    }

    /// The id.
    pub fn id(&self) -> ClusterId {
        self.id
    }

    /// The header's value.
    pub fn value(&self) -> &HeaderValue {
        &self.value
    }
}
