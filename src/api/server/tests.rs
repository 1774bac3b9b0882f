//! The reader in front of h2, with h2 itself as the judge of what comes out.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::time::Duration;

use aspen_store::memory::MemorySizes;
use axum::http::uri::Authority;
use bytes::Bytes;
use http_body_util::{BodyExt, Empty, Full};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper::{Request, Response};
use hyper_util::rt::{TokioExecutor, TokioIo};
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::HTTP2_PREFACE;
use super::authority::put_integer;
use super::frames::{
    BLOCK_MAX_BYTES, CONTINUATION, DATA, END_HEADERS, END_STREAM, FrameFilter, HEADERS, Head, PADDED,
    PRIORITY,
};
use super::http2::{self, Reader, UNAUTHENTICATED_BURST_BYTES, UNAUTHENTICATED_PAUSE_MS};

const RST_STREAM: u8 = 0x3;
const SETTINGS: u8 = 0x4;
const GOAWAY: u8 = 0x7;

/// `:method POST`, `:scheme http` and `:path /`.
const POST: [u8; 3] = [0x83, 0x86, 0x84];

fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let mut frame = Vec::new();
    Head { length: payload.len(), kind, flags, stream }.put(&mut frame);
    frame.extend_from_slice(payload);
    frame
}

fn connection_start() -> Vec<u8> {
    [&HTTP2_PREFACE[..], &frame(SETTINGS, 0, 0, &[])].concat()
}

fn filtered(input: &[u8], chunk_bytes: usize) -> Vec<u8> {
    let (mut filter, mut output) = (FrameFilter::new(), Vec::new());
    for chunk in input.chunks(chunk_bytes) {
        if filter.try_skip(chunk.len()) {
            output.extend_from_slice(chunk);
        } else {
            filter.filter(chunk, &mut output);
        }
    }
    output
}

/// A field, with the choices that an encoder has.
#[derive(Clone, Debug)]
struct Field {
    name: &'static str,
    value: Vec<u8>,
    /// The first byte of a literal: with indexing, without, or never indexed.
    kind: u8,
    uses_entry: bool,
    /// Where the name comes from: 0 for a literal, 1 for the static table, 2 for the dynamic one.
    name_source: u8,
    is_huffman: bool,
}

#[derive(Clone, Debug)]
struct Call {
    table_size: Option<u32>,
    authority: Field,
    headers: Vec<Field>,
    trailers: Vec<Field>,
    padding: Option<u8>,
    has_priority: bool,
    fragment_bytes: usize,
}

/// An HPACK encoder that keeps its table exactly as RFC 7541 says.
struct Encoder {
    table: VecDeque<(&'static str, Vec<u8>)>,
    table_size: usize,
}

impl Encoder {
    fn evict(&mut self) {
        let size = |(name, value): &(&str, Vec<u8>)| name.len() + value.len() + 32;
        while self.table.iter().map(size).sum::<usize>() > self.table_size {
            self.table.pop_back();
        }
    }

    fn index(&self, field: &Field, value: Option<&[u8]>) -> Option<u32> {
        let matches =
            |entry: &(&str, Vec<u8>)| entry.0 == field.name && value.is_none_or(|value| entry.1 == value);
        self.table.iter().rposition(matches).map(|age| 62 + u32::try_from(age).unwrap())
    }

    fn encode(&mut self, field: &Field, block: &mut Vec<u8>) {
        let in_static = (field.name == ":authority").then_some(1);
        let entry = self.index(field, Some(&field.value)).or(in_static.filter(|_| field.value.is_empty()));
        if let Some(index) = entry.filter(|_| field.uses_entry) {
            return put_integer(block, 0x80, 0x7f, index);
        }
        let name = [None, in_static, self.index(field, None)][usize::from(field.name_source)];
        put_integer(block, field.kind, if field.kind == 0x40 { 0x3f } else { 0x0f }, name.unwrap_or(0));
        for text in [field.name.as_bytes(), &field.value].into_iter().skip(usize::from(name.is_some())) {
            let mut coded = Vec::new();
            httlib_huffman::encode(text, &mut coded).unwrap();
            let (kind, text) = if field.is_huffman { (0x80, &coded[..]) } else { (0, text) };
            put_integer(block, kind, 0x7f, u32::try_from(text.len()).unwrap());
            block.extend_from_slice(text);
        }
        if field.kind == 0x40 {
            self.table.push_front((field.name, field.value.clone()));
            self.evict();
        }
    }

