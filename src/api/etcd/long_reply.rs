//! Sends a long response while its keys are still being read, so that a larger response takes more time but
//! not more memory.
//!
//! The response is split into parts. A part either holds encoded bytes, or stands for one operation's
//! key-value pairs, which are read only when the part is sent. A gRPC message begins with its length, so the
//! pairs are read twice: first to measure them, then to send them. JSON needs only one pass.
//!
//! # Invariants
//! A reply that fails half way never looks complete: gRPC ends with an error status, and JSON with a broken
//! connection.

use std::collections::{BTreeMap, VecDeque};
use std::io::Write;

use aspen_model::messages::etcdserverpb::RangeStreamResponse;
use aspen_model::response_op::Response;
use aspen_model::{KeyValue, KvError, RangeResponse, ReplyShare, TxnResponse};
use aspen_service::read::answer::{Answer, Keys};
use aspen_store::runtime;
use aspen_store::state::query;
use bytes::Bytes;
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use prost::encoding::{WireType, encode_key, encode_varint};
use prost::{Message, Name};

use super::framing::Framed;
use super::json;
use crate::admission::output::held;

/// The longest message that gRPC clients accept.
const MESSAGE_MAX_BYTES: usize = i32::MAX as usize;

/// A long gRPC reply is read twice: first to measure its length, then to send it. Up to this many encoded
/// bytes are cached from the first pass, if the node has memory to spare, and are not read again. The limit
/// fits a page of small keys. Large values are cheaper to measure than to cache.
const KEPT_MAX_BYTES: usize = 8 * 1024 * 1024;

/// If the last encoded chunk of an operation's key-value pairs is at most this long, it is merged with the
/// encoded bytes around it. The operation's memory reservation covers such a short chunk, so it needs none of
/// its own.
const JOINED_MAX_BYTES: usize = 256;

/// Estimated bytes of JSON per key, besides the base64 of the key and value: field names, revisions, version
/// and lease. Used only to size a buffer.
const JSON_OVERHEAD_BYTES: usize = 128;

/// A reply's encoded bytes, as a stream of chunks.
pub(super) type Chunks = BoxStream<'static, Result<Bytes, KvError>>;

/// The response field that holds an operation's key-value pairs: `kvs` of a range, `prev_kv` of a put, or
/// `prev_kvs` of a delete.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Field {
    Kvs,
    PrevKv,
    PrevKvs,
}

enum Part {
    /// Bytes that are already encoded. Adjacent `Known` parts are merged to save memory, because a `Part`
    /// itself is larger than a short encoded response.
    Known(Vec<u8>),
    Bytes(Bytes),
    Protobuf(Keys, Field),
    /// Key-value pairs that are still to be read and written as JSON. The `bool` says whether the first pair
    /// has been written already.
    Json(Keys, Field, bool),
}

/// An encoded protobuf message as a sequence of parts, and its total length in bytes.
#[derive(Default)]
struct Encoded {
    parts: VecDeque<Part>,
    bytes: usize,
}

/// The key-value pairs that still have to be added to each operation's response, indexed by the operation's
/// position in the request. `next` is the index of the next operation to encode.
struct Missing<T> {
    by_operation: BTreeMap<usize, T>,
    next: usize,
}

impl<T> Missing<T> {
    fn of_next_operation(&mut self) -> Option<T> {
        self.next += 1;
        self.by_operation.remove(&(self.next - 1))
    }
}

