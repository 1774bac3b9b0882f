//! Notices a client that takes nothing of its replies.

use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering;

use tokio::sync::Notify;

/// Turns for which a client may leave a reply untaken while no other request needs its memory: five minutes. A reply whose
/// revision was compacted meanwhile keeps the state's file from reusing pages.
const IDLE_TURNS_MAX_COUNT: usize = 30;

/// The pieces of replies that wait for the client of one connection, counted by the turn in which each began to wait.
/// A turn is as long as a client may leave a piece.
#[derive(Debug, Default)]
pub(crate) struct Untaken {
    turn: AtomicUsize,
    /// Those of the present turn and of the one before it.
    pieces: [AtomicUsize; 2],
    /// Turns that could not begin, because a piece still waited.
    idle_turns: AtomicUsize,
    begun: Notify,
}

impl Untaken {
    pub(crate) fn begin(&self) -> usize {
        let turn = self.turn.load(Ordering::Relaxed);
        self.pieces[turn % 2].fetch_add(1, Ordering::Relaxed);
        self.begun.notify_one();
        turn
    }

    /// Returns at once if a piece waits, and otherwise after the next one has begun to. An idle connection needs no turns.
    pub(crate) async fn in_use(&self) {
        if self.pieces.iter().all(|count| count.load(Ordering::Relaxed) == 0) {
            self.begun.notified().await;
        }
    }

    pub(crate) fn end(&self, turn: usize) {
        self.pieces[turn % 2].fetch_sub(1, Ordering::Relaxed);
    }

    /// Begins the next turn. False if a piece has waited for all of the last one while other requests need memory, or for
    /// `IDLE_TURNS_MAX_COUNT` turns in any case.
    pub(crate) fn next_turn(&self, is_memory_short: bool) -> bool {
        let next = self.turn.load(Ordering::Relaxed) + 1;
        if self.pieces[next % 2].load(Ordering::Relaxed) > 0 {
            return !is_memory_short
                && self.idle_turns.fetch_add(1, Ordering::Relaxed) < IDLE_TURNS_MAX_COUNT;
        }
        self.turn.store(next, Ordering::Relaxed);
        self.idle_turns.store(0, Ordering::Relaxed);
        true
    }
}
