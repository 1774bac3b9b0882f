//! Splits the request body of a gRPC stream into its messages.
//!
//! Thousands of streams can each hold an incomplete message. A long message, such as a watch of a long key, is therefore
//! charged to the input account, and must arrive in time. It holds that memory until its handler has dropped it.

use axum::body::Body;
use bytes::Bytes;
use futures::{FutureExt, StreamExt, stream};
use tonic::Status;

use super::framing::{self, Messages, PREFIX_BYTES, SHORT_MAX_BYTES, unframe, unframe_cheaply};
use super::{Credentials, Etcd};
use crate::admission::body::read_beyond;
use crate::admission::open::Priority;
use crate::admission::output;
use crate::admission::stalls::{self, STEP_BYTES};
use crate::refusal::Refusal;

struct Reader {
    etcd: Etcd,
    sender: Credentials,
    body: Body,
    /// What has arrived after the last message.
    rest: Bytes,
}

pub(super) fn messages(etcd: Etcd, sender: Credentials, body: Body) -> Messages<Bytes> {
    let messages =
        stream::try_unfold(Reader { etcd, sender, body, rest: Bytes::new() }, |mut reader| async move {
            Ok(reader.next().await?.map(|message| (message, reader)))
        });
    messages.boxed()
}

impl Reader {
    async fn next(&mut self) -> Result<Option<Bytes>, Refusal> {
        if !self.fill(PREFIX_BYTES).await? {
            return if self.rest.is_empty() { Ok(None) } else { Err(cut_off()) };
        }
        let (bytes, max_bytes) =
            (framing::framed_bytes(&self.rest).unwrap_or(0), framing::framed_max_bytes(&self.etcd));
        if bytes > max_bytes {
            return Err(framing::too_long(bytes, max_bytes).into());
        }
        if bytes <= SHORT_MAX_BYTES {
            let _partial = (self.rest.len() < bytes)
                .then(|| self.etcd.open.charge(&self.sender.connection, Priority::Stream, bytes))
                .transpose()?;
            if !self.fill(bytes).await? {
                return Err(cut_off());
            }
            // A copy, because a watch keeps its keys, and a slice would keep a buffer of the connection.
            if let Some(message) = unframe_cheaply(&Bytes::copy_from_slice(&self.rest[..bytes])).await {
                self.rest = self.rest.slice(bytes..);
                return Ok(Some(message));
            }
        }
        self.next_long(bytes, max_bytes).boxed().await.map(Some)
    }

    async fn next_long(&mut self, bytes: usize, max_bytes: usize) -> Result<Bytes, Refusal> {
        // A compressed message may grow to any length that is allowed.
        let needed = if self.rest[0] == 0 { bytes } else { max_bytes };
        let mut held =
            self.etcd.input.large.reserve(&self.etcd, &self.sender, needed, self.rest.len()).await?;
        let (etcd, sender) = (self.etcd.clone(), self.sender.clone());
        while self.rest.len() < bytes {
            tokio::select! {
                biased;
                filled = self.fill_in_time(bytes.min(self.rest.len() + STEP_BYTES)) => filled?,
                error = stalls::must_give_way(&etcd, &sender, true) => return Err(error.into()),
            }
        }
        let framed = self.rest.slice(..bytes);
        // A slice would keep all of the message.
        self.rest = Bytes::copy_from_slice(&self.rest[bytes..]);
        let message = unframe(&self.etcd, framed, max_bytes).await?;
        held.keep(message.len());
        Ok(output::held(message, held))
    }

    async fn fill_in_time(&mut self, bytes: usize) -> Result<(), Refusal> {
        match tokio::time::timeout(self.etcd.bounds.request_timeout, self.fill(bytes)).await {
            Ok(is_filled) => is_filled?.then_some(()).ok_or_else(cut_off),
            Err(_) => {
                Err(Status::deadline_exceeded("timed out waiting for the rest of a stream message").into())
            }
        }
    }

    /// Reads until `rest` has at least `bytes` bytes. Returns false if the body ends first.
    async fn fill(&mut self, bytes: usize) -> Result<bool, Refusal> {
        let read = read_beyond(&mut self.body, &mut self.rest, bytes - 1).await;
        read.map_err(|error| Status::cancelled(error.to_string()))?;
        Ok(self.rest.len() >= bytes)
    }
}

fn cut_off() -> Refusal {
    Status::internal("the stream ended in the middle of a message").into()
}