/// Encodes a long response as one gRPC message, and returns it as a stream of chunks. Its keys are first read
/// to measure the message's length.
pub(super) fn as_grpc(answer: Answer) -> Chunks {
    let effect = answer.effect;
    let measured = async move {
        let Answer { mut response, share, missing, .. } = answer;
        let mut by_operation = BTreeMap::new();
        let mut kept_bytes_left = KEPT_MAX_BYTES;
        let mut operations = query::operations(&mut response);
        for (operation, keys) in missing {
            by_operation.insert(operation, measure(keys, operations[operation], &mut kept_bytes_left).await?);
        }
        let mut message =
            lay_out(response, |response| protobuf(response, &mut Missing { by_operation, next: 0 })).await?;
        if message.bytes > MESSAGE_MAX_BYTES {
            return Err(KvError::RangeTooLarge { max_bytes: MESSAGE_MAX_BYTES });
        }
        message.prepend(super::framing::plain_prefix(message.bytes).to_vec());
        // grpc-go ignores the status after an incomplete message, and any reset too, so only the log has the
        // reason. Do not pad the message instead: a client that takes a message before its status would
        // accept an incomplete list.
        Ok(send(message.parts, share).inspect_err(|error| {
            tracing::info!(
                "a long reply ended early, which Go clients report as \"unexpected EOF\": {error}. Read long lists in pages"
            );
        }))
    };
    stream::once(measured).try_flatten().map_err(move |error| effect.blame(error)).boxed()
}

/// Encodes a range's result as the gRPC messages of `RangeStream`. Each message has a chunk of the keys, and
/// the last one also has the header, `more` and `count`.
pub(super) fn as_grpc_stream(Answer { response, share, mut missing, .. }: Answer) -> Chunks {
    let Response::ResponseRange(last) = response else { panic!("a range was answered with {response:?}") };
    let frame = |range| Framed::of(&RangeStreamResponse { range_response: Some(range) }).into_bytes();
    let Some((_, keys)) = missing.pop() else { return stream::iter([Ok(held(frame(last), share))]).boxed() };
    let chunks = stream::try_unfold(Some((keys, last)), move |rest| async move {
        let Some((mut keys, last)) = rest else { return Ok(None) };
        loop {
            let (kvs, share) = keys.next(|kvs| kvs).await?;
            let listing = keys.listing();
            if listing.is_done() {
                let last = RangeResponse { kvs, more: listing.more(), count: listing.count(), ..last };
                return Ok(Some((held(frame(last), share), None)));
            }
            if !kvs.is_empty() {
                let chunk = RangeResponse { kvs, ..RangeResponse::default() };
                return Ok(Some((held(frame(chunk), share), Some((keys, last)))));
            }
        }
    });
    chunks.boxed()
}

/// Encodes a long response as one JSON object, and returns it as a stream of chunks. Its keys are read as the
/// stream is polled.
pub(super) fn as_json(Answer { response, share, missing, .. }: Answer) -> Chunks {
    let parts = lay_out(response, |response| {
        let mut parts = VecDeque::new();
        push_json(
            response,
            &mut Missing { by_operation: missing.into_iter().collect(), next: 0 },
            &mut parts,
        );
        send(parts, share)
    });
    stream::once(parts).try_flatten().boxed()
}

/// Runs `work`, which splits a response into parts. For a transaction it runs on a blocking thread, because a
/// transaction can have many operations.
async fn lay_out<T: Send + 'static>(
    response: Response,
    work: impl FnOnce(Response) -> T + Send + 'static,
) -> Result<T, KvError> {
    if !matches!(response, Response::ResponseTxn(_)) {
        return Ok(work(response));
    }
    runtime::blocking(|| work(response))
        .await
        .map_err(|ended| KvError::Stopping { reason: ended.to_string() })
}

fn push(parts: &mut VecDeque<Part>, part: Part) {
    match (parts.back_mut(), part) {
        (Some(Part::Known(last)), Part::Known(bytes)) => last.extend(bytes),
        (_, part) => parts.push_back(part),
    }
}

fn send(parts: VecDeque<Part>, share: ReplyShare) -> Chunks {
    let chunks = stream::try_unfold((parts, share), |(mut parts, share)| async move {
        while let Some(part) = parts.pop_front() {
            // Yield to other tasks now and then. Thousands of parts can be ready, and with a fast client this
            // task would never have to wait.
            tokio::task::coop::consume_budget().await;
            let (chunk, rest) = part.next().await?;
            if let Some(rest) = rest {
                parts.push_front(rest);
            }
            if !chunk.is_empty() {
                return Ok(Some((chunk, (parts, share))));
            }
        }
        Ok(None)
    });
    chunks.boxed()
}

