//! `aspen backup --follow` beside real nodes, through failures of the cluster and of the command.

mod age;
mod faults;
mod model;
mod stores;

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use serde_json::{Value, json};

use crate::support::cluster::Cluster;
use crate::support::node::Node;
use crate::support::programs;
use crate::support::wait_until;

/// A key pair for these tests alone.
const RECIPIENT: &str = "age104lx63fqppua3yp57tngudryxmkw9gewqdka8yerj0en7x27rfkqx8tt8j";
const IDENTITY: &str = "AGE-SECRET-KEY-18UEEFL8Q5F3MVPXH0FSC2PHVA4039PMK6DEM7NWZ0Y6LCAGWV4GQCMDN9D";

/// The working directory of the commands, with the chains in `chains`.
struct Site(tempfile::TempDir);

impl Site {
    fn new() -> Self {
        let dir = tempfile::tempdir().expect("a temporary directory can be made");
        fs::create_dir(dir.path().join("chains")).expect("the directory is writable");
        fs::write(dir.path().join("key"), IDENTITY).expect("the directory is writable");
        Self(dir)
    }

    fn command(&self, cluster: &Cluster, words: &str) -> Command {
        let addresses: Vec<_> = cluster.nodes.iter().map(|node| node.http().to_string()).collect();
        let mut command = programs::aspen();
        command.args(["--json", "--addr", &addresses.join(",")]).args(words.split_whitespace());
        command.stdin(Stdio::null()).current_dir(self.0.path());
        command
    }

    fn run(&self, cluster: &Cluster, words: &str) -> Value {
        let output = self.command(cluster, words).output().expect("the binary runs");
        assert!(output.status.success(), "aspen {words}: {}", String::from_utf8_lossy(&output.stderr));
        serde_json::from_slice(&output.stdout).expect("the output is JSON")
    }

    fn follow(&self, cluster: &Cluster, flags: &str) -> Follower {
        Follower::start(self.command(cluster, &format!("backup --follow chains {flags}")))
    }

    fn chains(&self, cluster: &Cluster) -> Vec<Value> {
        serde_json::from_value(self.run(cluster, "backup --list chains")).expect("it is a list")
    }

    fn await_revision(&self, cluster: &Cluster, revision: u64) {
        let has_it = |chain: &Value| chain["chain"]["to_revision"].as_u64() >= Some(revision);
        wait_until("a chain has the revision", || self.chains(cluster).iter().any(has_it));
    }

    fn files(&self) -> Vec<PathBuf> {
        let entries = fs::read_dir(self.0.path().join("chains")).expect("the directory exists");
        entries.map(|entry| entry.expect("the directory is readable").path()).collect()
    }

    /// Restores into a new cluster.
    async fn restore(&self, words: &str) -> Cluster {
        let cluster = Cluster::start(1, &[]).await;
        self.run(&cluster, &format!("restore {words}"));
        cluster
    }
}

struct Follower {
    child: Child,
    log: tempfile::NamedTempFile,
    read: usize,
}

impl Follower {
    fn start(mut command: Command) -> Self {
        let log = tempfile::NamedTempFile::new().expect("a temporary file can be made");
        let out = File::create(log.path()).expect("the file exists");
        let child = command.stdout(out).spawn();
        Self { child: child.expect("the binary runs"), log, read: 0 }
    }

    /// Waits for the next line that has this text, and returns its chain.
    fn await_line(&mut self, text: &str) -> String {
        let mut found = None;
        wait_until(&format!("the command prints '{text}'"), || {
            let exit = self.child.try_wait().expect("it is a child");
            let log = fs::read_to_string(self.log.path()).expect("the log is text");
            let mut lines = log.split_inclusive('\n').enumerate().skip(self.read);
            if let Some((number, line)) = lines.find(|(_, line)| line.contains(text) && line.ends_with('\n'))
            {
                let line: Value = serde_json::from_str(line).expect("each line is JSON");
                (self.read, found) = (number + 1, line["chain"].as_str().map(str::to_owned));
            }
            assert!(found.is_some() || exit.is_none(), "it has exited with {exit:?} before '{text}':\n{log}");
            found.is_some()
        });
        found.expect("it was awaited")
    }

    fn signal(&self, name: &str) {
        let sent = Command::new("sh").args(["-c", &format!("kill -{name} {}", self.child.id())]).status();
        assert!(sent.expect("a shell runs").success());
    }

