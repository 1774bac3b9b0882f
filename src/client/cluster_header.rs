//! The HTTP header `aspen-cluster-id`. In a request, it names the cluster that the client expects. In a
//! response, it names the cluster that the node belongs to.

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

    /// Encodes the cluster ID `id` as a header value.
    pub fn new(id: ClusterId) -> Self {
        let value = HeaderValue::try_from(id.to_string()).expect("an id is of hex digits and dashes");
        Self { id, value }
    }

    /// The cluster ID that this header carries.
    pub fn id(&self) -> ClusterId {
        self.id
    }

    /// The header's value.
    pub fn value(&self) -> &HeaderValue {
        &self.value
    }
}
