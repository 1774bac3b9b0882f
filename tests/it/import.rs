//! `aspen import` into a real node, from another node and from a store that answers as an etcd does.

use std::fs::{self, File, Permissions};
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use aspen_model::{KeyRange, PutRequest, Revision, TxnRequest, limits};
use axum::Router;
use axum::body::{Body, Bytes};
use axum::http::{StatusCode, Uri};
use axum::response::IntoResponse;
use data_encoding::BASE64;
use futures::{StreamExt, stream};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio::sync::mpsc;

use crate::support::cluster::Cluster;
use crate::support::node::{Node, coverage_file};
use crate::support::{eventually, wait_until};

/// The lease of all keys but the last one. etcd allows negative ids.
const LEASE: i64 = -5;
const TTL: Duration = Duration::from_secs(2);

/// Keys with a lease.
const LEASED_KEYS: usize = 11;

/// The revision of the keys.
const COPIED: u64 = 200;

/// A store with two pages of keys: those with a lease, and the key `last`. It does not list its users.
struct Old {
    address: SocketAddr,
    shared: Arc<Shared>,
    changes: mpsc::UnboundedSender<Value>,
}

struct Shared {
    revision: AtomicU64,
    /// Whether the store was asked for its revision.
    was_asked: AtomicBool,
    last_value: String,
    changes: Mutex<Option<mpsc::UnboundedReceiver<Value>>>,
}

fn text(text: &str) -> Value {
    BASE64.encode(text.as_bytes()).into()
}

/// A key that was created at a revision.
fn created(key: &str, revision: u64) -> Value {
    let revision = revision.to_string();
    json!({"key": text(key), "value": text("v"), "create_revision": revision, "mod_revision": revision, "version": "1"})
}

fn leased(number: usize) -> Value {
    let mut kv = created(&format!("k{number:03}"), 100 - number as u64);
    kv["lease"] = LEASE.to_string().into();
    kv
}

impl Old {
    async fn start() -> Self {
        Self::with_last_value("v".to_owned()).await
    }