    fn stop(mut self) {
        self.signal("TERM");
        wait_until("the command exits", || self.child.try_wait().expect("it is a child").is_some());
        assert!(self.child.wait().expect("it has exited").success());
    }
}

impl Drop for Follower {
    fn drop(&mut self) {
        self.child.kill().ok();
        self.child.wait().ok();
    }
}

async fn put(cluster: &Cluster, key: &'static str) -> u64 {
    cluster.client().put(key, "plain value").await.expect("a put is acknowledged").revision.cast_unsigned()
}

async fn keys(cluster: &Cluster) -> Vec<String> {
    let all = cluster.client().range(aspen_model::KeyRange::all()).await.expect("the cluster serves");
    all.range.kvs.iter().map(|kv| String::from_utf8_lossy(&kv.key).into_owned()).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn encrypted_chain_survives_a_failover_a_kill_and_a_second_copy() {
    let (site, mut cluster) = (Site::new(), Cluster::start(3, &[]).await);
    let flags = format!("--recipient {RECIPIENT} --keep 1");
    put(&cluster, "deleted").await;
    let mut first = site.follow(&cluster, &flags);
    let chain = first.await_line("started");

    // Node 1 leads, and serves the watch.
    cluster.nodes[0].signal("STOP");
    cluster.nodes.rotate_left(1);
    site.await_revision(&cluster, put(&cluster, "after the failover").await);
    drop(first);
    cluster.nodes.pop().unwrap().kill();
    cluster.client().delete("deleted").await.unwrap();

    let mut copies = [site.follow(&cluster, &flags), site.follow(&cluster, &flags)];
    copies.iter_mut().for_each(|copy| assert_eq!(copy.await_line("resumed"), chain));
    let node = &cluster.nodes[0];
    node.post("/v3/lease/grant", &json!({ "ID": 7, "TTL": 900 })).ok();
    node.post("/v3/kv/put", &json!({ "key": "bGVhc2Vk", "lease": 7 })).ok();
    node.post("/v3/auth/role/add", &json!({ "name": "reader" })).ok();
    node.post("/v3/auth/user/add", &json!({ "name": "ann", "options": { "no_password": true } })).ok();
    let has_metric = |node: &Node| node.figure("aspen_backup_chain_timestamp_seconds") > 0.0;
    wait_until("a node shows the chain's time", || cluster.nodes.iter().any(has_metric));
    let is_audited = || site.run(&cluster, "audit").to_string().contains("backup catalog");
    wait_until("the read of the users is in the audit log", is_audited);
    copies.into_iter().for_each(Follower::stop);
    for file in site.files().iter().filter(|file| file.extension().is_some_and(|end| end != "partial")) {
        assert!(fs::read(file).unwrap().starts_with(b"age-encryption.org/"), "{file:?}");
    }

    drop(cluster);
    let restored = site.restore("chains --identity key").await;
    assert_eq!(keys(&restored).await, ["after the failover", "leased"]);
    let node = &restored.nodes[0];
    let lease = node.post("/v3/lease/timetolive", &json!({ "ID": 7, "keys": true })).ok();
    assert_eq!((&lease["grantedTTL"], &lease["keys"]), (&json!("900"), &json!(["bGVhc2Vk"])));
    assert_eq!(node.post("/v3/auth/user/list", &json!({})).ok()["users"], json!(["ann"]));
    assert_eq!(node.post("/v3/auth/role/list", &json!({})).ok()["roles"], json!(["reader"]));
}

#[tokio::test(flavor = "multi_thread")]
async fn compaction_and_restore_start_new_chains_and_the_kept_ones_are_intact() {
    let (site, cluster) = (Site::new(), Cluster::start(1, &[]).await);
    put(&cluster, "a").await;
    site.run(&cluster, "backup chains/manual");
    let first = site.follow(&cluster, "--keep 2").await_line("started");
    put(&cluster, "b").await;
    site.run(&cluster, &format!("compact {}", put(&cluster, "c").await));

    let mut follower = site.follow(&cluster, "--keep 2");
    assert_eq!(follower.await_line("compacted"), first);
    let second = follower.await_line("started");
    site.await_revision(&cluster, put(&cluster, "d").await);
    // The oldest chain is of a time when the clock was far ahead.
    let future = first.replace("-000000000002-20", "-000000000001-29");
    fs::write(site.0.path().join(format!("{future}.backup")), "").unwrap();
    site.run(&cluster, "restore chains/manual --replace");
    assert_eq!(follower.await_line("restored"), second);
    assert_eq!(follower.await_line("deleted"), future);
    put(&cluster, "e").await;
    follower.stop();

    assert_eq!(site.chains(&cluster).len(), 3, "the first chain is too recent to be deleted");
    for (source, expected) in
        [(&second[..], &["a", "b", "c", "d"][..]), ("chains", &["a", "e"]), ("chains/manual", &["a"])]
    {
        site.run(&cluster, &format!("restore {source} --replace"));
        assert_eq!(keys(&cluster).await, expected);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn chain_is_replaced_when_it_is_old_deleted_or_for_other_recipients() {
    let (site, cluster) = (Site::new(), Cluster::start(1, &[]).await);
    let mut follower = site.follow(&cluster, "--full-every 1s --keep 1");
    let first = follower.await_line("started");
    assert_ne!(follower.await_line("started"), first);
    assert_eq!(follower.await_line("deleted"), first);
    follower.stop();

    let mut follower = site.follow(&cluster, &format!("--recipient {RECIPIENT}"));
    let encrypted = follower.await_line("started");
    fs::remove_file(site.0.path().join(format!("{encrypted}.backup.age"))).unwrap();
    put(&cluster, "a").await;
    assert_eq!(follower.await_line("is missing"), encrypted);
    let last = follower.await_line("started");
    follower.stop();
    assert_eq!(keys(&site.restore(&format!("{last} --identity key")).await).await, ["a"]);
    assert_eq!(site.follow(&cluster, "").await_line("other recipients"), last);
}

#[tokio::test(flavor = "multi_thread")]
async fn cluster_that_was_rolled_back_does_not_continue_its_chain() {
    let (site, mut cluster) = (Site::new(), Cluster::start(1, &[]).await);
    let (data, copy) = (cluster.nodes[0].dir.clone(), site.0.path().join("copy"));
    let restart_after_copy = |node: &mut Node, from: &Path, to: &Path| {
        node.terminate();
        fs::remove_dir_all(to).ok();
        assert!(Command::new("cp").arg("-a").args([from, to]).status().unwrap().success());
        node.start_serving();
    };
    restart_after_copy(&mut cluster.nodes[0], &data, &copy);
    let mut follower = site.follow(&cluster, "");
    let chain = follower.await_line("started");
    put(&cluster, "lost").await;
    let second = aspen_model::clock::now_ms() / 1_000;
    follower.stop();

    restart_after_copy(&mut cluster.nodes[0], &copy, &data);
    wait_until("the next second begins", || aspen_model::clock::now_ms() / 1_000 > second);
    put(&cluster, "same revision").await;
    put(&cluster, "then").await;
    let mut follower = site.follow(&cluster, "");
    assert_eq!(follower.await_line("rolled back"), chain);
    follower.await_line("started");
    follower.stop();
    assert_eq!(keys(&site.restore("chains").await).await, ["same revision", "then"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn chain_of_cluster_version_3_is_resumed_and_gets_the_last_writes_before_a_lost_quorum() {
    let site = Site::new();
    let settings = site.0.path().join("aspen.toml");
    fs::write(&settings, "cluster_version_max = 3").unwrap();
    let mut cluster = Cluster::start(2, &["--config", settings.to_str().unwrap()]).await;
    site.follow(&cluster, "").await_line("started");
    put(&cluster, "a").await;
    let mut follower = site.follow(&cluster, "");
    follower.await_line("resumed");
    let last = put(&cluster, "b").await;
    cluster.nodes[1].signal("STOP");
    site.await_revision(&cluster, last);
    drop(follower);
    cluster.nodes[1].kill();
    assert_eq!(keys(&site.restore("chains").await).await, ["a", "b"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn wrong_arguments_end_the_command() {
    let (site, cluster) = (Site::new(), Cluster::start(1, &[]).await);
    for (words, code, text) in [
        ("--follow -", 2, "needs a directory"),
        ("--follow key", 2, "needs a directory"),
        ("--follow absent/", 2, "cannot list absent"),
        ("--follow chains --rev 1", 2, "--rev"),
        ("--follow chains --full-every 8d", 2, "7d"),
        ("chains/ --full-every 1h", 2, "--follow"),
        ("--follow chains --cluster-id 7ab6271e-ca92-46c2-865a-39464a5ce2dd", 3, "other_cluster"),
    ] {
        let output = site.command(&cluster, &format!("backup {words}")).output().unwrap();
        let printed = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.code() == Some(code) && printed.contains(text), "{words}: {output:?}");
    }
    assert!(site.files().is_empty());
}
