//! The full output of `verify`, `repair` and `recover`, compared with tests/snapshots/reports/.
//!
//! `ASPEN_WRITE_SNAPSHOTS=1` rewrites the snapshots. `ASPEN_BINARIES=DIR` takes the reports from another
//! build.

use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Command;

use aspen_model::ClusterId;

use super::{LOG, damage, text};
use crate::support::cluster::Cluster;
use crate::support::eventually;
use crate::support::http::connect;
use crate::support::node::Node;
use crate::support::programs;
use crate::support::releases::fixture;

/// The commands that were run on one data directory, with their output and exit codes.
struct Transcript {
    dir: PathBuf,
    text: String,
}

impl Transcript {
    fn of(dir: &Path) -> Self {
        Self { dir: dir.to_owned(), text: String::new() }
    }

    fn run(mut self, commands: &[&str]) -> Self {
        let other_build = std::env::var_os("ASPEN_BINARIES").map(|dir| Path::new(&dir).join("aspen-node"));
        let program = other_build.unwrap_or_else(|| programs::NODE.into());
        for words in commands {
            let mut command = Command::new(&program);
            let output = command.args(words.split(' ')).arg("--data-dir").arg(&self.dir).output().unwrap();
            let code = output.status.code().expect("no signal ends it");
            self.text += &format!("$ aspen-node {words}\n{}[exit code {code}]\n\n", text(&output));
        }
        self
    }

    fn assert_matches(self, name: &str) {
        let base = self.dir.parent().unwrap().to_str().unwrap();
        let actual = self.text.replace(base, "/tmp").trim_end().to_owned() + "\n";
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("tests/snapshots/reports/{name}.txt"));
        if std::env::var_os("ASPEN_WRITE_SNAPSHOTS").is_some() {
            fs::write(&path, &actual).unwrap();
        }
        let expected = fs::read_to_string(&path).unwrap();
        assert!(actual == expected, "{name} differs; ASPEN_WRITE_SNAPSHOTS=1 rewrites it to:\n{actual}");
    }
}

/// Unpacks the data directory of a release's only node, so that sizes, indexes and checksums are the same in
/// every run. Its name has to be quoted in a shell.
fn unpack(base: &Path, release: &str) -> PathBuf {
    let dir = base.canonicalize().unwrap().join("aspen data");
    fs::create_dir(&dir).unwrap();
    let archive = fixture(&format!("{release}/data-dir.tar.gz"));
    let mut tar = Command::new("tar");
    tar.args(["--no-same-owner", "-xzf"]).arg(archive).arg("-C").arg(&dir);
    assert!(tar.status().unwrap().success());
    dir
}

#[test]
fn reports_on_intact_and_corrupt_directories_match_their_snapshots() {
    type Change = fn(&Path);
    const CHECKS: &[&str] = &["verify", "recover", "repair"];
    let unreadable_log: Change = |dir| {
        fs::remove_file(dir.join(LOG)).unwrap();
        fs::create_dir(dir.join(LOG)).unwrap();
    };
    let corrupt_state: Change = |dir| damage(&dir.join("state.redb"));
    let cases: [(&str, &str, Change, &[&str]); 8] = [
        ("intact", "0.1.1", |_| {}, &["verify", "verify --json", "recover", "repair"]),
        ("corrupt-state", "0.1.1", corrupt_state, &["verify", "recover", "repair --dry-run", "repair"]),
        ("corrupt-log", "0.1.1", |dir| damage(&dir.join(LOG)), CHECKS),
        (
            "corrupt-snapshot",
            "0.1.1",
            |dir| damage(&dir.join("snapshots/00000000000000000132.snapshot")),
            &["repair --dry-run", "repair"],
        ),
        ("missing-metadata", "0.1.1", |dir| fs::remove_file(dir.join("metadata.redb")).unwrap(), CHECKS),
        ("unreadable-log", "0.1.1", unreadable_log, CHECKS),
        ("unmigrated", "0.1.0", |_| {}, CHECKS),
        ("unmigrated-corrupt", "0.1.0", corrupt_state, &["repair"]),
    ];
    for (name, release, change, commands) in cases {
        let base = tempfile::tempdir().unwrap();
        let dir = unpack(base.path(), release);
        change(&dir);
        Transcript::of(&dir).run(commands).assert_matches(name);
    }
}

