//! Keeps the newest warnings and errors in memory for troubleshooting.
//!
//! Of an event's fields, only the message may be kept, because the other fields may hold anything.
//!
//! # Invariants
//!
//! At most `RECENT_PROBLEMS_MAX_COUNT` events are kept, and each message is truncated to
//! `RECENT_PROBLEM_MAX_BYTES`.

use std::collections::VecDeque;
use std::fmt;
use std::sync::{Arc, Mutex};

use aspen_client::printable;
use aspen_model::clock::now_ms;
use aspen_model::limits::{RECENT_PROBLEM_MAX_BYTES, RECENT_PROBLEMS_MAX_COUNT};
use aspen_store::mutex::lock;
use serde::Serialize;
use tracing::field::Field;
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::Layer;
use tracing_subscriber::layer::Context;

/// A warning or an error.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Problem {
    /// When it was logged, in milliseconds since 1970.
    pub at_ms: u64,
    /// `warn` or `error`.
    pub level: &'static str,
    /// The event's tracing target, usually the path of the module that logged it.
    pub target: String,
    /// The event's message.
    pub message: String,
}

/// A tracing layer that keeps the most recent warnings and errors in memory. Clones share the same list.
#[derive(Clone, Debug, Default)]
pub struct RecentProblems(Arc<Mutex<VecDeque<Problem>>>);

impl RecentProblems {
    /// Returns the stored warnings and errors, oldest first.
    pub fn all(&self) -> Vec<Problem> {
        lock(&self.0).iter().cloned().collect()
    }
}

impl<S: Subscriber> Layer<S> for RecentProblems {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        let level = *event.metadata().level();
        if level > Level::WARN {
            return;
        }
        let mut message = String::new();
        event.record(&mut |field: &Field, value: &dyn fmt::Debug| {
            if field.name() == "message" {
                let text = printable::message(&format!("{value:?}"));
                text[..text.floor_char_boundary(RECENT_PROBLEM_MAX_BYTES)].clone_into(&mut message);
            }
        });
        let at_ms = now_ms();
        let level = if level == Level::ERROR { "error" } else { "warn" };
        let target = event.metadata().target().to_owned();
        let mut problems = lock(&self.0);
        if problems.len() == RECENT_PROBLEMS_MAX_COUNT {
            problems.pop_front();
        }
        problems.push_back(Problem { at_ms, level, target, message });
    }
}

#[cfg(test)]
mod tests {
    use tracing_subscriber::layer::SubscriberExt;
    use tracing_subscriber::util::SubscriberInitExt;

    use super::*;

    #[test]
    fn the_newest_messages_are_kept_without_their_fields() {
        let problems = RecentProblems::default();
        let _guard = tracing_subscriber::registry().with(problems.clone()).set_default();
        tracing::info!("all is well");
        tracing::warn!(token = "secret", "sentence {}", 0);
        tracing::error!("é{}", "é".repeat(RECENT_PROBLEM_MAX_BYTES));
        let kept = problems.all();
        assert_eq!(kept.len(), 2);
        assert_eq!((kept[0].level, kept[0].message.as_str()), ("warn", "sentence 0"));
        assert!(!format!("{kept:?}").contains("secret"));
        assert_eq!(kept[1].message.len(), RECENT_PROBLEM_MAX_BYTES);

        for number in 1..=RECENT_PROBLEMS_MAX_COUNT {
            tracing::warn!("sentence {number}");
        }
        let kept = problems.all();
        assert_eq!(kept.len(), RECENT_PROBLEMS_MAX_COUNT);
        assert_eq!(kept[0].message, "sentence 1");
    }
}
