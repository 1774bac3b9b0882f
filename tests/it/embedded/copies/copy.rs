//! A process that runs `examples/replicated.rs`, and the thread that sends it commands.

use std::io::{BufRead, BufReader, Write};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, ChildStdout, Command, ExitStatus, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use aspen_client::{ClientError, KvClient};
use aspen_model::{ClusterStatus, NodeId};
use rustix::process::{Pid, Signal, kill_process};

use super::RECOVERY_TIMEOUT;
use super::workload::Workload;
use crate::embedded::host::{self, FIRST_LINE};
use crate::support::{PATIENCE, wait_within};

/// The timeout of one question about the membership, which is then asked again.
const QUESTION_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) struct ServiceCopy {
    pub(super) dir: PathBuf,
    http_addr: SocketAddr,
    command: Command,
    workload: Arc<Workload>,
    writes: Arc<AtomicU64>,
    running: Option<(Child, JoinHandle<Option<()>>)>,
}

impl ServiceCopy {
    pub(super) fn start(
        dir: PathBuf,
        settings: &Path,
        http_addr: SocketAddr,
        workload: Arc<Workload>,
    ) -> Self {
        let mut command = host::command(std::env::current_exe().unwrap(), &dir, settings);
        command.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut copy = Self { dir, http_addr, command, workload, writes: Arc::default(), running: None };
        copy.spawn();
        copy
    }

    pub(super) fn spawn(&mut self) {
        assert!(self.running.is_none());
        let mut process = self.command.spawn().unwrap();
        let (input, output) = (process.stdin.take().unwrap(), process.stdout.take().unwrap());
        let (workload, writes) = (self.workload.clone(), self.writes.clone());
        let caller = std::thread::spawn(move || send_commands(input, output, &workload, &writes));
        self.running = Some((process, caller));
    }

    pub(super) fn assert_running(&mut self) {
        let (process, caller) = self.running.as_mut().unwrap();
        assert!(!caller.is_finished(), "the copy in {:?} has ended, or its answer was invalid", self.dir);
        assert_eq!(process.try_wait().unwrap(), None, "the copy in {:?} has ended by itself", self.dir);
    }

    pub(super) fn kill(&mut self) {
        self.assert_running();
        let (mut process, caller) = self.running.take().unwrap();
        process.kill().unwrap();
        process.wait().unwrap();
        caller.join().unwrap();
    }

    pub(super) fn pause(&self) {
        kill_process(Pid::from_child(&self.running.as_ref().unwrap().0), Signal::STOP).unwrap();
    }

    pub(super) fn resume(&self) {
        kill_process(Pid::from_child(&self.running.as_ref().unwrap().0), Signal::CONT).unwrap();
    }

    pub(super) fn await_last_answer(&self) {
        let (_, caller) = self.running.as_ref().unwrap();
        wait_within(RECOVERY_TIMEOUT, "the copy answers the last command", || caller.is_finished());
    }

    /// Sends SIGTERM after the last answer, and checks that the process then exits without an error.
    pub(super) fn stop(&mut self) {
        let (mut process, caller) = self.running.take().unwrap();
        let has_answered = caller.join().is_ok_and(|end| end.is_some());
        kill_process(Pid::from_child(&process), Signal::TERM).unwrap();
        let status = wait_for_exit(&mut process);
        process.kill().ok();
        process.wait().ok();
        assert!(has_answered, "the copy in {:?} has not answered every command", self.dir);
        assert!(
            status.is_some_and(|status| status.success()),
            "the copy in {:?} ends with {status:?}",
            self.dir
        );
    }

    /// The number of writes that its processes have acknowledged.
    pub(super) fn writes(&self) -> u64 {
        self.writes.load(Ordering::Relaxed)
    }

    pub(super) fn status(&self) -> Option<ClusterStatus> {
        self.ask(async |client| client.status().await).ok()
    }

    pub(super) fn node_id(&self) -> NodeId {
        self.ask(async |client| client.status().await).unwrap().node_id
    }

    pub(super) fn finds_fault_tolerance(&self) -> bool {
        self.ask(async |client| client.doctor().await).is_ok_and(|diagnosis| diagnosis.is_fault_tolerant)
    }

    fn ask<T>(
        &self,
        question: impl AsyncFnOnce(KvClient) -> Result<T, ClientError>,
    ) -> Result<T, ClientError> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let address = format!("http://{}", self.http_addr).parse().unwrap();
        let builder = KvClient::builder().address(address).timeout(QUESTION_TIMEOUT);
        runtime.block_on(async { question(builder.build().unwrap()).await })
    }
}

/// Runs the workload on one process. Returns `None` if the process ends first.
fn send_commands(
    mut input: ChildStdin,
    output: ChildStdout,
    workload: &Workload,
    writes: &AtomicU64,
) -> Option<()> {
    let mut lines = BufReader::new(output).lines().map(Result::unwrap);
    lines.find(|line| line == FIRST_LINE)?;
    workload.run(writes, |command| {
        input.write_all(format!("{command}\n").as_bytes()).ok()?;
        lines.next()
    })
}

/// Returns `None` after a timeout, so that the caller can still kill the process.
fn wait_for_exit(process: &mut Child) -> Option<ExitStatus> {
    let deadline = Instant::now() + PATIENCE;
    wait_within(2 * PATIENCE, "the copy exits", || {
        process.try_wait().unwrap().is_some() || Instant::now() > deadline
    });
    process.try_wait().unwrap()
}

impl Drop for ServiceCopy {
    fn drop(&mut self) {
        if let Some((mut process, _)) = self.running.take() {
            process.kill().ok();
            process.wait().ok();
        }
    }
}
