//! Watches and mirrors, against a node whose streams the test writes.

use std::convert::Infallible;

use data_encoding::BASE64;
use futures::{FutureExt, StreamExt, stream};
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::*;

/// Time after which a test counts as hanging.
const PATIENCE: Duration = Duration::from_secs(30);

/// One request that waits for the test to answer it.
struct Asked {
    uri: String,
    body: Json,
    /// Takes the chunks of a successful response. Dropping it ends the response.
    reply: mpsc::Sender<String>,
}

struct ScriptedNode {
    client: KvClient,
    requests: mpsc::UnboundedReceiver<Asked>,
}

impl ScriptedNode {
    async fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let client = client(&[listener.local_addr().unwrap()]);
        let (sender, requests) = mpsc::unbounded_channel();
        let router = Router::new().fallback(async move |uri: Uri, body: Body| {
            let (reply, mut chunks) = mpsc::channel(1);
            let body = serde_json::from_slice(&body).unwrap_or(Json::Null);
            sender.send(Asked { uri: uri.to_string(), body, reply }).ok();
            let chunks = stream::poll_fn(move |context| {
                chunks.poll_recv(context).map(|it| it.map(Ok::<_, Infallible>))
            });
            axum::body::Body::from_stream(chunks)
        });
        tokio::spawn(async move { axum::serve(listener, router).await });
        Self { client, requests }
    }

    async fn asked(&mut self) -> Asked {
        in_time(self.requests.recv()).await.unwrap()
    }
}

impl Asked {
    async fn send(&self, chunk: impl ToString) {
        self.reply.send(chunk.to_string()).await.unwrap();
    }
}

async fn in_time<T>(work: impl Future<Output = T>) -> T {
    timeout(PATIENCE, work).await.expect("the test does not hang")
}

fn kv(key: &str, value: &str) -> Json {
    let (key, value) = (BASE64.encode(key.as_bytes()), BASE64.encode(value.as_bytes()));
    json!({"key": key, "value": value, "create_revision": 1, "mod_revision": 1, "version": 1, "lease": 0})
}

fn puts(revision: u64, pairs: &[(&str, &str)]) -> String {
    let changes: Vec<_> = pairs.iter().map(|(key, value)| json!({"put": kv(key, value)})).collect();
    format!("id: {revision}\ndata: {}\n\n", json!({"revision": revision, "changes": changes}))
}

fn failure(error: &KvError) -> String {
    format!("event: error\ndata: {}\n\n", json!({"error": ErrorBody::from(error)}))
}

#[tokio::test]
async fn watch_opens_and_resumes_without_being_read_and_closes_when_dropped() {
    let mut node = ScriptedNode::start().await;
    let mut watch = node.client.watch(&KeyRange::all(), None).unwrap();
    let first = node.asked().await;
    assert!(watch.started().now_or_never().is_none(), "the start revision is not known yet");
    first.send("id: 4\n\n").await;
    in_time(watch.started()).await.unwrap();
    first.send(puts(5, &[("a", "1")])).await;
    drop(first);

    let second = node.asked().await;
    assert!(second.uri.ends_with("&from=6"), "{}", second.uri);
    second.send(puts(6, &[("a", "2")])).await;
    for revision in [Revision(5), Revision(6)] {
        assert_eq!(in_time(watch.next()).await.unwrap().revision, revision);
        assert_eq!(watch.revision(), Some(revision));
    }
    drop(watch);
    in_time(second.reply.closed()).await;
}

#[tokio::test]
async fn stream_of_a_watch_continues_after_an_outage_and_ends_after_a_refusal() {
    let mut node = ScriptedNode::start().await;
    let mut watch = Box::new(node.client.watch(&KeyRange::all(), Some(Revision(5))).unwrap());
    let first = node.asked().await;
    first.send(puts(5, &[("a", "1")]) + &puts(6, &[("a", "2")])).await;
    // This is the watch's own `next`, although `StreamExt` is in scope.
    let changes: Changes = in_time(watch.next()).await.unwrap();
    assert_eq!(changes.revision, Revision(5));

    let mut stream = watch.into_stream();
    assert_eq!(in_time(stream.next()).await.unwrap().unwrap().revision, Revision(6));
    assert!(stream.next().now_or_never().is_none());
    let outage = ErrorBody::new("no_quorum", "there is no quorum", "wait");
    first.send(format!("event: error\ndata: {}\n\n", json!({ "error": outage }))).await;
    assert!(in_time(stream.next()).await.unwrap().unwrap_err().is_outage());

    assert!(stream.next().now_or_never().is_none());
    let second = node.asked().await;
    assert!(second.uri.ends_with("&from=7"), "{}", second.uri);
    second.send(puts(7, &[("a", "3")])).await;
    assert_eq!(in_time(stream.next()).await.unwrap().unwrap().revision, Revision(7));
    second.send(failure(&KvError::BadRequest { reason: "it is refused".to_owned() })).await;
    assert_eq!(in_time(stream.next()).await.unwrap().unwrap_err().code(), "bad_request");
    for _ in 0..2 {
        assert!(in_time(stream.next()).await.is_none());
    }
}

