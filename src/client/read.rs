//! Reads of keys and ranges.

use aspen_model::json::{Consistency, ReadForm};
use aspen_model::{KeyRange, KeyValue, RangeRequest, ReadReply, Revision};
use hyper::Method;

use crate::request::{Call, Deadline, Pending, Repeat};
use crate::{ClientError, Decoded, ENCODING, KvClient, to_json};

impl KvClient {
    /// Reads a key, linearizably.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<KeyValue>, ClientError> {
        let form = ReadForm::of_key(key.as_ref())?;
        let reply = self.send_read(&form, Deadline::after(self.inner.timeout)).await?;
        Ok(reply.range.kvs.into_iter().next())
    }

    /// Reads one page of a range, linearizably: at most [`aspen_model::limits::RANGE_MAX_KEYS`] keys, and
    /// fewer if they are large. The reply's `more` says whether keys are missing. To read a whole prefix, use
    /// [`Self::list`] or [`Self::pages`].
    ///
    /// The reply's `count` is always 0, because counting for each page would make paging quadratic. Use
    /// [`Self::count`] instead.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn range(&self, range: KeyRange) -> Result<ReadReply, ClientError> {
        self.read(range.into()).await
    }

    /// Runs any read that the HTTP API can express, which excludes sorting and filters by revision. The
    /// reply's `count` is 0 unless the request has `count_only`, as [`Self::count`] explains.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn read(&self, request: RangeRequest) -> Result<ReadReply, ClientError> {
        self.read_until(request, Deadline::after(self.inner.timeout)).await
    }

    /// Runs the read at `revision`, ignoring the revision in `request`. A `revision` of 0 means the state
    /// before the first write, although 0 in a `RangeRequest` means the newest revision.
    ///
    /// # Errors
    ///
    /// See [`ClientError`].
    pub async fn read_at(&self, request: RangeRequest, revision: Revision) -> Result<ReadReply, ClientError> {
        request.validate()?;
        let mut form = ReadForm::from_request(&request, ENCODING)?;
        form.revision = Some(revision.0);
        self.send_read(&form, Deadline::after(self.inner.timeout)).await
    }

    pub(crate) async fn read_until(
        &self,
        request: RangeRequest,
        deadline: Deadline,
    ) -> Result<ReadReply, ClientError> {
        request.validate()?;
        self.send_read(&ReadForm::from_request(&request, ENCODING)?, deadline).await
    }

    fn send_read<'a>(&'a self, form: &'a ReadForm, deadline: Deadline) -> Pending<'a, ReadReply> {
        Box::pin(async move {
            let call = Call::new(Method::POST, "/read", to_json(form), Repeat::Concurrently, deadline);
            let call = Call { is_local: form.consistency == Consistency::Stale, ..call };
            let Decoded(reply): Decoded<ReadReply> = self.inner.http.call(&call).await?;
            self.note_revision(reply.revision);
            Ok(reply)
        })
    }
}
