//! The node's supervision tree: one root actor, with a child actor for each task.
//!
//! A task runs for as long as the node does. Examples are the Raft actor, the transport's accept loop, the
//! HTTP server and housekeeping. If a restartable task fails, it is restarted after a pause. If a task fails
//! too often or cannot be restarted, the node exits with the reason, instead of holding its ports and
//! answering nothing.
//!
//! # Invariants
//!
//! - A task ends without an error only after the node has been asked to stop.
//! - A task is restarted at most `restarts_max` times within `TASK_RESTARTS_WINDOW_MS`.
//! - A task that is asked to stop is aborted if it does not end within
//!   [`limits::STOP_TIMEOUT_MS`](aspen_model::limits::STOP_TIMEOUT_MS).
//! - The pause before a restart starts at `TASK_RESTART_PAUSE_MIN_MS`, and doubles up to
//!   `TASK_RESTART_PAUSE_MAX_MS`.

use std::collections::{HashMap, VecDeque};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use aspen_store::mutex::lock;
use futures::FutureExt;
use futures::future::BoxFuture;
use ractor::{Actor, ActorCell, ActorId, ActorProcessingErr, ActorRef, SpawnErr, SupervisionEvent};
use tokio::task::{AbortHandle, JoinHandle};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// The sliding window in which a task's restarts count against its restart limit. Older restarts are
/// forgotten, so that a fault that occurs once a day does not make the node exit.
pub const TASK_RESTARTS_WINDOW_MS: u64 = 600_000;

/// The pause before a failed task's first restart. It doubles with each further restart, up to
/// `TASK_RESTART_PAUSE_MAX_MS`. The pause gives a temporary cause, such as a lack of file descriptors, time
/// to pass.
const TASK_RESTART_PAUSE_MIN_MS: u64 = 100;

/// Longest pause before a restart of a task.
pub const TASK_RESTART_PAUSE_MAX_MS: u64 = 1_000;

const _: () = assert!(TASK_RESTART_PAUSE_MIN_MS < TASK_RESTART_PAUSE_MAX_MS);

/// The result of a supervised task: an error if it failed, or `Ok` if it ended because the node is stopping.
pub type TaskResult = Result<(), anyhow::Error>;

/// A task that runs for as long as the node does.
#[derive(Clone)]
pub struct Task {
    name: &'static str,
    restarts_max: usize,
    /// The times of the restarts that still count against `restarts_max`.
    restarts: VecDeque<Instant>,
    start: Arc<dyn Fn() -> BoxFuture<'static, TaskResult> + Send + Sync>,
}

