//! Notifies systemd of the node's state: ready, status, reloading, alive and stopping. Without systemd, and
//! in a program that embeds the node, the calls do nothing.
//!
//! Once a node on the Raft backend has started, it sends watchdog keep-alives only while Raft's core task
//! answers a test request. If that task hangs or the process is suspended, systemd restarts the node after
//! the unit's `WatchdogSec`.
//!
//! # Invariants
//!
//! The test request times out after half of `WatchdogSec`, so that one slow answer does not get the node
//! killed.

use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use std::{env, fs};

use aspen_access::notify_socket::{self, NOTIFY_SOCKET};
use aspen_client::printable;
use aspen_model::{ClusterStatus, NodeState};
use aspen_raft::RaftHandle;
use aspen_raft::backend::ClusterController;
use aspen_service::members::bootstrap_status::BootstrapStatus;
use aspen_store::mutex::lock;
use sd_notify::NotifyState;
use tokio::time::{Instant, MissedTickBehavior};

use crate::logging::LogControl;

/// Pause between two status reports to systemd.
const SYSTEMD_STATUS_INTERVAL_MS: u64 = 1_000;

/// The file in the runtime directory that holds the result of the last reload. The unit's `ExecReload`
/// empties it, sends SIGHUP, and waits until the node writes a result. The file's name and the results
/// (`applied` and `refused`) must stay stable.
const RELOAD_RESULT_FILE: &str = "reload";

/// The status line that was last sent to systemd, which `systemctl status` shows for this process.
static LAST_STATUS: Mutex<Option<String>> = Mutex::new(None);

/// Whether the node is the whole process. Otherwise, a unit and its socket are those of the embedding
/// program.
static SPEAKS_FOR_PROCESS: AtomicBool = AtomicBool::new(false);

/// Lets the node report to the systemd unit of this process, if there is one.
pub fn speak_for_process() {
    SPEAKS_FOR_PROCESS.store(true, Ordering::Relaxed);
}

/// Whether systemd has started the node with `Type=notify`.
pub(crate) fn is_supervising() -> bool {
    SPEAKS_FOR_PROCESS.load(Ordering::Relaxed) && env::var_os(NOTIFY_SOCKET).is_some()
}

/// Returns the systemd unit's first `RuntimeDirectory`, or `None` if it has none or systemd does not
/// supervise the process.
pub(crate) fn runtime_directory() -> Option<PathBuf> {
    env::split_paths(&env::var_os("RUNTIME_DIRECTORY").filter(|_| is_supervising())?).next()
}

/// Returns the status line that was last sent to systemd.
pub(crate) fn last_status() -> Option<String> {
    lock(&LAST_STATUS).clone()
}

/// Shows `progress` in `systemctl status` during a slow startup, and extends the unit's start timeout.
pub(crate) fn still_starting(progress: &str) {
    /// The extension of systemd's start timeout: half an hour. It is this long because verifying a large file
    /// reports no progress until it ends.
    const EXTENSION_US: u32 = 30 * 60 * 1_000_000;
    notify(&[NotifyState::ExtendTimeoutUsec(EXTENSION_US), NotifyState::Status(progress)]);
}

/// Tells systemd that the node is ready, meaning that its ports are open and its tasks run. Also sends its
/// status line.
pub fn ready(status: &ClusterStatus) {
    notify(&[NotifyState::Ready, NotifyState::Status(&status_line(status))]);
}

/// Keeps telling systemd that the node is ready and alive, although the node is still waiting for its cluster
/// to form. Runs until the future is dropped. Without this, `systemctl start` on the first machine would
/// block until the last machine is installed.
pub(crate) async fn keep_waiting(status: BootstrapStatus) {
    loop {
        let status_line = status.message();
        notify(&[NotifyState::Ready, NotifyState::Watchdog, NotifyState::Status(&status_line)]);
        aspen_raft::ticks::pause(Duration::from_millis(SYSTEMD_STATUS_INTERVAL_MS)).await;
    }
}

/// Shows the progress of the start in `systemctl status`, without extending the unit's start timeout.
pub(crate) fn show(progress: &str) {
    notify(&[NotifyState::Status(progress)]);
}

/// Reports that the node is reloading its settings.
pub fn reloading() {
    match NotifyState::monotonic_usec_now() {
        Ok(now) => notify(&[NotifyState::Reloading, now]),
        Err(_) => notify(&[NotifyState::Reloading]),
    }
}

/// Records that the settings were applied, in the file that the unit's `ExecReload` waits on, so that
/// `systemctl reload` succeeds.
pub(crate) fn settings_applied() {
    write_reload_result("applied\n");
}

