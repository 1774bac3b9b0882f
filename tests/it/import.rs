//! `aspen import` into a real node, from a store that answers as an etcd does.

use std::fs::File;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use axum::Router;
use axum::body::{Body, Bytes};
use axum::http::Uri;
use data_encoding::BASE64;
use futures::{StreamExt, stream};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio::sync::{Notify, mpsc};

use crate::support::cluster::Cluster;
use crate::support::node::{Node, coverage_file};
use crate::support::{eventually, wait_until};

/// The lease of all keys but the last one. etcd allows negative ids.
const LEASE: i64 = -5;
const TTL: Duration = Duration::from_secs(2);

/// Keys with a lease. They fill more than one write of the import.
const LEASED_KEYS: usize = 101;

/// The revision of the keys, and that of the last change.
const COPIED: &str = "200";
const LAST: &str = "202";

/// A store with two pages of keys: those with a lease, and the key `last`.
struct Old {
    address: SocketAddr,
    shared: Arc<Shared>,
    changes: mpsc::UnboundedSender<Value>,
}

struct Shared {
    /// The second page is given once this is told.
    second_page: Notify,
    /// Whether the store was asked for its revision.
    was_asked: AtomicBool,
    changes: Mutex<Option<mpsc::UnboundedReceiver<Value>>>,
}

fn text(text: &str) -> Value {
    BASE64.encode(text.as_bytes()).into()
}

fn leased(number: usize) -> Value {
    json!({"key": text(&format!("k{number:03}")), "value": text("v"), "lease": LEASE.to_string()})
}

fn last() -> Value {
    json!({"key": text("last"), "value": text("v")})
}

impl Old {
    async fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let (changes, told) = mpsc::unbounded_channel();
        let (second_page, was_asked) = (Notify::new(), AtomicBool::new(false));
        let shared = Arc::new(Shared { second_page, was_asked, changes: Mutex::new(Some(told)) });
        let answering = shared.clone();
        let router = Router::new().fallback(async move |uri: Uri, body: Bytes| {
            let body: Value = serde_json::from_slice(&body).unwrap();
            match uri.path() {
                "/v3/kv/range" => Body::from(answering.range(&body).await.to_string()),
                "/v3/lease/timetolive" => {
                    Body::from(json!({"grantedTTL": TTL.as_secs().to_string()}).to_string())
                }
                "/v3/watch" => answering.watch(),
                other => panic!("an import does not ask for {other}"),
            }
        });
        tokio::spawn(async move { axum::serve(listener, router).await });
        Self { address, shared, changes }
    }

    /// Tells something to the watch.
    fn tell(&self, result: Value) {
        self.changes.send(json!({ "result": result })).expect("the watch is open");
    }
}

impl Shared {
    async fn range(&self, body: &Value) -> Value {
        let key = BASE64.decode(body["key"].as_str().unwrap().as_bytes()).unwrap();
        let is_range = body["range_end"] != "";
        let (kvs, more) = match &key[..] {
            b"\0" if is_range => ((0..LEASED_KEYS).map(leased).collect(), true),
            b"\0" => {
                self.was_asked.store(true, Ordering::SeqCst);
                return json!({"header": {"revision": LAST}});
            }
            _ if is_range => {
                self.second_page.notified().await;
                (vec![last()], false)
            }
            b"last" => (vec![last()], false),
            key => (vec![leased(std::str::from_utf8(&key[1..]).unwrap().parse().unwrap())], false),
        };
        json!({"header": {"revision": COPIED}, "kvs": kvs, "more": more, "count": "102"})
    }

    /// The first word of a watch has the newest revision, although no change was told yet.
    fn watch(&self) -> Body {
        let created = json!({"result": {"header": {"revision": LAST}, "created": true}});
        let changes = self.changes.lock().unwrap().take().expect("there is one watch");
        let changes = stream::unfold(changes, async |mut changes| Some((changes.recv().await?, changes)));
        let lines =
            stream::iter([created]).chain(changes).map(|line| Ok::<_, std::io::Error>(format!("{line}\n")));
        Body::from_stream(lines)
    }
}

/// An import under way. It ends by itself if the old store goes.
struct Import {
    process: Child,
    log: PathBuf,
}

impl Import {
    fn start(old: SocketAddr, node: &Node) -> Self {
        let log = node.dir.with_extension("import");
        let process = Command::new(env!("CARGO_BIN_EXE_aspen"))
            .args(["--addr", &node.http().to_string(), "import", &old.to_string()])
            .env_clear()
            .envs(coverage_file())
            .stdin(Stdio::null())
            .stderr(File::create(&log).unwrap())
            .spawn();
        Self { process: process.expect("the client's binary starts"), log }
    }

    fn said(&self) -> String {
        std::fs::read_to_string(&self.log).unwrap()
    }

