//! `aspen lock`: the command that runs under a lock, and how it ends.

use std::time::{Duration, Instant};

use super::*;

/// A node on which every lock is free. The lease 7 lives for 2 s, and cannot be renewed.
fn answer(path: &str, _: &Json) -> (u16, Json) {
    match path {
        "/leases" => (200, json!({"lease": 7, "ttl_s": 2})),
        "/leases/7/renew" => refused(503, "no_quorum"),
        "/read" => {
            let mut own = kv(b"job/7", b"");
            own["create_revision"] = json!(9);
            found(&[own], false)
        }
        _ => (200, json!({"revision": 9, "succeeded": true, "results": [{"put": {}}], "replayed": false})),
    }
}

#[tokio::test]
async fn command_gets_sigterm_before_its_lease_can_end_and_is_killed_then() {
    let dir = tempfile::tempdir().unwrap();
    let told = dir.path().join("told");
    let stubborn = "trap 'echo told > \"$0\"' TERM; while :; do sleep 0.05; done";
    let words = ["lock", "--ttl", "2", "job", "--", "sh", "-c", stubborn, told.to_str().unwrap()];
    let start = Instant::now();
    let run = run_on(answer, &words, b"").await;
    let lived = start.elapsed();
    assert_eq!(run.exit, Exit::Unavailable, "{}", run.stderr);
    assert!(run.stderr.contains("lost the lock or leadership 'job'"), "{}", run.stderr);
    assert!(told.exists(), "it was killed without a word");
    assert!(lived < Duration::from_secs(4), "it ran for {lived:?}, and its lease for 2 s");
}

#[tokio::test]
async fn exit_code_is_that_of_the_command_or_of_the_signal_that_ended_it() {
    for (script, code) in [("exit 3", 3), ("kill -KILL $$", 128 + 9), ("kill -TERM $$", 128 + 15)] {
        let run = run_on(answer, &["lock", "job", "--", "sh", "-c", script], b"").await;
        assert_eq!(run.exit, Exit::Command(code), "{script}: {}", run.stderr);
    }
}