    async fn with_last_value(last_value: String) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let (changes, told) = mpsc::unbounded_channel();
        let (revision, was_asked) = (COPIED.into(), false.into());
        let shared = Arc::new(Shared { revision, was_asked, last_value, changes: Mutex::new(Some(told)) });
        let answering = shared.clone();
        let router = Router::new().fallback(async move |uri: Uri, body: Bytes| {
            let answer = match uri.path() {
                "/v3/kv/range" => answering.range(&serde_json::from_slice(&body).unwrap()),
                "/v3/lease/leases" => json!({"leases": [{"ID": LEASE.to_string()}]}),
                "/v3/lease/timetolive" => {
                    let keys: Vec<_> = (0..LEASED_KEYS).map(|number| leased(number)["key"].clone()).collect();
                    json!({"grantedTTL": TTL.as_secs().to_string(), "keys": keys})
                }
                "/v3/watch" => return answering.watch().into_response(),
                _ => {
                    return (StatusCode::FORBIDDEN, r#"{"message":"etcdserver: permission denied"}"#)
                        .into_response();
                }
            };
            answer.to_string().into_response()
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
    fn range(&self, body: &Value) -> Value {
        let key = BASE64.decode(body["key"].as_str().unwrap().as_bytes()).unwrap();
        let is_range = body["range_end"] != "";
        let (kvs, more) = match &key[..] {
            b"\0" if is_range => ((0..LEASED_KEYS).map(leased).collect(), true),
            b"\0" => {
                self.was_asked.store(true, Ordering::SeqCst);
                (Vec::new(), false)
            }
            _ if is_range => {
                let mut last = created("last", COPIED);
                last["value"] = text(&self.last_value);
                (vec![last], false)
            }
            key => (vec![leased(std::str::from_utf8(&key[1..]).unwrap().parse().unwrap())], false),
        };
        json!({"header": {"revision": self.revision.load(Ordering::SeqCst).to_string()}, "kvs": kvs, "more": more})
    }

    /// The first word of a watch has a newer revision, although no change was told yet.
    fn watch(&self) -> Body {
        let created = json!({"result": {"header": {"revision": "202"}, "created": true}});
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
        Self::with_flags(old, node, &[])
    }

    fn with_flags(old: SocketAddr, node: &Node, flags: &[&str]) -> Self {
        let log = node.dir.with_extension("import");
        let process = Command::new(env!("CARGO_BIN_EXE_aspen"))
            .args(["--addr", &node.http().to_string(), "import", &old.to_string()])
            .args(flags)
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

    import.follows().await;
    assert!(import.said().contains("users and roles were not copied"), "{}", import.said());

    println!("an import that takes longer than a lease lives");
    let copied_at = Instant::now();
    while copied_at.elapsed() < TTL * 2 {
        assert!(is_there("k000").await, "the lease was not renewed");
        tokio::time::sleep(TTL / 20).await;
    }

    println!("a lease that ends here while changes follow");
    client.revoke_lease(LEASE.cast_unsigned()).await.unwrap();
    eventually("its keys are copied again", async || is_there("k010").await).await;
    let kvs = client.range(KeyRange::prefix("k")).await.unwrap().range.kvs;
    assert!(
        kvs.iter().map(|kv| kv.create_revision).eq((90..=100).rev()),
        "locks change their order: {kvs:?}"
    );

    println!("changes that are not told yet when the import is interrupted");
    old.shared.revision.store(202, Ordering::SeqCst);
    old.shared.was_asked.store(false, Ordering::SeqCst);
    import.interrupt();
    eventually("the old store is asked how far it is", async || old.shared.was_asked.load(Ordering::SeqCst))
        .await;
    old.tell(json!({"events": [{"kv": created("late", 201)}]}));
    old.tell(json!({"events": [{"type": "DELETE", "kv": {"key": text("last"), "mod_revision": "202"}}]}));
    let (status, said) = import.ended();
    assert!(status.success(), "{said}");
    assert!(said.contains("everything up to revision 202 was copied"), "{said}");
    assert!(said.contains("cannot continue the source's revisions"), "{said}");
    assert!(is_there("late").await && !is_there("last").await);
}

#[tokio::test(flavor = "multi_thread")]
async fn import_writes_nothing_if_the_last_key_does_not_fit() {
    let cluster = Cluster::start(1, &[]).await;
    let old = Old::with_last_value("v".repeat(limits::REQUEST_CEILING_BYTES)).await;
    let (status, said) = Import::start(old.address, &cluster.nodes[0]).ended();
    assert_eq!(status.code(), Some(4), "{said}");
    assert!(said.contains("cannot import the key that begins with last"), "{said}");
    assert_eq!(cluster.client().range(KeyRange::all()).await.unwrap().revision, Revision(1));
    assert!(!cluster.nodes[0].get("/audit").body.contains("restore begin"));
}

/// What a watch of all keys from a revision is told first, after it was created.
fn first_of_watch(node: &Node, from: u64) -> Value {
    use std::io::{BufRead, BufReader, Write};

    let body =
        json!({"create_request": {"key": "AA==", "range_end": "AA==", "start_revision": from}}).to_string();
    let mut stream = crate::support::http::connect(node.http());
    write!(
        stream,
        "POST /v3/watch HTTP/1.0\r\nhost: localhost\r\ncontent-length: {}\r\n\r\n{body}",
        body.len()
    )
    .unwrap();
    let lines = BufReader::new(stream).lines().map(Result::unwrap);
    let mut results = lines.filter_map(|line| serde_json::from_str::<Value>(&line).ok());
    results.nth(1).expect("the watch has a second response")["result"].take()
}

#[tokio::test(flavor = "multi_thread")]
async fn import_continues_the_revisions_leases_and_watches_of_its_source() {
    let (old, new) = tokio::join!(Cluster::start(1, &[]), Cluster::start(1, &[]));
    let (source, client, node) = (old.client(), new.client(), &new.nodes[0]);
    let put = async |key: String, lease| {
        let success = vec![PutRequest { lease, ..PutRequest::new(key, "v") }.into()];
        source.txn(TxnRequest { success, ..TxnRequest::default() }).await.unwrap()
    };
    for lease in 1..=3 {
        source.grant_lease(600, Some(lease)).await.unwrap();
    }
    for number in (0..30).rev() {
        put(format!("lock/{}", number % 20), 1).await;
    }
    old.nodes[0].aspen("del lock/7");
    let import = Import::start(old.nodes[0].http(), node);
    import.follows().await;
    let is_same = async || {
        let (old, new) = tokio::join!(source.range(KeyRange::all()), client.range(KeyRange::all()));
        let [old, new] = [old, new].map(|read| read.map(|read| (read.revision, read.range)).unwrap());
        assert_eq!(new, old);
        let (old, new) = tokio::join!(source.leases(), client.leases());
        let [old, new] = [old, new].map(|leases| std::collections::BTreeSet::from_iter(leases.unwrap()));
        assert_eq!(new, old);
    };
    is_same().await;

    println!("changes and leases of the source follow");
    for lease in 4..=5 {
        source.grant_lease(600, Some(lease)).await.unwrap();
    }
    put("lock/new".to_owned(), 4).await;
    put("lock/3".to_owned(), 0).await;
    for lease in 1..=2 {
        source.revoke_lease(lease).await.unwrap();
    }
    import.interrupt();
    let (status, said) = import.ended();
    assert!(status.success() && !said.contains("warning"), "{said}");
    is_same().await;

    println!("a watch that has seen the copied revision carries on, and no other one misses its deletion");
    assert_eq!(first_of_watch(node, 33)["events"][0]["kv"]["key"], text("lock/new"));
    assert_eq!(first_of_watch(node, 32)["compact_revision"], "33");
    assert_eq!(first_of_watch(node, 31)["canceled"], true);
}

#[tokio::test(flavor = "multi_thread")]
async fn import_logs_in_and_brings_users_and_roles_without_passwords() {
    let (old, new) = tokio::join!(Cluster::start(1, &[]), Cluster::start(1, &[]));
    let (source, node, file) = (&old.nodes[0], &new.nodes[0], old.dir().join("password"));
    let perm = json!({"permType": "WRITE", "key": text("a"), "range_end": text("b")});
    source.put("secret", "value");
    source.post("/v3/auth/role/add", &json!({"name": "writer"})).ok();
    source.post("/v3/auth/role/grant", &json!({"name": "writer", "perm": perm})).ok();
    crate::backup::close(source, "right");
    let import = |password: &str| {
        fs::write(&file, password).unwrap();
        fs::set_permissions(&file, Permissions::from_mode(0o600)).unwrap();
        let flags = ["--once", "--source-user", "root", "--source-password-file", file.to_str().unwrap()];
        Import::with_flags(source.http(), node, &flags).ended()
    };
    let (status, said) = Import::start(source.http(), node).ended();
    assert!(status.code() == Some(3) && said.contains("--source-user"), "{said}");
    let (status, said) = import("wrong\n");
    assert!(status.code() == Some(3) && said.contains("cannot log in as root"), "{said}");
    let (status, said) = import("right\n");
    assert!(status.success(), "{said}");
    for part in
        ["added 1 user, 1 role", "passwords were not copied", "enabled in the source but disabled here"]
    {
        assert!(said.contains(part), "{said}");
    }
    assert_eq!(node.value("secret").as_deref(), Some("value"));
    assert_eq!(node.post("/v3/auth/role/get", &json!({"role": "writer"})).ok()["perm"], json!([perm]));

    println!("the steps that it names close the cluster");
    node.post("/v3/auth/user/changepw", &json!({"name": "root", "password": "new"})).ok();
    node.post("/v3/auth/enable", &json!({})).ok();
    let log_in =
        |password| node.post("/v3/auth/authenticate", &json!({"name": "root", "password": password}));
    assert!(log_in("").status != 200 && log_in("new").status == 200);
}

#[cfg(feature = "hiqlite")]
#[tokio::test(flavor = "multi_thread")]
async fn import_into_hiqlite_copies_and_follows_the_keys_and_says_what_it_cannot_keep() {
    let (old, base) = (Cluster::start(1, &[]).await, tempfile::tempdir().unwrap());
    let (source, node) = (&old.nodes[0], crate::support::hiqlite::Embedded::founded(base.path()).node);
    source.put("copied", "1");
    source.put("deleted", "1");
    let import = Import::start(source.http(), &node);
    import.follows().await;
    source.aspen("del deleted");
    source.put("later", "2");
    import.interrupt();
    let (status, said) = import.ended();
    assert!(status.success() && said.contains("cannot keep revisions"), "{said}");
    let values = ["copied", "deleted", "later"].map(|key| node.value(key));
    assert_eq!(values, [Some("1".to_owned()), None, Some("2".to_owned())]);
}

#[tokio::test(flavor = "multi_thread")]
async fn import_outlives_the_leader_and_leaves_a_usable_cluster_when_it_is_killed() {
    let (source, mut cluster) = (Cluster::start(1, &[]).await, Cluster::start(3, &[]).await);
    source.nodes[0].put("copied", "1");
    let leader = cluster.leader().await;
    let mut import = Import::start(source.nodes[0].http(), &cluster.nodes[(leader + 1) % 3]);
    import.follows().await;

    cluster.nodes[leader].kill();
    let revision = source.client().put("mirrored", "2").await.unwrap().revision;
    let client = cluster.client();
    eventually("the change is mirrored at its revision", async || {
        client.get("mirrored").await.is_ok_and(|kv| kv.is_some_and(|kv| kv.mod_revision == revision))
    })
    .await;

    import.process.kill().unwrap();
    assert_eq!(import.ended().0.code(), None, "it had ended by itself");
    assert_eq!(client.put("own", "3").await.unwrap().revision, revision + 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn import_whose_old_store_goes_says_how_far_it_has_come() {
    let cluster = Cluster::start(1, &[]).await;
    let old = Old::start().await;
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
    let import = Import::start(old.address, node);
    import.follows().await;
    node.aspen(command);
    old.tell(json!({"events": [{"kv": created("other", 201)}]}));
    let kv = json!({"key": text("last"), "create_revision": "200", "mod_revision": "202", "version": "2"});
    old.tell(json!({"events": [{"type": event, "kv": kv}]}));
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
