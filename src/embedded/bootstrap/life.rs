//! The life of an embedded node. One thread starts the node, starts it again whenever it has to heal, and
//! records how it has ended. That thread never runs the node's code, so a hanging disk cannot block it.
//!
//! # Invariants
//!
//! The node is started again, and a stop succeeds, only after every thread of the previous start has ended.
//! Those threads keep the data directory locked.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::Duration;
use std::{io, thread};

use aspen_client::Revocations;
use aspen_node::config::Loaded;
use aspen_node::logging::LogControl;
use aspen_node::os::signals::Stop;
use aspen_node::{HostContext, NodeError, NodeRuntime, Ports, ProgramReloads, Stage};
use aspen_store::offline::migration::MigrationError;
use aspen_store::runtime::{panic_message, threads};
use tokio::io::DuplexStream;
use tokio::sync::{SetOnce, oneshot, watch};

use super::error::{Error, ErrorKind};
use super::private_dir::PrivateDir;

/// The time for a node's threads to end, once it has handed over its leadership. It covers the timeouts of
/// the other steps of a stop, and the last checkpoint on a slow disk. After that, the node counts as stuck.
const END_TIMEOUT_MS: u64 = 30_000;

const _: () = assert!(6 * aspen_model::limits::STOP_TIMEOUT_MS < END_TIMEOUT_MS);

/// A stopping leader tries to hand over its leadership for at most this many election timeouts.
const TRANSFER_TIMEOUTS_COUNT: u64 = 3;

/// The longest time for which a stop awaits revocations. Each takes one write, so this is used up only if the
/// cluster cannot serve.
const REVOCATIONS_TIMEOUT_MS: u64 = 3_000;

/// The stack of the thread that starts the node. It is that of a main thread, on which `aspen-node` does the
/// same.
const STACK_BYTES: usize = 8 * 1024 * 1024;

/// The embedded nodes of this process that have not ended.
static LIVES: Mutex<Vec<Weak<Life>>> = Mutex::new(Vec::new());

/// The state that a node's handle shares with the thread that starts the node.
pub(crate) struct Life {
    pub(super) data_dir: PathBuf,
    reloads: Arc<ProgramReloads>,
    stop: Stop,
    /// Set once the program has asked for a stop that first awaits these revocations.
    stop_after: SetOnce<Revocations>,
    pub(super) stage: watch::Sender<Stage>,
    end: SetOnce<Result<(), Error>>,
    thread: Mutex<Option<thread::JoinHandle<()>>>,
}

impl Life {
    /// Starts a node, which holds `within` until it has ended.
    pub(super) async fn begin(settings: Loaded, within: Option<Arc<PrivateDir>>) -> Result<Arc<Self>, Error> {
        let data_dir = settings.config.data_dir.clone();
        let stopping: Vec<_> = {
            let mut lives = LIVES.lock().unwrap_or_else(PoisonError::into_inner);
            lives.retain(|life| life.upgrade().is_some_and(|life| !life.end.initialized()));
            let is_stopping_here = |life: &Arc<Self>| life.data_dir == data_dir && !life.is_running();
            lives.iter().filter_map(Weak::upgrade).filter(is_stopping_here).collect()
        };
        for previous in stopping {
            // If that node is stuck, the new one finds the directory locked.
            previous.ended().await.ok();
        }
        let life = Arc::new(Self {
            data_dir,
            reloads: ProgramReloads::new(settings),
            stop: Stop::default(),
            stop_after: SetOnce::new(),
            stage: watch::Sender::default(),
            end: SetOnce::new(),
            thread: Mutex::default(),
        });
        let shared = life.clone();
        let live = move || {
            let timers = tokio::runtime::Builder::new_current_thread().enable_time().build();
            let end = timers.map_err(cannot_start).and_then(|timers| timers.block_on(shared.live()));
            drop(within);
            if let Err(error) = &end {
                tracing::error!("the node has ended: {error}");
            }
            shared.end.set(end).ok();
        };
        let thread =
            thread::Builder::new().name("aspen-life".to_owned()).spawn(live).map_err(cannot_start)?;
        *life.thread.lock().unwrap_or_else(PoisonError::into_inner) = Some(thread);
        LIVES.lock().unwrap_or_else(PoisonError::into_inner).push(Arc::downgrade(&life));
        Ok(life)
    }

