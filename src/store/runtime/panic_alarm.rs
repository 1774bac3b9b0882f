//! The alarm that stops a node when one of its essential tasks panics, or a check of consensus fails.
//!
//! Tokio ends only the task that has panicked. The node would then keep its vote without doing its work. The
//! alarm belongs to one node, and not to the process, so it needs no panic hook and never exits the process.
//!
//! # Invariants
//!
//! A panic continues after it has raised the alarm, so no code runs past a failed check.

use std::any::Any;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::Arc;

use futures::FutureExt;
use tokio::sync::SetOnce;

#[cfg(not(madsim))]
tokio::task_local! {
    static CURRENT: PanicAlarm;
}

/// Keeps the message of the first panic in the code that it watches. Clones share the alarm.
#[derive(Clone, Debug, Default)]
pub struct PanicAlarm(Arc<SetOnce<String>>);

impl PanicAlarm {
    /// Runs `checks`, and raises the alarm if it panics. It is for checks in a task that the alarm does not
    /// watch, such as that of a request.
    pub fn run<T>(&self, checks: impl FnOnce() -> T) -> T {
        catch_unwind(AssertUnwindSafe(checks)).unwrap_or_else(|panic| self.raise(panic))
    }

    /// Returns a future that raises the alarm if `task` panics. The alarm also watches the tasks that
    /// openraft spawns from `task`.
    pub fn watch<F: Future>(&self, task: F) -> impl Future<Output = F::Output> + use<F> {
        #[cfg(not(madsim))]
        let task = CURRENT.scope(self.clone(), task);
        let alarm = self.clone();
        AssertUnwindSafe(task).catch_unwind().map(move |end| end.unwrap_or_else(|panic| alarm.raise(panic)))
    }

    /// Spawns a background task without which the node must not run. The task may return, but not panic.
    pub fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        tokio::spawn(self.watch(task));
    }

    /// Waits until the alarm is raised, and returns the reason.
    pub async fn raised(&self) -> String {
        self.0.wait().await.clone()
    }

    /// The alarm that watches the calling task. If there is none, the result only logs a panic.
    #[cfg(not(madsim))]
    pub(super) fn current() -> Self {
        CURRENT.try_with(Self::clone).unwrap_or_default()
    }

    fn raise(&self, panic: Box<dyn Any + Send>) -> ! {
        let reason = format!("a task panicked: {}", panic_message(&*panic));
        tracing::error!("{reason}");
        // Only the first reason is kept, because later panics usually follow from it.
        self.0.set(reason).ok();
        resume_unwind(panic)
    }
}

/// The message of a panic.
pub fn panic_message(panic: &(dyn Any + Send)) -> String {
    let text = panic.downcast_ref::<&str>().map(|text| (*text).to_owned());
    text.or_else(|| panic.downcast_ref::<String>().cloned())
        .unwrap_or_else(|| "a panic without a message".to_owned())
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use openraft::AsyncRuntime;

    use super::*;
    use crate::runtime::Runtime;

    async fn reason(alarm: &PanicAlarm) -> String {
        tokio::time::timeout(Duration::from_secs(30), alarm.raised()).await.expect("the alarm is raised")
    }

    #[tokio::test]
    async fn a_failed_check_ends_its_caller_and_the_first_reason_is_kept() {
        let alarm = PanicAlarm::default();
        assert_eq!(alarm.run(|| 7), 7);
        assert_eq!(alarm.raised().now_or_never(), None);
        for check in ["first", "second"] {
            assert!(catch_unwind(AssertUnwindSafe(|| alarm.run(|| panic!("the {check} check")))).is_err());
        }
        assert_eq!(reason(&alarm).await, "a task panicked: the first check");
    }

    #[tokio::test]
    async fn the_tasks_of_raft_inherit_the_alarm_of_their_own_node() {
        let (own, other) = (PanicAlarm::default(), PanicAlarm::default());
        other.spawn(std::future::pending());
        let replication = async { panic!("no such follower") };
        let core = async { drop(Runtime::spawn(replication)) };
        own.watch(async { drop(Runtime::spawn(core)) }).await;
        assert_eq!(reason(&own).await, "a task panicked: no such follower");
        assert_eq!(other.raised().now_or_never(), None);
    }
}