impl Part {
    /// Returns the next chunk of this part, and the rest of the part if there is any.
    async fn next(self) -> Result<(Bytes, Option<Self>), KvError> {
        Ok(match self {
            Self::Known(bytes) => (bytes.into(), None),
            Self::Bytes(bytes) => (bytes, None),
            Self::Protobuf(mut keys, field) => {
                let (chunk, share) = keys.next_encoded(field.number()).await?;
                (held(chunk, share), (!keys.listing().is_done()).then_some(Self::Protobuf(keys, field)))
            }
            Self::Json(mut keys, field, has_begun) => {
                let (mut chunk, share) = keys.next(move |kvs| field.json(&kvs, has_begun)).await?;
                let has_begun = has_begun || !chunk.is_empty();
                if !keys.listing().is_done() {
                    return Ok((held(chunk, share), Some(Self::Json(keys, field, has_begun))));
                }
                field.end_json(&keys, has_begun, &mut chunk);
                (held(chunk, share), None)
            }
        })
    }
}

/// Reads through an operation's key-value pairs to find their encoded length, and sets `more` and `count` in
/// `response`. Returns that length and the parts to send. The first chunks are cached in those parts until
/// the byte budget `kept_bytes_left` is used up. The rest is read again when it is sent.
async fn measure(
    mut keys: Keys,
    response: &mut Response,
    kept_bytes_left: &mut usize,
) -> Result<Encoded, KvError> {
    let field = Field::of(response);
    let mut encoded = Encoded { parts: VecDeque::with_capacity(1), bytes: 0 };
    while !keys.listing().is_done()
        && *kept_bytes_left > 0
        && let Some((chunk, share)) = keys.next_to_keep(field.number()).await?
    {
        *kept_bytes_left = kept_bytes_left.saturating_sub(chunk.capacity());
        encoded.bytes += chunk.len();
        let is_joined = chunk.len() <= JOINED_MAX_BYTES && keys.listing().is_done();
        encoded.parts.push_back(if is_joined { Part::Known(chunk) } else { Part::Bytes(held(chunk, share)) });
    }
    if !keys.listing().is_done() {
        encoded.parts.push_back(Part::Protobuf(keys.clone(), field));
    }
    let listing = keys.measure(MESSAGE_MAX_BYTES).await?;
    encoded.bytes += listing.measured_bytes();
    query::complete(response, Vec::new(), &listing);
    Ok(encoded)
}

/// Encodes `response` as protobuf parts, taking each operation's keys from `missing`. The keys come after the
/// other fields, which is valid because protobuf allows any field order.
fn protobuf(response: Response, missing: &mut Missing<Encoded>) -> Encoded {
    let known = match response {
        Response::ResponseRange(range) => range.encode_to_vec(),
        Response::ResponsePut(put) => put.encode_to_vec(),
        Response::ResponseDeleteRange(delete) => delete.encode_to_vec(),
        Response::ResponseTxn(mut txn) => {
            let mut all = Encoded::default();
            for response in std::mem::take(&mut txn.responses).into_iter().filter_map(|op| op.response) {
                let (number, _) = in_response_op(&response);
                let op = protobuf(response, missing).into_field(number).into_field(TXN_RESPONSES_FIELD);
                all.bytes += op.bytes;
                op.parts.into_iter().for_each(|part| push(&mut all.parts, part));
            }
            all.prepend(txn.encode_to_vec());
            return all;
        }
    };
    let mut all = missing.of_next_operation().unwrap_or_default();
    all.prepend(known);
    all
}

/// The protobuf field number of `TxnResponse.responses`.
const TXN_RESPONSES_FIELD: u32 = 3;

/// Returns the protobuf field number and the JSON name under which a `ResponseOp` holds this kind of
/// response.
fn in_response_op(response: &Response) -> (u32, &'static str) {
    match response {
        Response::ResponseRange(_) => (1, "response_range"),
        Response::ResponsePut(_) => (2, "response_put"),
        Response::ResponseDeleteRange(_) => (3, "response_delete_range"),
        Response::ResponseTxn(_) => (4, "response_txn"),
    }
}

