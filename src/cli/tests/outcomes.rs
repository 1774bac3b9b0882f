//! A command states its true outcome after a closed pipe or a lost reply.

use super::*;

#[tokio::test]
async fn closed_pipe_keeps_the_exit_code_of_a_failure() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let router = Router::new().fallback(async || axum::Json(cluster(&["follower"], "no_leader")));
    tokio::spawn(async move { axum::serve(listener, router).await });
    let terminal = Terminal {
        stdin: &mut std::io::empty(),
        stdout: &mut ClosedPipe,
        stderr: &mut std::io::sink(),
        is_interactive: false,
        shows_report: false,
        colours: Colours::default(),
    };
    let cli = Cli::parse_from(["aspen", "--addr", &address, "status"]);
    assert_eq!(run(cli, None, terminal).await, Exit::Unavailable);
}

#[tokio::test]
async fn revocation_whose_reply_is_lost_says_that_the_lease_is_gone() {
    let attempts = Arc::new(AtomicUsize::new(0));
    let answer = move |_: &str, _: &Json| match attempts.fetch_add(1, Ordering::SeqCst) {
        0 => refused(504, "outcome_unknown"),
        _ => refused(404, "lease_not_found"),
    };
    let run = run_on(answer, &["lease", "revoke", "7"], b"").await;
    assert_eq!(run.exit, Exit::OutcomeUnknown);
    assert!(
        run.stderr.contains("does not exist now") && !run.stderr.contains("may or may not"),
        "{}",
        run.stderr
    );
}

#[tokio::test]
async fn error_after_an_applied_write_is_no_refusal() {
    let answer = |_: &str, _: &Json| {
        let (status, mut body) = refused(406, "not_utf8");
        body["error"]["details"] = json!({"applied": true});
        (status, body)
    };
    let run = run_on(answer, &["--json", "del", "a"], b"").await;
    assert!(run.stderr.contains(r#""applied":true"#), "{}", run.stderr);
    assert_eq!(run.exit, Exit::OutcomeUnknown);
    assert!(!run.stderr.contains("may or may not"), "{}", run.stderr);
}

// The file system of macOS refuses such a name.
#[cfg(target_os = "linux")]
#[tokio::test]
async fn backup_whose_name_is_not_utf8_is_restored_and_checked() {
    use std::ffi::OsStr;
    use std::os::unix::ffi::OsStrExt;

    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join(OsStr::from_bytes(b"\xff.aspen"));
    let backup = concat!(env!("CARGO_MANIFEST_DIR"), "/../../fuzz/corpus/backup_file/seed-some");
    std::fs::copy(backup, &file).unwrap();
    let answer = |path: &str, _: &Json| match path {
        "/cluster" => refused(400, "bad_request"),
        _ => (200, json!({"revision": 7, "succeeded": true, "results": [], "replayed": false})),
    };
    let address = fake_node(answer).await;
    for command in ["restore", "--json backup --check"] {
        let words = ["aspen", "--addr", address.as_str()].into_iter().chain(command.split(' '));
        let cli = Cli::parse_from(words.map(OsStr::new).chain([file.as_os_str()]));
        let terminal = Terminal {
            stdin: &mut std::io::empty(),
            stdout: &mut std::io::sink(),
            stderr: &mut std::io::sink(),
            is_interactive: false,
            shows_report: false,
            colours: Colours::default(),
        };
        assert_eq!(run(cli, None, terminal).await, Exit::Done, "{command}");
    }
}

#[tokio::test]
async fn failure_has_the_advice_on_a_stopped_local_node_from_its_start() {
    let closed = TcpListener::bind("127.0.0.1:0").await.unwrap().local_addr().unwrap();
    let builder = aspen_client::KvClient::builder().address(closed.into());
    let client = builder.timeout(std::time::Duration::from_millis(500)).build().unwrap();
    let advice = Failure::from(client.health().await.unwrap_err()).body.action;
    assert!(advice.contains("`systemctl status aspen`"), "{advice}");
}