    async fn live(&self) -> Result<(), Error> {
        let mut failure: Option<Box<NodeError>> = None;
        loop {
            let text = failure.as_ref().map(ToString::to_string);
            let Some(error) = self.run_once(text).await? else { return Ok(()) };
            failure = match error {
                NodeError::Restart(_) if !self.is_running() => return Ok(()),
                NodeError::Migration(MigrationError::Stopped) => return Ok(()),
                NodeError::Restart(_) => None,
                NodeError::Examine(failure) if self.is_running() => Some(failure),
                NodeError::Examined(error) => {
                    // A node that cannot heal repeats only the text of its first failure, which has the kind.
                    let first = failure.filter(|_| matches!(*error, NodeError::TaskFailed(_)));
                    return Err(Error::of_node(&first.unwrap_or(error)));
                }
                error => return Err(Error::of_node(&error)),
            };
            self.stage.send_replace(Stage::Starting);
        }
    }

    /// Runs the node on new threads, and waits until all of them have ended. Returns the node's error, if
    /// any.
    async fn run_once(&self, failure: Option<String>) -> Result<Option<NodeError>, Error> {
        let (settings, source) = self.reloads.for_start();
        let transfer_ms = TRANSFER_TIMEOUTS_COUNT * settings.config.raft.election_timeout_max_ms;
        let end_timeout = Duration::from_millis(transfer_ms + END_TIMEOUT_MS);
        let context = HostContext {
            source,
            logs: LogControl::owned_by_program(),
            announce: |_| (),
            stop: self.stop.clone(),
            stage: self.stage.clone(),
            settings,
            failure,
        };
        let (failed, mut error) = oneshot::channel();
        // Nothing is sent on this channel. It closes when the node's last thread ends.
        let (running, all_ended) = oneshot::channel::<()>();
        let run = move || {
            let running = Arc::new(running);
            if let Some(error) = run_on_this_thread(context, running.clone()) {
                failed.send(error).ok();
            }
        };
        thread::Builder::new()
            .name("aspen".to_owned())
            .stack_size(STACK_BYTES)
            .spawn(run)
            .map_err(cannot_start)?;
        tokio::select! {
            biased;
            _ = all_ended => Ok(error.try_recv().ok()),
            () = self.await_overdue(end_timeout) => Err(self.stuck(end_timeout, error.try_recv().ok())),
        }
    }

    /// Waits until `timeout` has passed since the node began to stop, or was asked to. A stop that awaits
    /// revocations is passed on to the node from here.
    async fn await_overdue(&self, timeout: Duration) {
        tokio::select! {
            () = self.stop.now.cancelled() => {}
            _ = self.await_stage(|stage| matches!(stage, Stage::Stopping)) => {}
            () = self.await_revocations() => self.ask_to_stop(),
        }
        tokio::time::sleep(timeout).await;
    }

    /// Waits for a call of [`Self::ask_to_stop_after`], and then briefly for its revocations.
    async fn await_revocations(&self) {
        let ended = self.stop_after.wait().await.ended();
        tokio::time::timeout(Duration::from_millis(REVOCATIONS_TIMEOUT_MS), ended).await.ok();
    }

    fn stuck(&self, timeout: Duration, cause: Option<NodeError>) -> Error {
        let cause =
            cause.map(|cause| format!(". The node was stopping because: {cause}")).unwrap_or_default();
        let message = format!(
            "a thread of the node has not ended within {} s, so {} stays locked until it does. The disk may hang, or a repair or a checkpoint may still run. Start the node again later, or restart the program{cause}",
            timeout.as_secs(),
            self.data_dir.display()
        );
        Error::new(ErrorKind::Stuck, message)
    }

    async fn await_stage(&self, is_awaited: impl FnMut(&Stage) -> bool) -> Stage {
        self.stage.subscribe().wait_for(is_awaited).await.expect("this holds a sender").clone()
    }

    /// Runs `wait`, unless the node ends first.
    async fn while_alive<T>(&self, wait: impl Future<Output = T>) -> Result<T, Error> {
        tokio::select! {
            biased;
            end = self.ended() => Err(end.err().unwrap_or_else(stopped)),
            awaited = wait => Ok(awaited),
        }
    }

    /// Waits until the node's ports are open, or it waits for its cluster.
    pub(super) async fn started(&self) -> Result<(), Error> {
        let is_started = |stage: &Stage| matches!(stage, Stage::WaitsForCluster(_) | Stage::Up(_));
        self.while_alive(self.await_stage(is_started)).await.map(drop)
    }