#[tokio::test]
async fn unread_watch_stops_its_member_and_loses_nothing() {
    let mut node = ScriptedNode::start().await;
    let mut watch = node.client.watch(&KeyRange::all(), Some(Revision(1))).unwrap();
    let (stream, value) = (node.asked().await, "x".repeat(256 * 1024));
    let mut sent = 0;
    while timeout(Duration::from_secs(1), stream.send(puts(sent + 1, &[("a", &value)]))).await.is_ok() {
        sent += 1;
        assert!(sent < 256, "the client and the sockets have taken 64 MiB");
    }
    for revision in 1..=sent {
        assert_eq!(in_time(watch.next()).await.unwrap().revision, Revision(revision));
    }
}

#[tokio::test]
async fn watch_returns_its_buffer_before_an_error_and_then_tries_again() {
    let mut node = ScriptedNode::start().await;
    let mut watch = node.client.watch(&KeyRange::all(), Some(Revision(1))).unwrap();
    let compacted = KvError::Compacted { requested: Revision(2), compacted: Revision(9) };
    let stream = node.asked().await;
    stream.send(puts(1, &[("a", "1")]) + &failure(&compacted)).await;
    in_time(stream.reply.closed()).await;
    assert_eq!(watch.next().await.unwrap().revision, Revision(1));
    assert_eq!(watch.next().await.unwrap_err().code(), "compacted");
    let (changes, ()) =
        tokio::join!(watch.next(), async { node.asked().await.send(puts(2, &[("a", "2")])).await });
    assert_eq!(changes.unwrap().revision, Revision(2));
}

#[tokio::test]
async fn watch_reports_no_outage_from_before_the_wait() {
    let node = FakeNode::start([Act::Hang]).await;
    let mut watch =
        client_within(&[node.address], Duration::from_millis(500)).watch(&KeyRange::all(), None).unwrap();
    assert!(in_time(watch.next()).await.unwrap_err().is_outage());
    await_requests(&node, node.requests().len() + 2).await;
    assert!(watch.next().now_or_never().is_none(), "an attempt that failed earlier is not reported");
    assert!(in_time(watch.next()).await.unwrap_err().is_outage());
}

#[test]
fn watch_that_was_made_outside_a_runtime_opens_when_it_is_read() {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let mut node = runtime.block_on(ScriptedNode::start());
    let mut watch = node.client.watch(&KeyRange::all(), None).unwrap();
    let (changes, ()) = runtime.block_on(async {
        tokio::join!(watch.next(), async { node.asked().await.send(puts(2, &[("a", "2")])).await })
    });
    assert_eq!(changes.unwrap().revision, Revision(2));
}

#[tokio::test]
async fn watch_that_begins_with_the_present_keys_continues_after_their_revision() {
    let mut node = ScriptedNode::start().await;
    let client = node.client.clone();
    let (watch, ()) = tokio::join!(client.list_and_watch("p/"), async {
        node.asked().await.send(json!({"revision": 4, "kvs": [kv("p/a", "hunter2")], "more": true})).await;
        node.asked().await.send(json!({"revision": 6, "kvs": [kv("p/b", "")], "more": false})).await;
    });
    let (mut watch, stream) = (watch.unwrap(), node.asked().await);
    assert!(stream.uri.ends_with("&from=5"), "{}", stream.uri);
    stream.send(puts(5, &[("p/c", "3")])).await;
    assert_eq!(watch.revision(), None, "nothing has been returned yet");
    assert!(!format!("{watch:?}").contains("hunter2"), "{watch:?}");

    let present = in_time(watch.next()).await.unwrap();
    let pairs = Vec::from_iter(present.events.iter().map(|event| (event.key(), event.value())));
    assert_eq!(pairs, [(&b"p/a"[..], Some(&b"hunter2"[..])), (b"p/b", Some(b""))]);
    assert_eq!((present.revision, watch.revision()), (Revision(4), Some(Revision(4))));
    assert_eq!(in_time(watch.next()).await.unwrap().revision, Revision(5));
}