/// Records that the new settings were refused, so that `systemctl reload` fails. No systemd notification can
/// cause that, so the result goes to a file that the unit's `ExecReload` waits on.
pub(crate) fn settings_refused() {
    write_reload_result("refused\n");
}

/// Writes the result of a reload to the file that the unit's `ExecReload` waits on. The file is in the
/// runtime directory, which is in memory, so this does not block.
fn write_reload_result(result: &str) {
    if let Some(path) = runtime_directory().map(|dir| dir.join(RELOAD_RESULT_FILE))
        && let Err(error) = fs::write(&path, result)
    {
        tracing::warn!(
            "cannot write {}, so `systemctl reload` may report a wrong result: {error}. Check the unit's RuntimeDirectory",
            path.display()
        );
    }
}

/// Reports that the node is stopping.
pub fn stopping() {
    notify(&[
        NotifyState::Stopping,
        NotifyState::Status("shutting down, after transferring leadership if it is the leader"),
    ]);
}

/// Sends the node's status and the watchdog's keep-alives to systemd.
#[derive(Clone)]
pub(crate) struct Systemd {
    /// The node's Raft, which must answer a test request before each watchdog keep-alive is sent. It is
    /// `None` on the Hiqlite backend, which runs its own Raft. Keep-alives are then sent without a check.
    raft: Option<RaftHandle>,
    cluster: Arc<dyn ClusterController>,
    logs: LogControl,
    watchdog: Option<Duration>,
}

impl Systemd {
    /// Creates the notifier, or returns `None` if systemd did not start the process with `Type=notify`.
    pub(crate) fn find(
        raft: Option<RaftHandle>,
        cluster: Arc<dyn ClusterController>,
        logs: LogControl,
    ) -> Option<Self> {
        is_supervising().then(|| Self { raft, cluster, logs, watchdog: sd_notify::watchdog_enabled() })
    }

    /// Sends status changes and watchdog keep-alives to systemd until this future is dropped. Also keeps the
    /// node ID and term in the journal's log lines up to date.
    pub(crate) async fn keep_notifying(self) {
        let status_interval = Duration::from_millis(SYSTEMD_STATUS_INTERVAL_MS);
        // Send at least three keep-alives in each watchdog period, so that one may be late and one lost.
        let interval = self.watchdog.map_or(status_interval, |watchdog| (watchdog / 3).min(status_interval));
        let mut ticks = tokio::time::interval(interval);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut last_sent = String::new();
        loop {
            ticks.tick().await;
            let status = self.cluster.status();
            self.logs.name_node(status.node_id.0, status.term);
            let now = status_line(&status);
            if now != last_sent {
                notify(&[NotifyState::Status(&now)]);
                last_sent = now;
            }
            if let Some(watchdog) = self.watchdog {
                self.send_keep_alive(watchdog / 2).await;
            }
        }
    }

    async fn send_keep_alive(&self, limit: Duration) {
        let Some(raft) = &self.raft else {
            return notify(&[NotifyState::Watchdog]);
        };
        let asked = Instant::now();
        match tokio::time::timeout(limit, raft.with_raft_state(|_| ())).await {
            Ok(Ok(())) => notify(&[NotifyState::Watchdog]),
            // Raft has stopped, so send no keep-alive. `RaftActor` reports the reason, and the node exits.
            Ok(Err(_)) => {}
            Err(_) => tracing::error!(
                "Raft has been unresponsive for {} ms: the node sends no watchdog keep-alive, so systemd will restart it",
                asked.elapsed().as_millis()
            ),
        }
    }
}

/// Builds the status line for `systemctl status`: the node's status text, plus its revision and how many
/// committed entries it has yet to apply.
fn status_line(status: &ClusterStatus) -> String {
    let behind = status.committed_index.unwrap_or(0).saturating_sub(status.applied_index.unwrap_or(0));
    let mut explanation = status.explanation.clone();
    if matches!(status.state, NodeState::Serving | NodeState::NoLeader | NodeState::Recovering) {
        explanation.append(&format!(", at revision {}", status.revision));
    }
    if behind > 0 {
        explanation.append(&format!(", {behind} entries behind"));
    }
    explanation.to_string()
}

fn notify(state: &[NotifyState<'_>]) {
    if !is_supervising() {
        return;
    }
    for field in state {
        if let NotifyState::Status(status) = field {
            *lock(&LAST_STATUS) = Some(printable::message(status));
        }
    }
    if let Err(error) = notify_socket::send(state) {
        tracing::debug!("cannot notify systemd: {error}");
    }
}