    pub(super) async fn ports(&self) -> Result<Box<Ports>, Error> {
        match self.while_alive(self.await_stage(|stage| matches!(stage, Stage::Up(_)))).await? {
            Stage::Up(ports) => Ok(ports),
            _ => unreachable!("only this stage was awaited"),
        }
    }

    pub(super) async fn ready(&self) -> Result<(), Error> {
        loop {
            let mut changes = self.stage.subscribe();
            if let Some(ready) = self.while_alive(self.ports().await?.await_ready()).await? {
                return ready.map_err(|reason| Error::new(ErrorKind::Removed, reason));
            }
            // The node's runtime has ended. Wait for the stage to show that, unless it already does.
            self.while_alive(changes.changed()).await?.ok();
        }
    }

    /// Returns the names of the settings that still need a restart.
    pub(super) async fn reload(&self, settings: Loaded) -> Result<Vec<&'static str>, Error> {
        self.while_alive(self.reloads.reload(settings)).await?.map_err(|reason| {
            let message = format!(
                "cannot reload the settings: {reason}. The current ones stay in effect; correct the new ones, and reload again"
            );
            Error::new(ErrorKind::InvalidSettings, message)
        })
    }

    /// Opens a connection for a client. It fails at once unless the node is up, so that the client knows that
    /// nothing was sent, and tries again or goes to another member.
    pub(crate) async fn connect(self: Arc<Self>) -> io::Result<DuplexStream> {
        let stage = self.stage.borrow().clone();
        let reason = match stage {
            _ if self.end.initialized() => "the node has ended",
            Stage::Up(ports) => return ports.connect().await,
            Stage::Starting => "the node is starting",
            Stage::WaitsForCluster(_) => "the node waits for its cluster",
            Stage::Stopping => "the node is stopping",
        };
        Err(io::Error::new(io::ErrorKind::ConnectionRefused, reason))
    }

    /// Returns why the node has ended, if it has.
    pub(super) fn reason_of_end(&self) -> Option<Error> {
        self.end.get().map(|end| end.clone().err().unwrap_or_else(stopped))
    }

    pub(super) fn ask_to_stop(&self) {
        self.stop.now.cancel();
    }

    /// Asks the node to stop once `revocations` have ended. The life's thread waits for them, so the caller
    /// needs no timer, and may be cancelled.
    pub(super) fn ask_to_stop_after(&self, revocations: &Revocations) {
        self.stop_after.set(revocations.clone()).ok();
    }

    /// Asks the node to stop without a transfer of its leadership, because all members stop.
    pub(crate) fn ask_to_stop_with_cluster(&self) {
        self.stop.with_cluster.cancel();
    }

    /// Blocks until the node has ended, or counts as stuck. It needs no runtime.
    pub(crate) fn block_until_ended(&self) {
        let thread = self.thread.lock().unwrap_or_else(PoisonError::into_inner).take();
        if let Some(thread) = thread {
            thread.join().ok();
        }
    }

    /// Whether the node has neither ended nor been asked to stop.
    pub(crate) fn is_running(&self) -> bool {
        !self.end.initialized() && !self.stop.now.is_cancelled() && !self.stop_after.initialized()
    }

    pub(super) async fn ended(&self) -> Result<(), Error> {
        self.end.wait().await.clone()
    }
}

/// Runs the node until it ends, and returns its error, if any. Its threads keep `running` until the last of
/// them has ended.
fn run_on_this_thread(context: HostContext, running: impl Send + 'static) -> Option<NodeError> {
    let run = AssertUnwindSafe(|| {
        let runtime = NodeRuntime::on_this_thread(&context.settings.config);
        threads::keep_until_ended(running);
        match runtime {
            Ok(runtime) => runtime.run(context).err(),
            Err(error) => Some(NodeError::TaskFailed(cannot_start(error).to_string())),
        }
    });
    catch_unwind(run).unwrap_or_else(|panic| {
        Some(NodeError::TaskFailed(format!("the node panicked: {}", panic_message(&*panic))))
    })
}

fn stopped() -> Error {
    Error::new(ErrorKind::Stopped, "the program has stopped the node")
}

fn cannot_start(error: io::Error) -> Error {
    let message =
        format!("cannot start the node's threads: {error}. Check the limits of threads and open files");
    Error::new(ErrorKind::Failed, message)
}