impl Task {
    /// A task whose failure makes the node exit.
    pub fn vital<F>(name: &'static str, run: F) -> Self
    where
        F: Future<Output = TaskResult> + Send + 'static,
    {
        // A vital task is started only once, so the future can be moved out.
        let once = std::sync::Mutex::new(Some(run.boxed()));
        Self {
            name,
            restarts_max: 0,
            restarts: VecDeque::new(),
            start: Arc::new(move || {
                let run = lock(&once).take();
                run.expect("a vital part is started once")
            }),
        }
    }

    /// A task that is restarted when it fails, at most `restarts_max` times within
    /// [`TASK_RESTARTS_WINDOW_MS`].
    pub fn restarted<F, R>(name: &'static str, restarts_max: usize, start: F) -> Self
    where
        F: Fn() -> R + Send + Sync + 'static,
        R: Future<Output = TaskResult> + Send + 'static,
    {
        Self { name, restarts_max, restarts: VecDeque::new(), start: Arc::new(move || start().boxed()) }
    }

    /// Records a restart of this task at `now`, and returns how long to pause before it. Returns `None` if
    /// the task has already been restarted `restarts_max` times within `TASK_RESTARTS_WINDOW_MS`.
    fn count_restart(&mut self, now: Instant) -> Option<Duration> {
        let window = Duration::from_millis(TASK_RESTARTS_WINDOW_MS);
        self.restarts.retain(|at| now.saturating_duration_since(*at) < window);
        if self.restarts.len() >= self.restarts_max {
            return None;
        }
        let mut pauses = std::iter::successors(Some(TASK_RESTART_PAUSE_MIN_MS), |pause| {
            Some((pause * 2).min(TASK_RESTART_PAUSE_MAX_MS))
        });
        let pause = pauses.nth(self.restarts.len()).expect("there is no last one");
        self.restarts.push_back(now);
        Some(Duration::from_millis(pause))
    }
}

/// A request to the supervisor, the root actor of the supervision tree.
pub enum SupervisorMessage {
    /// Run this task.
    Run(Task),
    /// Watch an actor that was started elsewhere. If it stops, the node exits.
    Adopt(ActorCell, &'static str),
}

/// A handle to the node's supervisor, for running tasks under it, stopping them, and finding out why one
/// failed.
#[derive(Clone)]
pub struct Supervision {
    root: ActorRef<SupervisorMessage>,
    stop: CancellationToken,
    failure: Arc<OnceLock<String>>,
}

impl Supervision {
    /// Starts the supervisor's root actor. The supervisor cancels `stop` if a task fails permanently.
    ///
    /// # Errors
    ///
    /// If the actor cannot be spawned.
    pub async fn start(stop: CancellationToken) -> Result<Self, SpawnErr> {
        let failure = Arc::new(OnceLock::new());
        let arguments = Tree { tasks: HashMap::new(), stop: stop.clone(), failure: failure.clone() };
        let (root, _) = Actor::spawn(None, Supervisor, arguments).await?;
        Ok(Self { root, stop, failure })
    }

    /// Asks the supervisor to start `task` and to handle its failures.
    pub fn run(&self, task: Task) {
        self.send(SupervisorMessage::Run(task));
    }

    /// Asks the supervisor to watch an actor that is already running. The actor is never restarted: if it
    /// stops, the node exits.
    pub fn adopt(&self, actor: ActorCell, name: &'static str) {
        self.send(SupervisorMessage::Adopt(actor, name));
    }

    /// Returns why a task failed permanently, if one did.
    pub fn failure(&self) -> Option<&str> {
        self.failure.get().map(String::as_str)
    }

    /// Stops all remaining tasks, and then the supervisor. When this returns, no task is running, except for
    /// one that blocks its thread and so cannot be aborted.
    pub async fn stop(&self) {
        self.stop.cancel();
        // Wait for twice the stop timeout, because each task's actor waits for up to one stop timeout before
        // it aborts its task.
        self.root.stop_children_and_wait(None, Some(super::stop_timeout() * 2)).await;
        if self.root.stop_and_wait(None, Some(super::stop_timeout())).await.is_err() {
            tracing::debug!("the supervisor had already stopped");
        }
    }

    fn send(&self, message: SupervisorMessage) {
        if self.root.cast(message).is_err() {
            fail(&self.failure, &self.stop, "the supervisor has stopped".to_owned());
        }
    }
}

/// The root actor of the supervision tree. It starts the node's tasks, and restarts a failed one or stops the
/// node.
struct Supervisor;

struct Tree {
    tasks: HashMap<ActorId, (&'static str, Option<Task>)>,
    stop: CancellationToken,
    failure: Arc<OnceLock<String>>,
}

impl Actor for Supervisor {
    type Msg = SupervisorMessage;
    type State = Tree;
    type Arguments = Tree;

    async fn pre_start(
        &self,
        _: ActorRef<SupervisorMessage>,
        tree: Tree,
    ) -> Result<Tree, ActorProcessingErr> {
        Ok(tree)
    }

    async fn handle(
        &self,
        myself: ActorRef<SupervisorMessage>,
        message: SupervisorMessage,
        tree: &mut Tree,
    ) -> Result<(), ActorProcessingErr> {
        match message {
            // Do not restart a failed task if the node was asked to stop during the pause before the restart.
            SupervisorMessage::Run(task) if !task.restarts.is_empty() && tree.stop.is_cancelled() => {}
            SupervisorMessage::Run(task) => spawn(&myself, task, tree).await?,
            SupervisorMessage::Adopt(actor, name) => {
                actor.link(myself.get_cell());
                tree.tasks.insert(actor.get_id(), (name, None));
            }
        }
        Ok(())
    }

    async fn handle_supervisor_evt(
        &self,
        myself: ActorRef<SupervisorMessage>,
        event: SupervisionEvent,
        tree: &mut Tree,
    ) -> Result<(), ActorProcessingErr> {
        let (actor, reason) = match event {
            SupervisionEvent::ActorFailed(actor, error) => (actor, error.to_string()),
            SupervisionEvent::ActorTerminated(actor, _, reason) => {
                (actor, reason.unwrap_or_else(|| "it stopped".to_owned()))
            }
            _ => return Ok(()),
        };
        let Some((name, task)) = tree.tasks.remove(&actor.get_id()) else {
            return Ok(());
        };
        if tree.stop.is_cancelled() {
            return Ok(());
        }
        let restarted =
            task.and_then(|mut task| task.count_restart(Instant::now()).map(|pause| (task, pause)));
        if let Some((task, pause)) = restarted {
            tracing::warn!(part = name, "{name} failed and will restart in {pause:?}: {reason}");
            myself.send_after(pause, || SupervisorMessage::Run(task));
        } else {
            fail(&tree.failure, &tree.stop, format!("{name} failed: {reason}"));
        }
        Ok(())
    }
}

async fn spawn(
    myself: &ActorRef<SupervisorMessage>,
    task: Task,
    tree: &mut Tree,
) -> Result<(), ActorProcessingErr> {
    let arguments = (task.clone(), tree.stop.clone());
    let (actor, _) = Actor::spawn_linked(None, TaskActor, arguments, myself.get_cell()).await?;
    tree.tasks.insert(actor.get_id(), (task.name, Some(task)));
    Ok(())
}

/// Records a failure, and stops the node. Only the first reason is kept, because later failures follow from
/// it.
fn fail(failure: &OnceLock<String>, stop: &CancellationToken, reason: String) {
    if failure.set(reason).is_ok() {
        stop.cancel();
    }
}

/// The actor that runs one supervised task, and fails if that task fails or ends unexpectedly.
struct TaskActor;

impl ractor::Message for SupervisorMessage {}

impl ractor::Message for TaskMessage {}

/// The message that tells a `TaskActor` that its task has ended, and with what result.
enum TaskMessage {
    Ended(TaskResult),
}

/// The state of a `TaskActor`: the handles of its running task.
struct Running {
    task: AbortHandle,
    /// A helper task that waits for the supervised task to end, sends its result to the `TaskActor`, and then
    /// ends too.
    report: JoinHandle<()>,
    stop: CancellationToken,
}

impl Actor for TaskActor {
    type Msg = TaskMessage;
    type State = Running;
    type Arguments = (Task, CancellationToken);

    async fn pre_start(
        &self,
        myself: ActorRef<TaskMessage>,
        (task, stop): Self::Arguments,
    ) -> Result<Running, ActorProcessingErr> {
        let run = tokio::spawn((task.start)());
        let task = run.abort_handle();
        let report = tokio::spawn(async move {
            let result = run.await.unwrap_or_else(|error| Err(error.into()));
            myself.cast(TaskMessage::Ended(result)).ok();
        });
        Ok(Running { task, report, stop })
    }

    async fn handle(
        &self,
        myself: ActorRef<TaskMessage>,
        TaskMessage::Ended(result): TaskMessage,
        running: &mut Running,
    ) -> Result<(), ActorProcessingErr> {
        match result {
            Err(error) => Err(error.to_string().into()),
            Ok(()) if running.stop.is_cancelled() => {
                myself.stop(None);
                Ok(())
            }
            Ok(()) => Err("it stopped unexpectedly".into()),
        }
    }

    async fn post_stop(
        &self,
        _: ActorRef<TaskMessage>,
        Running { task, report, .. }: &mut Running,
    ) -> Result<(), ActorProcessingErr> {
        if tokio::time::timeout(super::stop_timeout(), &mut *report).await.is_err() {
            task.abort();
            report.await?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU32, Ordering};

    use super::*;

    async fn supervision() -> (Supervision, CancellationToken) {
        let stop = CancellationToken::new();
        let tree = Tree { tasks: HashMap::new(), stop: stop.clone(), failure: Arc::default() };
        let failure = tree.failure.clone();
        let (root, _) = Actor::spawn(None, Supervisor, tree).await.unwrap();
        (Supervision { root, stop: stop.clone(), failure }, stop)
    }

    #[tokio::test]
    async fn a_vital_task_that_fails_stops_the_node_with_its_reason() {
        let (supervision, stop) = supervision().await;
        supervision.run(Task::vital("disk", async { anyhow::bail!("it is on fire") }));
        stop.cancelled().await;
        assert_eq!(supervision.failure(), Some("disk failed: it is on fire"));
    }

    #[tokio::test]
    async fn a_task_that_panics_stops_the_node_with_its_reason() {
        let (supervision, stop) = supervision().await;
        supervision.run(Task::vital("disk", async { panic!("no sectors left") }));
        stop.cancelled().await;
        assert!(supervision.failure().unwrap().contains("no sectors left"));
    }

    #[tokio::test(start_paused = true)]
    async fn a_restarted_task_runs_again_and_fails_permanently_when_its_restarts_are_used_up() {
        let (supervision, stop) = supervision().await;
        let (runs, begun) = (Arc::new(AtomicU32::new(0)), Instant::now());
        let counted = runs.clone();
        supervision.run(Task::restarted("keeper", 2, move || {
            counted.fetch_add(1, Ordering::SeqCst);
            async { anyhow::bail!("tired") }
        }));
        stop.cancelled().await;
        assert_eq!(runs.load(Ordering::SeqCst), 3);
        assert_eq!(supervision.failure(), Some("keeper failed: tired"));
        let paused = begun.elapsed();
        assert!(paused >= Duration::from_millis(TASK_RESTART_PAUSE_MIN_MS * 3), "{paused:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn a_task_that_fails_once_in_a_while_runs_on() {
        let (supervision, stop) = supervision().await;
        let (ran, mut runs) = tokio::sync::mpsc::channel(1);
        supervision.run(Task::restarted("keeper", 2, move || {
            let ran = ran.clone();
            async move {
                ran.send(()).await?;
                tokio::time::sleep(Duration::from_millis(TASK_RESTARTS_WINDOW_MS / 2)).await;
                anyhow::bail!("tired")
            }
        }));
        for _ in 0..10 {
            runs.recv().await.expect("it is started again");
        }
        assert!(!stop.is_cancelled(), "{:?}", supervision.failure());
    }

    #[test]
    fn the_pause_before_a_restart_doubles_up_to_the_longest_and_resets_after_a_while() {
        let mut task = Task::restarted("keeper", 6, || async { Ok(()) });
        let now = Instant::now();
        let pauses: Vec<u128> = (0..6).map(|_| task.count_restart(now).unwrap().as_millis()).collect();
        assert_eq!(pauses, [100, 200, 400, 800, 1_000, 1_000]);
        assert_eq!(task.count_restart(now), None);
        let later = now + Duration::from_millis(TASK_RESTARTS_WINDOW_MS);
        assert_eq!(task.count_restart(later), Some(Duration::from_millis(TASK_RESTART_PAUSE_MIN_MS)));
    }

    #[tokio::test(start_paused = true)]
    async fn a_task_is_not_started_again_after_the_stop() {
        let (supervision, stop) = supervision().await;
        let (ran, mut runs) = tokio::sync::mpsc::channel(2);
        supervision.run(Task::restarted("keeper", 2, move || {
            let ran = ran.clone();
            async move {
                ran.send(()).await?;
                anyhow::bail!("tired")
            }
        }));
        runs.recv().await.expect("it is started");
        // The paused clock advances only once all tasks are idle, so this wakes up during the pause before
        // the restart.
        tokio::time::sleep(Duration::from_millis(TASK_RESTART_PAUSE_MIN_MS / 2)).await;
        stop.cancel();
        tokio::time::sleep(Duration::from_millis(TASK_RESTART_PAUSE_MAX_MS)).await;
        assert!(runs.try_recv().is_err(), "it was started again");
    }

    #[tokio::test(start_paused = true)]
    async fn no_task_runs_any_more_once_the_supervision_has_stopped() {
        let (supervision, stop) = supervision().await;
        let [deaf, orderly] = [0, 1].map(|_| CancellationToken::new());
        let begun = Arc::new(tokio::sync::Barrier::new(3));
        let (held, all_begun) = (deaf.clone().drop_guard(), begun.clone());
        supervision.run(Task::vital("deaf", async move {
            let _held = held;
            all_begun.wait().await;
            std::future::pending().await
        }));
        let (ended, all_begun) = (orderly.clone(), begun.clone());
        supervision.run(Task::vital("orderly", async move {
            all_begun.wait().await;
            stop.cancelled().await;
            tokio::time::sleep(crate::stop_timeout() / 2).await;
            ended.cancel();
            Ok(())
        }));
        begun.wait().await;
        supervision.stop().await;
        assert!(deaf.is_cancelled(), "a part that does not listen is aborted");
        assert!(orderly.is_cancelled(), "a part that needs a moment gets it");
    }

    #[tokio::test]
    async fn tasks_that_end_after_the_stop_are_no_failure() {
        let (supervision, stop) = supervision().await;
        let waits = stop.clone();
        supervision.run(Task::vital("waiter", async move {
            waits.cancelled().await;
            Ok(())
        }));
        supervision.stop().await;
        assert_eq!(supervision.failure(), None);
    }
}
