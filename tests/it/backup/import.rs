//! `aspen import` into a real node, from another node and from a real etcd.

mod etcd;

use std::fmt::Display;
use std::fs::{self, File, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::process::{Child, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use aspen_model::{KeyRange, PutRequest, TxnRequest};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};

use crate::support::bearer::text;
use crate::support::cluster::Cluster;
use crate::support::node::Node;
use crate::support::{eventually, programs, wait_until};

/// An import in progress.
struct Import {
    process: Child,
    log: PathBuf,
}

impl Import {
    fn start(old: impl Display, node: &Node) -> Self {
        Self::with_flags(old, node, &[])
    }

    fn with_flags(old: impl Display, node: &Node, flags: &[&str]) -> Self {
        let log = node.dir.with_extension("import");
        let process = programs::aspen()
            .args(["--addr", &node.http().to_string(), "import", &old.to_string()])
            .args(flags)
            .stdin(Stdio::null())
            .stderr(File::create(&log).unwrap())
            .spawn();
        Self { process: process.expect("the client's binary starts"), log }
    }

    fn said(&self) -> String {
        std::fs::read_to_string(&self.log).unwrap()
    }

    async fn follows(&self) {
        self.says("mirroring changes").await;
    }

    async fn says(&self, text: &str) {
        eventually(text, async || self.said().contains(text)).await;
    }

    fn interrupt(&self) {
        self.signal(Signal::INT);
    }

    fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.process), signal).unwrap();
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

