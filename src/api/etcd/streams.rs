//! Starts the handler of a streaming call, and ends its stream if the node stops, loses its standing, or
//! revokes the sender's token.

use aspen_model::AuthError;
use bytes::Bytes;
use futures::{FutureExt, StreamExt, TryStreamExt};

use super::framing::Messages;
use super::method::Streaming;
use super::outgoing::Outgoing;
use super::{Caller, Node, needs};
use crate::admission::new_streams::NEW_STREAM_WAIT_MS;
use crate::admission::open::STREAM_BYTES;
use crate::error::ApiError;
use crate::stream_end::until;

/// Starts a streaming call, which ends if this node's standing no longer allows it.
pub(super) async fn begin(
    node: Node,
    caller: &Caller,
    requests: Messages<Bytes>,
    call: &Streaming,
) -> Result<Messages<Outgoing>, ApiError> {
    let responses = tokio::select! {
        biased;
        begun = open(node.clone(), caller, requests, call) => {
            begun.map_err(|refusal| needs::reconsider(&node, caller, refusal))?
        }
        end = node.await_end(caller) => return Err(end),
    };
    if caller.row.is_download {
        return Ok(responses);
    }
    let sender = caller.credentials.clone();
    Ok(until(responses, async move { node.await_end(&sender).await }).boxed())
}

/// Runs a stream's handler, and reserves `STREAM_BYTES` of memory until its responses end or are dropped.
async fn open(
    node: Node,
    caller: &Caller,
    requests: Messages<Bytes>,
    call: &Streaming,
) -> Result<Messages<Outgoing>, ApiError> {
    let place = node.await_stream_charge(&caller.connection, STREAM_BYTES, NEW_STREAM_WAIT_MS).await?;
    let caller = node.caller_with_leader(caller).await?;
    let revocation = node.api.stopping.clone().run_until_cancelled_owned(node.revocation(&caller));
    let end = revocation.map(move |revoked| {
        drop(place);
        revoked.map_or_else(ApiError::stopping, |()| AuthError::NotAdmitted.into())
    });
    let (trace, of_requests) = (caller.trace.clone(), caller.trace.clone());
    trace.note_stream();
    let requests = requests.inspect_ok(move |message| of_requests.count_message(message.len())).boxed();
    let responses = call(node, caller, requests).await.inspect_err(|refusal| trace.note_refusal(refusal))?;
    Ok(until(responses, end).inspect_err(move |refusal| trace.count_denial(refusal)).boxed())
}