impl Encoded {
    fn prepend(&mut self, bytes: Vec<u8>) {
        self.bytes += bytes.len();
        self.parts.push_front(Part::Known(bytes));
    }

    /// Prepends the tag and the length that make this message the field `number` of an enclosing message.
    fn into_field(mut self, number: u32) -> Self {
        let mut head = Vec::new();
        encode_key(number, WireType::LengthDelimited, &mut head);
        encode_varint(self.bytes as u64, &mut head);
        self.prepend(head);
        self
    }
}

/// Appends the JSON of `response` to `parts`. Each operation's keys are taken from `missing`, and become a
/// part that reads them later.
fn push_json(response: Response, missing: &mut Missing<Keys>, parts: &mut VecDeque<Part>) {
    let text = |text: &str| Part::Known(text.into());
    if let Response::ResponseTxn(TxnResponse { header, succeeded, responses }) = response {
        push(parts, open_json(&TxnResponse { header, succeeded, responses: Vec::new() }));
        let responses: Vec<_> = responses.into_iter().filter_map(|op| op.response).collect();
        let end = if responses.is_empty() { "}" } else { "}]}" };
        for (index, response) in responses.into_iter().enumerate() {
            let (before, (_, name)) =
                (if index == 0 { ",\"responses\":[" } else { "}," }, in_response_op(&response));
            push(parts, text(&format!("{before}{{\"{name}\":")));
            push_json(response, missing, parts);
        }
        return push(parts, text(end));
    }
    push(
        parts,
        match &response {
            Response::ResponseRange(range) => open_json(range),
            Response::ResponsePut(put) => open_json(put),
            Response::ResponseDeleteRange(delete) => open_json(delete),
            Response::ResponseTxn(_) => unreachable!("a transaction was handled above"),
        },
    );
    parts.extend(missing.of_next_operation().map(|keys| Part::Json(keys, Field::of(&response), false)));
    push(parts, text("}"));
}

/// Encodes `message` as JSON without the closing brace, so that more fields can be appended. The object is
/// never empty, because each response has a header, so the next field can always start with a comma.
fn open_json<M: Message + Name>(message: &M) -> Part {
    let mut text = json::encode(&M::full_name(), &message.encode_to_vec()).to_string();
    text.pop();
    Part::Known(text.into())
}

impl Field {
    fn of(response: &Response) -> Self {
        match response {
            Response::ResponseRange(_) => Self::Kvs,
            Response::ResponsePut(_) => Self::PrevKv,
            Response::ResponseDeleteRange(_) => Self::PrevKvs,
            Response::ResponseTxn(_) => panic!("a transaction has no keys of its own"),
        }
    }

    fn number(self) -> u32 {
        match self {
            Self::Kvs | Self::PrevKv => 2,
            Self::PrevKvs => 3,
        }
    }

    fn json(self, kvs: &[KeyValue], has_begun: bool) -> Vec<u8> {
        let lengths = kvs.iter().map(|kv| (kv.key.len() + kv.value.len()) * 4 / 3 + JSON_OVERHEAD_BYTES);
        let mut text = Vec::with_capacity(lengths.sum());
        for kv in kvs {
            text.extend_from_slice(match self {
                _ if has_begun || !text.is_empty() => b",",
                Self::Kvs => b",\"kvs\":[",
                Self::PrevKv => b",\"prev_kv\":",
                Self::PrevKvs => b",\"prev_kvs\":[",
            });
            json::write_key_value(kv, &mut text);
        }
        text
    }

    fn end_json(self, keys: &Keys, has_begun: bool, text: &mut Vec<u8>) {
        if has_begun && self != Self::PrevKv {
            text.push(b']');
        }
        if self == Self::Kvs && keys.listing().more() {
            text.extend_from_slice(b",\"more\":true");
        }
        if self == Self::Kvs && keys.listing().count() > 0 {
            write!(text, ",\"count\":\"{}\"", keys.listing().count()).expect("a vector grows");
        }
    }
}