#[test]
fn the_repair_command_in_a_startup_error_works_in_another_directory() {
    let base = tempfile::tempdir().unwrap();
    let mut node = Node::new(1, base.path(), &["--healing", "off"]);
    node.dir = base.path().join("it's $HOME");
    node.start_serving();
    node.put("key", "value");
    assert!(node.terminate().success());
    damage(&node.dir.join("state.redb"));
    node.spawn();
    assert_eq!(node.wait_for_end().code(), Some(1));

    let log = node.last_log();
    let command = log.split('`').find(|part| part.starts_with("aspen-node repair")).expect(&log);
    let programs = Path::new(programs::NODE).parent().unwrap();
    let mut shell = Command::new("/bin/sh");
    let output = shell.args(["-c", command]).env("PATH", programs).current_dir("/").output().unwrap();
    assert!(output.status.success(), "{command}: {}", text(&output));
    node.start_serving();
    assert_eq!(node.value("key").as_deref(), Some("value"));
}

/// Masks cluster IDs, and the numbers in lines about log entries: a cluster logs some entries at times of its
/// own.
fn masked(line: &str) -> String {
    let words = line.split(' ').map(|word| {
        let id = word.trim_end_matches([',', '.']);
        let is_index = line.to_lowercase().contains("entr") && word.contains(|c: char| c.is_ascii_digit());
        match id.parse::<ClusterId>() {
            Ok(_) => word.replace(id, "CLUSTER"),
            Err(_) if is_index => word.replace(id.trim_end_matches(';'), "#"),
            Err(_) => word.to_owned(),
        }
    });
    words.collect::<Vec<_>>().join(" ") + "\n"
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reports_of_a_recovery_match_their_snapshot() {
    // The leader must still accept a write after its follower is gone.
    let base = tempfile::tempdir().unwrap();
    let node = |id| {
        Node::new(id, base.path(), &[])
            .with_env("ASPEN_RAFT__ELECTION_TIMEOUT_MIN_MS", "5000")
            .with_env("ASPEN_RAFT__ELECTION_TIMEOUT_MAX_MS", "6000")
    };
    let nodes = (1..=2).map(node).collect();
    let mut cluster = Cluster::form(base, nodes).await;
    cluster.nodes[0].put("committed", "");
    let addresses = [
        (cluster.nodes[0].http(), "HTTP"),
        (cluster.nodes[0].iroh_addr(), "IROH"),
        (cluster.nodes[1].iroh_addr(), "IROH"),
    ];

    println!("the survivor logs writes that it cannot commit");
    cluster.nodes[1].kill();
    let survivor = &mut cluster.nodes[0];
    let mut pending = Vec::new();
    for key in ["a", "b"] {
        let before = survivor.status().await.last_log_index;
        let body = serde_json::json!({"put": {"key": key, "value": ""}}).to_string();
        let head = "POST /write HTTP/1.1\r\nhost: localhost\r\ncontent-type: application/json";
        let mut stream = connect(survivor.http());
        write!(stream, "{head}\r\ncontent-length: {}\r\n\r\n{body}", body.len()).unwrap();
        pending.push(stream);
        eventually("the write is logged", async || survivor.status().await.last_log_index > before).await;
    }
    drop(pending);
    assert!(survivor.terminate().success());

    let mut transcript = Transcript::of(&survivor.dir).run(&["recover", "recover --yes"]);
    for (addr, name) in addresses {
        transcript.text = transcript.text.replace(&addr.to_string(), &format!("{name}_ADDR"));
    }
    transcript.text = transcript.text.lines().map(masked).collect();
    transcript.assert_matches("lost-quorum");
}
