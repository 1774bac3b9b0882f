//! Splits the request body of a gRPC stream into its messages.
//!
//! A part of a message can wait on each of thousands of streams. A long message, such as a watch of a long key, therefore
//! takes its memory from that for bodies, and must arrive in time.

use axum::body::Body;
use bytes::{Bytes, BytesMut};
use futures::{FutureExt, StreamExt, stream};
use http_body_util::BodyExt;
use tonic::Status;

use super::Etcd;
use super::framing::{Messages, PREFIX_BYTES};
use crate::middleware::body::BodyBudget;
use crate::refusal::Refusal;

/// Longest message that takes no memory that is counted.
const SHORT_MAX_BYTES: usize = 16 * 1024;

struct Reader {
    etcd: Etcd,
    body: Body,
    /// What has arrived after the last message.
    rest: Bytes,
}

pub(super) fn messages(etcd: Etcd, body: Body) -> Messages<Bytes> {
    let messages = stream::try_unfold(Reader { etcd, body, rest: Bytes::new() }, |mut reader| async move {
        Ok(reader.next().await?.map(|message| (message, reader)))
    });
    messages.boxed()
}

impl Reader {
    async fn next(&mut self) -> Result<Option<Bytes>, Refusal> {
        if !self.fill(PREFIX_BYTES).await? {
            return if self.rest.is_empty() { Ok(None) } else { Err(cut_off()) };
        }
        let (bytes, max_bytes) = (
            super::framing::framed_bytes(&self.rest).unwrap_or(0),
            super::framing::framed_max_bytes(&self.etcd),
        );
        if bytes > max_bytes {
            return Err(super::framing::too_long(bytes, max_bytes).into());
        }
        if bytes > SHORT_MAX_BYTES {
            self.fill_long(bytes).boxed().await?;
        } else if !self.fill(bytes).await? {
            return Err(cut_off());
        }
        // A copy, because a watch keeps its keys, and a slice would keep a buffer of the connection.
        let framed = Bytes::copy_from_slice(&self.rest[..bytes]);
        self.rest = self.rest.slice(bytes..);
        Ok(Some(super::framing::unframe(framed, max_bytes).await?))
    }

    async fn fill_long(&mut self, bytes: usize) -> Result<(), Refusal> {
        let _held = BodyBudget::reserve(&self.etcd, bytes).await?;
        match tokio::time::timeout(self.etcd.bounds.request_timeout, self.fill(bytes)).await {
            Ok(is_filled) => is_filled?.then_some(()).ok_or_else(cut_off),
            Err(_) => {
                Err(Status::deadline_exceeded("timed out waiting for the rest of a stream message").into())
            }
        }
    }

    /// Reads until so many bytes are there. Returns false if the body ends before.
    async fn fill(&mut self, bytes: usize) -> Result<bool, Refusal> {
        while self.rest.len() < bytes {
            let Some(frame) = self.body.frame().await else { return Ok(false) };
            let frame = frame.map_err(|error| Status::cancelled(error.to_string()))?;
            let Ok(data) = frame.into_data() else { continue };
            self.rest = if self.rest.is_empty() {
                data
            } else {
                let mut joined = BytesMut::from(std::mem::take(&mut self.rest));
                joined.extend_from_slice(&data);
                joined.freeze()
            };
        }
        Ok(true)
    }
}

fn cut_off() -> Refusal {
    Status::internal("the stream ended in the middle of a message").into()
}
