//! Skips the polls of a stream's body that can find nothing new.
//!
//! hyper polls a body whenever its task wakes, and that task also wakes when h2 has sent a frame. A watch's
//! body is a dozen layers deep, and with a thousand watchers none of them is in the CPU's cache.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};

use futures::task::AtomicWaker;

/// Polls one source, and remembers whether that source still waits.
pub(super) struct WhenWoken {
    signal: Arc<Signal>,
    waker: Waker,
}

#[derive(Default)]
struct Signal {
    /// Whether the source has returned `Pending`, and has not woken its task since.
    is_waiting: AtomicBool,
    task: AtomicWaker,
}

impl Wake for Signal {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.is_waiting.store(false, Ordering::SeqCst);
        self.task.wake();
    }
}

impl WhenWoken {
    pub(super) fn new() -> Self {
        let signal = Arc::<Signal>::default();
        Self { waker: signal.clone().into(), signal }
    }

    /// Calls `poll`, unless its last call returned `Pending` and nothing has woken it since.
    pub(super) fn poll<T>(
        &self,
        context: &Context<'_>,
        poll: impl FnOnce(&mut Context<'_>) -> Poll<T>,
    ) -> Poll<T> {
        self.signal.task.register(context.waker());
        // The flag is set before the poll, so that a wake during the poll clears it.
        if self.signal.is_waiting.swap(true, Ordering::SeqCst) {
            return Poll::Pending;
        }
        let polled = poll(&mut Context::from_waker(&self.waker));
        if polled.is_ready() {
            self.signal.is_waiting.store(false, Ordering::SeqCst);
        }
        polled
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn source_is_polled_again_only_after_a_result_or_a_wake() {
        let task = Arc::new(Signal { is_waiting: true.into(), ..Signal::default() });
        let waker = Waker::from(task.clone());
        let context = Context::from_waker(&waker);
        let source = WhenWoken::new();
        assert_eq!(source.poll(&context, |_| Poll::Ready(1)), Poll::Ready(1));
        let mut kept = None;
        let waiting = source.poll(&context, |context| {
            kept = Some(context.waker().clone());
            Poll::<u8>::Pending
        });
        assert_eq!([waiting, source.poll(&context, |_| Poll::Ready(2))], [Poll::Pending; 2]);

        kept.unwrap().wake();
        assert!(!task.is_waiting.load(Ordering::SeqCst), "the wake reaches the task");
        let yielding = source.poll(&context, |context| {
            context.waker().wake_by_ref();
            Poll::Pending
        });
        assert_eq!([yielding, source.poll(&context, |_| Poll::Ready(3))], [Poll::Pending, Poll::Ready(3)]);
    }
}
