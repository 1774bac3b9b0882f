//! Runs work periodically, and also on request. The work runs on its own thread. In the simulation, which has
//! a single thread and virtual time, it runs as a task instead.

#[cfg(madsim)]
pub(crate) use simulated::{PeriodicWork, Trigger};
#[cfg(not(madsim))]
pub(crate) use threaded::{PeriodicWork, Trigger};

#[cfg(not(madsim))]
mod threaded {
    use std::io;
    use std::panic::{AssertUnwindSafe, catch_unwind};
    use std::sync::{Arc, Condvar, Mutex, MutexGuard};
    use std::thread::JoinHandle;
    use std::time::Duration;

    use crate::runtime::{panic_message, threads};

    /// A thread that runs its work periodically. Dropping it stops and joins the thread.
    #[derive(Debug)]
    pub(crate) struct PeriodicWork {
        trigger: Arc<Trigger>,
        thread: Option<JoinHandle<()>>,
    }

    /// Wakes the thread before its interval has passed.
    #[derive(Debug, Default)]
    pub(crate) struct Trigger {
        asked: Mutex<Asked>,
        changed: Condvar,
    }

    #[derive(Debug, Default)]
    struct Asked {
        now: bool,
        stop: bool,
    }

    impl Trigger {
        /// Wakes the thread so that it runs its work now.
        pub(crate) fn fire(&self) {
            self.lock().now = true;
            self.changed.notify_one();
        }

        fn stop(&self) {
            self.lock().stop = true;
            self.changed.notify_one();
        }

        /// Waits until `interval` has passed, or `fire` or `stop` is called. Returns `false` if the thread
        /// must stop.
        fn wait(&self, interval: Duration) -> bool {
            let (mut asked, _) = self
                .changed
                .wait_timeout_while(self.lock(), interval, |asked| !asked.now && !asked.stop)
                .expect("no code panics while it holds this lock");
            asked.now = false;
            !asked.stop
        }

        fn lock(&self) -> MutexGuard<'_, Asked> {
            crate::mutex::lock(&self.asked)
        }
    }

    impl PeriodicWork {
        /// Starts the thread. If the work panics, the thread passes the message to `panicked` and exits.
        pub(crate) fn start(
            name: &str,
            trigger: Arc<Trigger>,
            interval: Duration,
            work: impl Fn() + Send + 'static,
            panicked: impl Fn(String) + Send + 'static,
        ) -> io::Result<Self> {
            let asked = trigger.clone();
            let thread = threads::spawn(name, move || {
                while asked.wait(interval) {
                    if let Err(panic) = catch_unwind(AssertUnwindSafe(&work)) {
                        return panicked(panic_message(&*panic));
                    }
                }
            })?;
            Ok(Self { trigger, thread: Some(thread) })
        }
    }

    impl Drop for PeriodicWork {
        fn drop(&mut self) {
            self.trigger.stop();
            if let Some(thread) = self.thread.take()
                && thread.join().is_err()
            {
                tracing::error!("the checkpoint or defragmentation thread panicked");
            }
        }
    }
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use std::sync::{Arc, mpsc};
    use std::time::Duration;

    use super::{PeriodicWork, Trigger};

    #[test]
    fn work_that_panics_is_told_of_and_is_the_last() {
        let trigger = Arc::<Trigger>::default();
        let (told, heard) = mpsc::channel();
        let work = || panic!("no such page");
        let panicked = move |message| told.send(message).unwrap();
        let hour = Duration::from_secs(3_600);
        let periodic = PeriodicWork::start("test", trigger.clone(), hour, work, panicked).unwrap();
        trigger.fire();
        assert_eq!(heard.recv_timeout(Duration::from_secs(10)).unwrap(), "no such page");
        trigger.fire();
        assert!(heard.recv_timeout(Duration::from_secs(10)).is_err(), "the thread has ended");
        drop(periodic);
    }
}

#[cfg(madsim)]
mod simulated {
    use std::io;
    use std::sync::Arc;
    use std::time::Duration;

    use tokio::sync::Notify;

    /// A task that runs its work periodically, until the simulation kills the node.
    #[derive(Debug)]
    pub(crate) struct PeriodicWork(());

    /// Wakes the task before its interval has passed.
    #[derive(Debug, Default)]
    pub(crate) struct Trigger(Notify);

    impl Trigger {
        /// Wakes the task so that it runs its work now.
        pub(crate) fn fire(&self) {
            self.0.notify_one();
        }
    }

    impl PeriodicWork {
        pub(crate) fn start(
            _name: &str,
            trigger: Arc<Trigger>,
            interval: Duration,
            work: impl Fn() + Send + 'static,
            // The callback is unused, because a panic must fail the simulation instead of being caught.
            _panicked: impl Fn(String) + Send + 'static,
        ) -> io::Result<Self> {
            tokio::spawn(async move {
                // The loop needs no stop signal: when the simulation kills the node, it drops this task with
                // its trigger and work.
                loop {
                    tokio::time::timeout(interval, trigger.0.notified()).await.ok();
                    work();
                }
            });
            Ok(Self(()))
        }
    }
}