    fn frames_of(&mut self, call: &Call, stream: u32) -> Vec<u8> {
        let (mut headers, mut trailers) = (Vec::new(), Vec::new());
        if let Some(size) = call.table_size {
            put_integer(&mut headers, 0x20, 0x1f, size);
            self.table_size = size as usize;
            self.evict();
        }
        headers.extend(POST);
        for field in [&call.authority].into_iter().chain(&call.headers) {
            self.encode(field, &mut headers);
        }
        for field in &call.trailers {
            self.encode(field, &mut trailers);
        }
        let data = [frame(DATA, 0, stream, b""), frame(DATA, 0, stream, b"body")].concat();
        [call.framed(&headers, 0, stream), data, call.framed(&trailers, END_STREAM, stream)].concat()
    }
}

impl Call {
    fn framed(&self, block: &[u8], mut flags: u8, stream: u32) -> Vec<u8> {
        let (first, rest) = block.split_at(self.fragment_bytes.min(block.len()));
        let mut payload = Vec::from_iter(self.padding);
        if self.has_priority {
            flags |= PRIORITY;
            payload.extend([0, 0, 0, 0, 16]);
        }
        payload.extend(first);
        if let Some(padding) = self.padding {
            flags |= PADDED;
            payload.resize(payload.len() + usize::from(padding), 0);
        }
        let end = |is_last| if is_last { END_HEADERS } else { 0 };
        let mut frames = frame(HEADERS, flags | end(rest.is_empty()), stream, &payload);
        let mut fragments = rest.chunks(self.fragment_bytes);
        while let Some(fragment) = fragments.next() {
            frames.extend(frame(CONTINUATION, end(fragments.len() == 0), stream, fragment));
        }
        frames
    }

    fn expected(&self) -> Seen {
        let fields = |fields: &[Field]| sorted(fields.iter().map(|field| (field.name, &field.value[..])));
        let authority = Authority::try_from(&self.authority.value[..]).ok().map(|valid| valid.to_string());
        Seen { authority, headers: fields(&self.headers), trailers: fields(&self.trailers) }
    }
}

/// A request as a handler sees it.
#[derive(Debug, PartialEq)]
struct Seen {
    authority: Option<String>,
    headers: Vec<(String, Vec<u8>)>,
    trailers: Vec<(String, Vec<u8>)>,
}

fn sorted<'a>(fields: impl Iterator<Item = (&'a str, &'a [u8])>) -> Vec<(String, Vec<u8>)> {
    let mut fields: Vec<_> = fields.map(|(name, value)| (name.to_owned(), value.to_vec())).collect();
    fields.sort();
    fields
}

async fn seen(request: Request<Incoming>) -> Seen {
    let fields =
        |map: &hyper::HeaderMap| sorted(map.iter().map(|(name, value)| (name.as_str(), value.as_bytes())));
    let (head, body) = request.into_parts();
    let body = body.collect().await.unwrap();
    let trailers = body.trailers().map(fields).unwrap_or_default();
    assert_eq!(body.to_bytes(), "body");
    Seen {
        authority: head.uri.authority().map(ToString::to_string),
        headers: fields(&head.headers),
        trailers,
    }
}

