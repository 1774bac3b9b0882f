//! Requests that show which clients and keys cause the cluster's load, and which keys take its space.

use aspen_model::json::{DuForm, DuReplyForm, TopForm, TopReplyForm};

use super::request::Repeat;
use super::{ClientError, KvClient, to_json};

impl KvClient {
    /// Makes all members measure their load for a while, by client and by prefix. It needs no quorum.
    ///
    /// # Errors
    /// See [`ClientError`]. It needs the permission to read the prefix.
    pub async fn top(&self, form: &TopForm) -> Result<TopReplyForm, ClientError> {
        self.send(self.slow_call("/top", to_json(form), Repeat::Freely)).await
    }

    /// The sizes of the keys of a prefix and of their history. The node reads all of them.
    ///
    /// # Errors
    /// See [`ClientError`]. It needs the permission to read the prefix.
    pub async fn du(&self, form: &DuForm) -> Result<DuReplyForm, ClientError> {
        self.send(self.slow_call("/du", to_json(form), Repeat::Freely)).await
    }
}
