//! Requests that show which clients and keys cause the cluster's load, and which keys take its space.

use aspen_model::json::{DuForm, DuReplyForm, TopForm, TopReplyForm};

use super::Admin;
use crate::request::Repeat;
use crate::{ClientError, to_json};

impl Admin<'_> {
    /// Makes all members measure their load for the duration in `form`, broken down by client and by key
    /// prefix. This works without a quorum.
    ///
    /// # Errors
    ///
    /// See [`ClientError`]. The caller needs read permission on the prefix in `form`.
    pub async fn top(self, form: &TopForm) -> Result<TopReplyForm, ClientError> {
        self.client.send(self.slow_call("/top", to_json(form), Repeat::Freely)).await
    }

    /// Returns how much space the keys under a prefix and their history take. The node reads all of those
    /// keys to compute this.
    ///
    /// # Errors
    ///
    /// See [`ClientError`]. The caller needs read permission on the prefix in `form`.
    pub async fn du(self, form: &DuForm) -> Result<DuReplyForm, ClientError> {
        self.client.send(self.slow_call("/du", to_json(form), Repeat::Freely)).await
    }
}