/// Sends the calls to h2, which gets at most `read_bytes` in each read.
async fn serve(calls: &[Call], read_bytes: usize) -> Vec<Seen> {
    let (mut client, server) = tokio::io::duplex(read_bytes);
    let (sender, mut requests) = mpsc::unbounded_channel();
    let service = service_fn(move |request| {
        let sender = sender.clone();
        async move {
            sender.send(seen(request).await).unwrap();
            Ok::<_, Infallible>(Response::new(Empty::<Bytes>::new()))
        }
    });
    let stream = tokio::io::join(Reader::new(server, Default::default(), None), tokio::io::sink());
    tokio::spawn(
        http2::builder(TokioExecutor::new(), &MemorySizes::LARGEST)
            .serve_connection(TokioIo::new(stream), service),
    );
    client.write_all(&connection_start()).await.unwrap();
    let (mut encoder, mut all) = (Encoder { table: VecDeque::new(), table_size: 4_096 }, Vec::new());
    for (call, stream) in calls.iter().zip((1..).step_by(2)) {
        client.write_all(&encoder.frames_of(call, stream)).await.unwrap();
        let request = tokio::time::timeout(Duration::from_secs(1), requests.recv()).await;
        all.push(request.expect("h2 accepts the request").expect("the connection is open"));
    }
    all
}

fn field(
    names: &'static [&'static str],
    value: impl Strategy<Value = Vec<u8>>,
) -> impl Strategy<Value = Field> {
    (select(names), value, select(&[0x40_u8, 0x40, 0x00, 0x10][..]), any::<bool>(), 0..3_u8, any::<bool>())
        .prop_map(|(name, value, kind, uses_entry, name_source, is_huffman)| Field {
            name,
            value,
            kind,
            uses_entry,
            name_source,
            is_huffman,
        })
}

fn call() -> impl Strategy<Value = Call> {
    const KNOWN: &[&str] =
        &["", "a:1", "[::1]:2379", "#initially=[http://a:1]", "a:1,b:2", "/run/s", "%2Frun"];
    let authority = prop_oneof![
        12 => select(KNOWN).prop_map(Vec::from),
        2 => vec(any::<u8>(), 0..20),
        2 => "[a-z0-9.:-]{1,30}".prop_map(Vec::from),
        // It empties the client's table.
        1 => Just(vec![b'/'; 4_100]),
    ];
    let value =
        || prop_oneof![8 => "[ab]{0,2}".prop_map(Vec::from), 1 => (0..700_usize).prop_map(|n| vec![b'v'; n])];
    let fields = |count| vec(field(&["k", "token", "x-authority"], value()), 0..count);
    let table_size = proptest::option::weighted(0.05, prop_oneof![0..200_u32, Just(4_096)]);
    let framing = (any::<Option<u8>>(), any::<bool>(), prop_oneof![3..40_usize, Just(10_000)]);
    (table_size, field(&[":authority"], authority), fields(8), fields(2), framing).prop_map(
        |(table_size, authority, headers, trailers, (padding, has_priority, fragment_bytes))| Call {
            table_size,
            authority,
            headers,
            trailers,
            padding,
            has_priority,
            fragment_bytes,
        },
    )
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn handlers_see_every_field_as_sent_except_an_invalid_authority(
        calls in vec(call(), 1..40),
        read_bytes in prop_oneof![5..50_usize, Just(100_000)],
    ) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
        let expected: Vec<_> = calls.iter().map(Call::expected).collect();
        prop_assert_eq!(runtime.block_on(serve(&calls, read_bytes)), expected);
    }

    #[test]
    fn corrupt_input_gives_the_same_output_however_it_is_split(
        calls in vec(call(), 1..6),
        changes in vec(any::<(prop::sample::Index, u8)>(), 1..8),
        chunk_bytes in 1..30_usize,
    ) {
        let mut encoder = Encoder { table: VecDeque::new(), table_size: 4_096 };
        let mut frames: Vec<u8> = calls.iter().flat_map(|call| encoder.frames_of(call, 1)).collect();
        for (index, byte) in changes {
            *index.get_mut(&mut frames) = byte;
        }
        let input = [connection_start(), frames].concat();
        let output = filtered(&input, input.len());
        // Only the heads of frames are ever added.
        prop_assert!(output.len() <= input.len() + 9 * (1 + input.len() / 16_384));
        prop_assert_eq!(filtered(&input, chunk_bytes), output);
    }
}

