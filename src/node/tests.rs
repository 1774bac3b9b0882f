//! A whole node in the test's process.

use aspen_store::types::TypeConfig;
use openraft::type_config::TypeConfigExt;

use super::*;
use crate::config::ProgramSettings;
use crate::startup::raft::StartedRaft;

const TIMEOUT: Duration = Duration::from_secs(60);

/// Starts a node, lets `fail` cause a panic in it, and returns the error with which the node ends.
fn error_after(fail: impl AsyncFnOnce(&StartedRaft)) -> NodeError {
    let dir = tempfile::tempdir().unwrap();
    let values = vec![("data_dir".to_owned(), dir.path().display().to_string())];
    let settings = ProgramSettings { values, ..ProgramSettings::default() }.load().unwrap();
    let context = HostContext {
        logs: LogControl::owned_by_program(),
        announce: |_| (),
        stage: watch::Sender::default(),
        stop: Stop::default(),
        settings,
        source: SettingsSource::new(|| anyhow::bail!("nothing asks for a reload")),
        failure: None,
    };
    let life = Box::pin(async {
        let tasks_stop = CancellationToken::new();
        let node = Box::pin(Node::start(context, metrics::create().0, tasks_stop.clone())).await.unwrap();
        let started = node.started.clone();
        assert!(!tasks_stop.is_cancelled(), "{:?}", node.supervision.failure());
        fail(&started).await;
        tasks_stop.cancelled().await;
        // Raft ends even before the node is stopped, so that it cannot vote meanwhile.
        let mut votes = started.raft.watch_vote_progress();
        while votes.changed().await.is_ok() {}
        node.stop(&tasks_stop).await.unwrap_err()
    });
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
    runtime.block_on(async { tokio::time::timeout(TIMEOUT, life).await }).expect("the node stops by itself")
}

#[test]
fn a_failed_check_in_any_task_stops_the_node_with_its_reason() {
    let assert_failed = |error: NodeError, check: &str| {
        assert!(matches!(error, NodeError::TaskFailed(_)), "{error:?}");
        assert_eq!(error.to_string(), format!("raft failed: Raft stopped: a task panicked: {check}"));
    };

    let error = error_after(async |started| {
        started.raft.with_raft_state::<_, ()>(|_| panic!("in Raft's core")).await.unwrap_err();
    });
    assert_failed(error, "in Raft's core");

    let error = error_after(async |started| {
        let replication = async { panic!("in a task of Raft's core") };
        started.raft.with_raft_state(|_| drop(TypeConfig::spawn(replication))).await.ok();
    });
    assert_failed(error, "in a task of Raft's core");

    let error = error_after(async |started| {
        started.consensus.alarm.spawn(async { panic!("in a background task") });
    });
    assert_failed(error, "in a background task");
}