    async fn follows(&self) {
        eventually("changes follow", async || self.said().contains("mirroring changes")).await;
    }

    fn interrupt(&self) {
        let pid = Pid::from_raw(self.process.id().cast_signed()).expect("a process has an id");
        kill_process(pid, Signal::INT).unwrap();
    }

    fn ended(mut self) -> (ExitStatus, String) {
        let mut status = None;
        tokio::task::block_in_place(|| {
            wait_until("the import ends", || {
                status = self.process.try_wait().unwrap();
                status.is_some()
            });
        });
        (status.expect("it has ended"), self.said())
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn import_keeps_leases_while_it_lasts_and_ends_with_the_last_change() {
    let cluster = Cluster::start(1, &[]).await;
    let client = cluster.client();
    let old = Old::start().await;
    let import = Import::start(old.address, &cluster.nodes[0]);
    let is_there = async |key: &str| client.get(key.to_owned()).await.unwrap().is_some();

    println!("a copy that takes longer than a lease lives");
    eventually("the first keys are copied", async || is_there("k000").await).await;
    let copied_at = Instant::now();
    while copied_at.elapsed() < TTL * 2 {
        assert!(is_there("k000").await, "the lease was not renewed");
        tokio::time::sleep(TTL / 20).await;
    }

    println!("a lease that ends here before all is copied");
    client.revoke_lease(LEASE.cast_unsigned()).await.unwrap();
    assert!(!is_there("k000").await);
    old.shared.second_page.notify_one();
    import.follows().await;
    for number in 0..LEASED_KEYS {
        assert!(is_there(&format!("k{number:03}")).await, "key {number} is lost");
    }

    println!("a lease that ends here while changes follow");
    client.revoke_lease(LEASE.cast_unsigned()).await.unwrap();
    eventually("its keys are copied again", async || is_there("k000").await).await;

    println!("changes that are not told yet when the import is interrupted");
    import.interrupt();
    eventually("the old store is asked how far it is", async || old.shared.was_asked.load(Ordering::SeqCst))
        .await;
    let put = json!({"kv": {"key": text("late"), "value": text("v"), "mod_revision": "201"}});
    let delete = json!({"type": "DELETE", "kv": {"key": text("last"), "mod_revision": LAST}});
    old.tell(json!({"header": {"revision": LAST}, "events": [put]}));
    old.tell(json!({"header": {"revision": LAST}, "events": [delete]}));
    let (status, said) = import.ended();
    assert!(status.success(), "{said}");
    assert!(said.contains("everything up to revision 202 was copied"), "{said}");
    assert!(is_there("late").await && !is_there("last").await);
}

#[tokio::test(flavor = "multi_thread")]
async fn import_whose_old_store_goes_says_how_far_it_has_come() {
    let cluster = Cluster::start(1, &[]).await;
    let old = Old::start().await;
    old.shared.second_page.notify_one();
    let import = Import::start(old.address, &cluster.nodes[0]);
    import.follows().await;
    old.tell(json!({"canceled": true}));
    let (status, said) = import.ended();
    assert_eq!(status.code(), Some(3), "{said}");
    assert!(said.contains("imported http://") && said.contains("up to its revision 200"), "{said}");
    assert!(said.contains("later changes may be missing"), "{said}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn import_of_a_cluster_into_itself_is_refused() {
    let cluster = Cluster::start(1, &[]).await;
    let node = &cluster.nodes[0];
    let (status, said) = Import::start(node.http(), node).ended();
    assert_eq!(status.code(), Some(4), "{said}");
    assert!(said.contains("is a member of the destination cluster"), "{said}");
}

/// Changes a key here by a command, and then in the old store by an event. Returns its value after the import has stopped.
async fn after_conflict(command: &str, event: &str) -> Option<String> {
    let cluster = Cluster::start(1, &[]).await;
    let (node, old) = (&cluster.nodes[0], Old::start().await);
    old.shared.second_page.notify_one();
    let import = Import::start(old.address, node);
    import.follows().await;
    node.aspen(command);
    old.tell(json!({"events": [{"kv": {"key": text("other"), "mod_revision": "201"}}]}));
    old.tell(json!({"events": [{"type": event, "kv": {"key": text("last"), "mod_revision": LAST}}]}));
    let (status, said) = import.ended();
    assert_eq!(status.code(), Some(4), "{said}");
    assert!(said.contains("up to its revision 201") && said.contains("without overwriting it"), "{said}");
    node.value("last")
}

#[tokio::test(flavor = "multi_thread")]
async fn import_stops_rather_than_undo_what_a_program_has_written_here() {
    assert_eq!(after_conflict("put last newer", "DELETE").await.as_deref(), Some("newer"));
    assert_eq!(after_conflict("del last", "PUT").await, None);
}