proptest! {
    #[test]
    fn any_bytes_as_a_block_or_as_a_huffman_authority_never_grow(bytes in vec(any::<u8>(), 0..100)) {
        let authority = [&[0x41, 0x80 | u8::try_from(bytes.len()).unwrap()][..], &bytes].concat();
        for block in [bytes, authority] {
            let input = [connection_start(), frame(HEADERS, END_HEADERS | END_STREAM, 1, &block)].concat();
            prop_assert!(filtered(&input, input.len()).len() <= input.len());
        }
    }
}

/// The kind of frame with which h2, without the reader in front of it, answers a request.
async fn answer_of_plain_h2(authority: &str, empty_frames: usize) -> u8 {
    let (mut client, server) = tokio::io::duplex(1 << 16);
    let service = service_fn(|request: Request<Incoming>| async {
        request.into_body().collect().await.map(|_| Response::new(Empty::<Bytes>::new()))
    });
    tokio::spawn(
        http2::builder(TokioExecutor::new(), &MemorySizes::LARGEST)
            .serve_connection(TokioIo::new(server), service),
    );
    let block = [&POST[..], &[0x41, u8::try_from(authority.len()).unwrap()], authority.as_bytes()].concat();
    let input = [
        connection_start(),
        frame(HEADERS, END_HEADERS, 1, &block),
        frame(DATA, 0, 1, b"").repeat(empty_frames),
        frame(DATA, END_STREAM, 1, b"body"),
    ];
    client.write_all(&input.concat()).await.unwrap();
    loop {
        let mut head = [0; 9];
        tokio::time::timeout(Duration::from_secs(1), client.read_exact(&mut head)).await.unwrap().unwrap();
        if matches!(head[3], HEADERS | RST_STREAM | GOAWAY) {
            return head[3];
        }
        client.read_exact(&mut vec![0; usize::from(u16::from_be_bytes([head[1], head[2]]))]).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn plain_h2_still_refuses_what_the_filter_removes() {
    assert_eq!(answer_of_plain_h2("a:1", 0).await, HEADERS);
    for authority in ["/run/etcd.sock", "#initially=[http://a:1]"] {
        assert_eq!(answer_of_plain_h2(authority, 0).await, RST_STREAM, "{authority}");
    }
    assert_eq!(answer_of_plain_h2("a:1", 200).await, GOAWAY);
}

#[test]
fn requests_without_a_body_pass_byte_for_byte() {
    // The requests of RFC 7541, C.4.
    let blocks: [&[u8]; 3] = [
        b"\x82\x86\x84\x41\x8c\xf1\xe3\xc2\xe5\xf2\x3a\x6b\xa0\xab\x90\xf4\xff",
        b"\x82\x86\x84\xbe\x58\x86\xa8\xeb\x10\x64\x9c\xbf",
        b"\x82\x87\x85\xbf\x40\x88\x25\xa8\x49\xe9\x5b\xa9\x7d\x7f\x89\x25\xa8\x49\xe9\x5b\xb8\xe8\xb4\xbf",
    ];
    let mut input = connection_start();
    for (block, stream) in blocks.into_iter().zip([1, 3, 5]) {
        input.extend(frame(HEADERS, END_HEADERS | END_STREAM, stream, block));
    }
    input.extend(frame(HEADERS, END_STREAM, 7, &[0x82; 16_384]));
    input.extend(frame(CONTINUATION, END_HEADERS, 7, &[0x82]));
    assert_eq!(filtered(&input, 7), input);
}

#[tokio::test(start_paused = true)]
async fn malformed_or_endless_header_block_ends_the_connection_with_goaway() {
    let opened = frame(HEADERS, 0, 1, &POST);
    for (what, frames) in [
        (
            "empty fragments",
            [opened.clone(), frame(CONTINUATION, 0, 1, &[]).repeat(BLOCK_MAX_BYTES / 9)].concat(),
        ),
        ("large fragments", [opened.clone(), frame(CONTINUATION, 0, 1, &[0x82; 16_384]).repeat(4)].concat()),
        ("another frame in between", [opened.clone(), frame(DATA, 0, 1, b"x")].concat()),
        ("another stream", [opened.clone(), frame(CONTINUATION, END_HEADERS, 3, &[])].concat()),
        ("too much padding", frame(HEADERS, END_HEADERS | PADDED, 1, &[2, 0x82])),
        ("a short priority", frame(HEADERS, END_HEADERS | PRIORITY, 1, &[0; 4])),
        ("a short string", frame(HEADERS, END_HEADERS, 1, &[0x41, 5, b'a'])),
        ("an index beyond the table", frame(HEADERS, END_HEADERS, 1, &[0xff, 0x7f])),
        ("an endless integer", frame(HEADERS, END_HEADERS, 1, &[0xff; 9])),
    ] {
        let (mut client, server) = tokio::io::duplex(2 * BLOCK_MAX_BYTES);
        client.write_all(&[connection_start(), frames].concat()).await.unwrap();
        let (read, write) = tokio::io::split(server);
        let service = service_fn(|_| async { Ok::<_, Infallible>(Response::new(Empty::<Bytes>::new())) });
        let stream = TokioIo::new(tokio::io::join(Reader::new(read, Default::default(), None), write));
        assert!(
            http2::builder(TokioExecutor::new(), &MemorySizes::LARGEST)
                .serve_connection(stream, service)
                .await
                .is_err(),
            "{what}"
        );
        let mut answer = Vec::new();
        client.read_to_end(&mut answer).await.unwrap();
        assert!(answer.ends_with(&frame(GOAWAY, 0, 0, &[0, 0, 0, 0, 0, 0, 0, 1])), "{what}: {answer:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn connection_is_read_slowly_until_it_authenticates() {
    let (pause, authenticated) = (Duration::from_millis(UNAUTHENTICATED_PAUSE_MS), CancellationToken::new());
    let input = [connection_start(), frame(DATA, 0, 1, &[0; 1_000]).repeat(1_000)].concat();
    let mut reader = Reader::new(&input[..], Default::default(), Some(authenticated.clone()));
    let (start, mut burst) = (Instant::now(), vec![0; UNAUTHENTICATED_BURST_BYTES]);
    for _ in 0..4 {
        reader.read_exact(&mut burst).await.unwrap();
    }
    let throttled = start.elapsed();
    assert!(throttled >= 2 * pause, "{throttled:?}");
    let mut rest = Vec::new();
    let (read, ()) = tokio::join!(biased; reader.read_to_end(&mut rest), async { authenticated.cancel() });
    assert_eq!(read.unwrap(), input.len() - 4 * burst.len());
    assert_eq!(
        start.elapsed(),
        throttled,
        "authentication ends the pause that has begun, and all later ones"
    );
}

#[tokio::test(start_paused = true)]
async fn requests_whose_bodies_stay_unread_do_not_hold_up_other_streams() {
    let (client, server) = tokio::io::duplex(64 * 1024);
    let service = service_fn(|request: Request<Incoming>| async move {
        if request.uri().path() == "/waits" {
            std::future::pending::<()>().await;
        }
        let length = request.into_body().collect().await.unwrap().to_bytes().len();
        Response::builder().header("length", length).body(Empty::<Bytes>::new())
    });
    let (read, write) = tokio::io::split(server);
    let stream = TokioIo::new(tokio::io::join(Reader::new(read, Default::default(), None), write));
    tokio::spawn(
        http2::builder(TokioExecutor::new(), &MemorySizes::LARGEST).serve_connection(stream, service),
    );
    let handshake = hyper::client::conn::http2::handshake(TokioExecutor::new(), TokioIo::new(client));
    let (mut requests, connection) = handshake.await.unwrap();
    tokio::spawn(connection);
    let body = Full::<Bytes>::from(vec![0; 1_500_000]);
    let mut send =
        |path| requests.send_request(Request::post(format!("http://a{path}")).body(body.clone()).unwrap());
    // The paused clock advances only when no more bytes can move.
    let stall = Duration::from_secs(1);
    let mut waiting = futures::future::select_all((0..300).map(|_| Box::pin(send("/waits"))));
    assert!(tokio::time::timeout(stall, &mut waiting).await.is_err());
    let served = tokio::time::timeout(stall, send("/put")).await.expect("the connection has window left");
    assert_eq!(served.unwrap().headers()["length"], "1500000");
}