impl Drop for Import {
    fn drop(&mut self) {
        self.process.kill().ok();
        self.process.wait().ok();
        if std::thread::panicking() {
            eprintln!("{}", self.said());
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn import_keeps_leases_while_it_lasts_and_ends_with_the_last_change() {
    // etcd allows negative IDs.
    const LEASE: i64 = -5;
    const TTL: Duration = Duration::from_secs(3);
    let (old, new) = tokio::join!(Cluster::start(1, &[]), Cluster::start(1, &[]));
    let (source, holder, client) = (old.client(), old.client(), new.client());
    source.grant_lease(TTL.as_secs(), Some(LEASE.cast_unsigned())).await.unwrap();
    tokio::spawn(async move {
        while holder.renew_lease(LEASE.cast_unsigned()).await.is_ok() {
            tokio::time::sleep(TTL / 20).await;
        }
    });
    for number in (0..=10).rev() {
        let success =
            vec![PutRequest { lease: LEASE, ..PutRequest::new(format!("k{number:03}"), "v") }.into()];
        source.txn(TxnRequest { success, ..TxnRequest::default() }).await.unwrap();
    }
    source.put("last", "v").await.unwrap();
    let import = Import::start(old.nodes[0].http(), &new.nodes[0]);
    let is_there = async |key: &str| client.get(key).await.unwrap().is_some();
    import.follows().await;

    println!("an import that takes longer than a lease lives");
    let copied_at = Instant::now();
    while copied_at.elapsed() < TTL * 2 {
        assert!(is_there("k000").await, "the lease was not renewed");
        tokio::time::sleep(TTL / 20).await;
    }

    println!("a lease that ends here while changes follow");
    client.revoke_lease(LEASE.cast_unsigned()).await.unwrap();
    let leased = async || client.range(KeyRange::prefix("k")).await.unwrap().range.kvs;
    eventually("its keys are copied again", async || leased().await.len() == 11).await;
    let kvs = leased().await;
    assert!(kvs.iter().map(|kv| kv.create_revision).eq((2..=12).rev()), "locks change their order: {kvs:?}");

    println!("changes that are not mirrored yet when the import is interrupted");
    import.signal(Signal::STOP);
    source.put("late", "v").await.unwrap();
    old.nodes[0].aspen("del last");
    import.interrupt();
    import.signal(Signal::CONT);
    let (status, said) = import.ended();
    assert!(status.success(), "{said}");
    assert!(said.contains("everything up to revision 15 was copied"), "{said}");
    assert!(said.contains("cannot continue the source's revisions"), "{said}");
    assert!(is_there("late").await && !is_there("last").await);
}

#[tokio::test(flavor = "multi_thread")]
async fn import_misses_no_key_at_the_borders_of_its_ranges() {
    let (old, new) = tokio::join!(Cluster::start(1, &[]), Cluster::start(1, &[]));
    let (mut keys, mut longest) = (Vec::new(), vec![Vec::new()]);
    for _ in 0..6 {
        longest = longest
            .iter()
            .flat_map(|key| [0_u8, 1, 254, 255].map(|byte| [&key[..], &[byte]].concat()))
            .collect();
        keys.extend(longest.clone());
    }
    for keys in keys.chunks(128) {
        let success = keys.iter().map(|key| PutRequest::new(key, "v").into()).collect();
        old.client().txn(TxnRequest { success, ..TxnRequest::default() }).await.unwrap();
    }
    let (status, said) = Import::with_flags(old.nodes[0].http(), &new.nodes[0], &["--once"]).ended();
    assert!(status.success() && said.contains(&format!("imported {} keys", keys.len())), "{said}");

    println!("the source goes on writing, at revisions that this cluster does not use");
    let [old, new] = [old.client(), new.client()];
    assert_eq!(new.get(&keys[0]).await.unwrap(), old.get(&keys[0]).await.unwrap());
    let seen = old.put("later", "old").await.unwrap().revision;
    assert!(new.put("later", "new").await.unwrap().revision > seen);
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
async fn import_without_an_administrator_changes_revisions_only_on_request() {
    let (old, new) = tokio::join!(Cluster::start(1, &[]), Cluster::start(1, &[]));
    let (source, node, file) = (&old.nodes[0], &new.nodes[0], new.dir().join("ann"));
    source.put("key", "value");
    let all_keys = json!({"permType": "READWRITE", "key": text("\0"), "range_end": text("\0")});
    let ann = json!({"name": "ann", "password": "of ann"});
    node.post("/v3/auth/role/add", &json!({"name": "writer"})).ok();
    node.post("/v3/auth/role/grant", &json!({"name": "writer", "perm": all_keys})).ok();
    node.post("/v3/auth/user/add", &ann).ok();
    node.post("/v3/auth/user/grant", &json!({"user": "ann", "role": "writer"})).ok();
    crate::backup::full::close(node, "of root");
    let login = node.post("/v3/auth/authenticate", &ann).ok();
    fs::write(&file, login["token"].as_str().unwrap()).unwrap();
    fs::set_permissions(&file, Permissions::from_mode(0o600)).unwrap();
    let import = |choice: &[&str]| {
        let flags = ["--once", "--token-file", file.to_str().unwrap()];
        Import::with_flags(source.http(), node, &[&flags[..], choice].concat()).ended()
    };

    let (status, said) = import(&[]);
    assert!(status.code() == Some(4) && said.contains("you are not an administrator"), "{said}");
    // An import needs an empty cluster, so this also shows that the first one has copied nothing.
    let (status, said) = import(&["--plain"]);
    assert!(status.success() && said.contains("copied all keys"), "{said}");
}

#[tokio::test(flavor = "multi_thread")]
async fn import_logs_in_and_brings_users_and_roles_without_passwords() {
    let (old, new) = tokio::join!(Cluster::start(1, &[]), Cluster::start(1, &[]));
    let (source, node, file) = (&old.nodes[0], &new.nodes[0], old.dir().join("password"));
    let perm = json!({"permType": "WRITE", "key": text("a"), "range_end": text("b")});
    source.put("secret", "value");
    source.post("/v3/auth/role/add", &json!({"name": "writer"})).ok();
    source.post("/v3/auth/role/grant", &json!({"name": "writer", "perm": perm})).ok();
    crate::backup::full::close(source, "right");
    let import = |password: &str, choice: &[&str]| {
        fs::write(&file, password).unwrap();
        fs::set_permissions(&file, Permissions::from_mode(0o600)).unwrap();
        let flags = ["--once", "--source-user", "root", "--source-password-file", file.to_str().unwrap()];
        Import::with_flags(source.http(), node, &[&flags[..], choice].concat()).ended()
    };
    let (status, said) = Import::start(source.http(), node).ended();
    assert!(status.code() == Some(3) && said.contains("--source-user"), "{said}");
    let (status, said) = import("wrong\n", &[]);
    assert!(status.code() == Some(3) && said.contains("cannot log in as root"), "{said}");
    let (status, said) = import("right\n", &[]);
    assert!(status.code() == Some(4) && said.contains("any client could read its keys"), "{said}");
    let (status, said) = import("right\n", &["--users", "add"]);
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

#[tokio::test(flavor = "multi_thread")]
async fn import_adds_users_beside_the_clusters_own_only_if_asked() {
    let old = Cluster::start(1, &[]).await;
    let source = &old.nodes[0];
    source.put("key", "value");
    source.post("/v3/auth/user/add", &json!({"name": "ann", "password": "of ann"})).ok();
    for (choice, users) in [("skip", json!(["own"])), ("add", json!(["ann", "own"]))] {
        let new = Cluster::start(1, &[]).await;
        let node = &new.nodes[0];
        node.post("/v3/auth/user/add", &json!({"name": "own", "password": "of own"})).ok();
        let (status, said) = Import::with_flags(source.http(), node, &["--once"]).ended();
        assert!(status.code() == Some(4) && said.contains("--users add"), "{said}");
        let (status, said) = Import::with_flags(source.http(), node, &["--once", "--users", choice]).ended();
        assert!(status.success(), "{said}");
        assert_eq!(node.post("/v3/auth/user/list", &json!({})).ok()["users"], users);
    }

    println!("phase: an imported user gets another cluster's password only if asked");
    let new = Cluster::start(1, &[]).await;
    let node = &new.nodes[0];
    assert!(Import::with_flags(source.http(), node, &["--once"]).ended().0.success());
    let backup = source.dir.with_extension("aspen").display().to_string();
    source.aspen(&format!("backup {backup}"));
    let address = node.http().to_string();
    let restore = ["--addr", &address, "restore", &backup, "--replace"];
    let refused = programs::aspen().args(restore).output().unwrap();
    assert!(String::from_utf8_lossy(&refused.stderr).contains("--users add"), "{refused:?}");
    assert_eq!(refused.status.code(), Some(4));
}

#[cfg(feature = "hiqlite")]
#[tokio::test(flavor = "multi_thread")]
async fn import_into_hiqlite_copies_and_follows_the_keys_and_says_what_it_cannot_keep() {
    let (old, base) = (Cluster::start(1, &[]).await, tempfile::tempdir().unwrap());
    let (source, node) = (&old.nodes[0], crate::support::hiqlite::Embedded::founded(base.path()).node);
    source.put("copied", "1");
    source.put("deleted", "1");
    let (status, said) = Import::start(source.http(), &node).ended();
    assert!(status.code() == Some(4) && said.contains("--plain"), "{said}");
    let import = Import::with_flags(source.http(), &node, &["--plain"]);
    import.follows().await;
    source.aspen("del deleted");
    source.put("later", "2");
    import.interrupt();
    let (status, said) = import.ended();
    assert!(status.success() && said.contains("the order of locks and elections change"), "{said}");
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
    let (mut old, first, second) =
        tokio::join!(Cluster::start(1, &[]), Cluster::start(1, &[]), Cluster::start(1, &[]));
    old.nodes[0].put("copied", "1");
    let waiting = Import::start(old.nodes[0].http(), &first.nodes[0]);
    let limited = Import::with_flags(old.nodes[0].http(), &second.nodes[0], &["--timeout", "5"]);
    tokio::join!(waiting.follows(), limited.follows());
    old.nodes[0].kill();
    waiting.says("still trying").await;
    waiting.interrupt();
    for (status, said) in [waiting.ended(), limited.ended()] {
        assert_eq!(status.code(), Some(3), "{said}");
        assert!(said.contains("imported http://") && said.contains("up to its revision 2,"), "{said}");
        assert!(said.contains("later changes may be missing"), "{said}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn import_of_a_cluster_into_itself_is_refused() {
    let cluster = Cluster::start(1, &[]).await;
    let node = &cluster.nodes[0];
    let (status, said) = Import::start(node.http(), node).ended();
    assert_eq!(status.code(), Some(4), "{said}");
    assert!(said.contains("is a member of the destination cluster"), "{said}");
}

/// Changes a key here, and then in the old store. Returns its value after the import has stopped.
async fn after_conflict(here: &str, there: &str) -> Option<String> {
    let (old, new) = tokio::join!(Cluster::start(1, &[]), Cluster::start(1, &[]));
    let (source, node) = (&old.nodes[0], &new.nodes[0]);
    source.put("last", "v");
    let import = Import::start(source.http(), node);
    import.follows().await;
    node.aspen(here);
    source.put("other", "v");
    eventually("another key is mirrored", async || node.value("other").is_some()).await;
    source.aspen(there);
    let (status, said) = import.ended();
    assert_eq!(status.code(), Some(4), "{said}");
    assert!(said.contains("up to its revision 3,") && said.contains("without overwriting it"), "{said}");
    node.value("last")
}

#[tokio::test(flavor = "multi_thread")]
async fn import_stops_rather_than_undo_what_a_program_has_written_here() {
    assert_eq!(after_conflict("put last newer", "del last").await.as_deref(), Some("newer"));
    assert_eq!(after_conflict("del last", "put last again").await, None);
}