#[tokio::test]
async fn follower_of_an_election_waits_through_a_new_waiter_and_a_compaction() {
    let mut node = ScriptedNode::start().await;
    let client = node.client.clone();
    let queue = |revision, kvs: &[Json]| json!({"revision": revision, "kvs": kvs, "more": false});
    let (leader, mut waiter) = (kv("e/1", "a"), kv("e/2", "b"));
    waiter["create_revision"] = json!(5);
    let (known, ()) = tokio::join!(client.holder_after("e", None), async {
        node.asked().await.send(queue(4, std::slice::from_ref(&leader))).await;
    });
    let known = known.unwrap().unwrap();
    assert_eq!(known.value, "a");

    let compacted = failure(&KvError::Compacted { requested: Revision(6), compacted: Revision(9) });
    let (next, ()) = tokio::join!(client.holder_after("e", Some(&known)), async {
        let both = [leader.clone(), waiter.clone()];
        for (revision, kvs, event) in [(4, &both[..1], puts(5, &[("e/2", "b")])), (5, &both[..], compacted)] {
            node.asked().await.send(queue(revision, kvs)).await;
            let stream = node.asked().await;
            assert!(stream.uri.ends_with(&format!("&from={}", revision + 1)), "{}", stream.uri);
            stream.send(event).await;
            in_time(stream.reply.closed()).await;
        }
        node.asked().await.send(queue(9, &both[1..])).await;
    });
    assert_eq!(next.unwrap().unwrap().value, "b");
}

fn contents(view: &View<u32>) -> Vec<(&str, u32)> {
    view.iter().map(|(key, value)| (std::str::from_utf8(key).unwrap(), *value)).collect()
}

#[tokio::test]
async fn mirror_shows_only_whole_states_and_reports_bad_values_by_key() {
    let mut node = ScriptedNode::start().await;
    let client = node.client.clone();
    let (mirror, ()) = tokio::join!(client.mirror_json::<u32>("p/"), async {
        node.asked().await.send(json!({"revision": 4, "kvs": [kv("p/a", "1")], "more": true})).await;
        let second_page = node.asked().await;
        assert_eq!(second_page.body["revision"], 4);
        second_page.send(json!({"revision": 6, "kvs": [kv("p/b", "bad")], "more": false})).await;
    });
    let mut mirror = mirror.unwrap();
    let first = mirror.view();

    let stream = node.asked().await;
    assert!(stream.uri.ends_with("&from=5"), "{}", stream.uri);
    stream.send(puts(5, &[("p/a", "bad"), ("p/b", "2")])).await;
    in_time(mirror.changed()).await;
    for (view, revision, valid, invalid) in
        [(first, 4, ("p/a", 1), "p/b"), (mirror.view(), 5, ("p/b", 2), "p/a")]
    {
        assert_eq!(
            (view.revision(), contents(&view), view.get(invalid)),
            (Revision(revision), vec![valid], None)
        );
        assert_eq!(Vec::from_iter(view.invalid().map(|(key, _)| key)), [invalid]);
    }

    println!("phase: the old state stays until all pages of the new one have arrived");
    stream.send(failure(&KvError::Compacted { requested: Revision(6), compacted: Revision(9) })).await;
    node.asked().await.send(json!({"revision": 9, "kvs": [kv("p/c", "3")], "more": true})).await;
    let second_page = node.asked().await;
    in_time(mirror.changed()).await;
    let view = mirror.view();
    assert_eq!((contents(&view), view.is_in_touch()), (vec![("p/b", 2)], false));
    assert_eq!(view.error().unwrap().code(), "compacted");
    second_page.send(json!({"revision": 9, "kvs": [kv("p/d", "4")], "more": false})).await;
    drop(second_page);
    in_time(mirror.changed()).await;
    let view = mirror.view();
    assert_eq!(contents(&view), [("p/c", 3), ("p/d", 4)]);
    assert!(view.is_in_touch() && view.error().is_none() && view.invalid().len() == 0);

    let stream = node.asked().await;
    drop(mirror);
    in_time(stream.reply.closed()).await;
}

#[tokio::test]
async fn mirror_is_out_of_touch_while_its_member_lags() {
    let mut node = ScriptedNode::start().await;
    let client = node.client.clone();
    let page = |revision| json!({"revision": revision, "kvs": [], "more": false});
    let (mirror, ()) = tokio::join!(client.mirror("p/"), async { node.asked().await.send(page(4)).await });
    let (mut mirror, stream) = (mirror.unwrap(), node.asked().await);
    for _ in 0..2 {
        assert!(mirror.view().is_in_touch());
        stream.send("id: 4\n\n").await;
        node.asked().await.send(page(9)).await;
    }
    in_time(mirror.changed()).await;
    assert!(!mirror.view().is_in_touch());
}
