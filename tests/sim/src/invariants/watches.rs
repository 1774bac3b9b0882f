//! A watch reports the history as it is.
//!
//! ```text
//! for a watch of all keys from revision f, with the events e(1) … e(n):
//!   no future:  revision(e(i)) ≤ the node's revision when it sends e(i)
//!   unique:     no two events have the same revision and key
//!   ordered:    revision(e(i)) ≤ revision(e(i + 1))
//!   atomic:     all events of a revision are in one response
//!   resumable:  revision(e(1)) = f, and the watch ends as compacted only if its next revision is compacted
//!   reliable:   revision(e(i + 1)) ≤ revision(e(i)) + 1, and an applied revision is reported without a request
//!   progress:   the node's revision at the request ≤ the reported revision ≤ max(revision(e(n)), f - 1)
//!   monotonic:  max(revision(e(n)), f - 1) ≤ the reported revision
//! ```
//!
//! Every revision changes a key, so a gap is a lost event. The oracle checks the content of the events.

use std::collections::BTreeSet;

use aspen_model::{Event, NodeId, Revision};

use crate::client::PAIR_PREFIX;
use crate::network::{Changes, Told};
use crate::world::Violation;

pub const NO_FUTURE: &str = "watches: no event from the future";
pub const UNIQUE: &str = "watches: unique";
pub const ORDERED: &str = "watches: ordered";
pub const ATOMIC: &str = "watches: atomic";
pub const RESUMABLE: &str = "watches: resumable";
pub const RELIABLE: &str = "watches: reliable";
pub const PROGRESS: &str = "watches: truthful progress";
pub const MONOTONIC: &str = "watches: progress never goes back";

/// Revision 1 is the empty store.
pub const FIRST_CHANGE: Revision = Revision(2);

/// Checks a watch that started at `from`.
pub fn check(node: NodeId, from: Revision, told: &Told) -> Result<(), Violation> {
    let watch = Watch { node, from, told };
    watch.check_events()?;
    watch.check_transactions()?;
    let next = watch.check_gaps()?;
    watch.check_end(next)
}

/// The events of a response, grouped by revision.
pub fn by_revision(changes: &Changes) -> impl Iterator<Item = (Revision, &[Event])> {
    let groups = changes.events.chunk_by(|left, right| revision_of(left) == revision_of(right));
    groups.map(|events| (revision_of(&events[0]), events))
}

struct Watch<'a> {
    node: NodeId,
    from: Revision,
    told: &'a Told,
}

impl Watch<'_> {
    fn check_events(&self) -> Result<(), Violation> {
        let (mut seen, mut last) = (BTreeSet::new(), Revision(0));
        for Changes { events, applied, .. } in &self.told.changes {
            for event in events {
                let revision = revision_of(event);
                if revision > *applied {
                    return self.broken(NO_FUTURE, format!("reports revision {revision} at {applied}"));
                }
                if !seen.insert((revision, key_of(event))) {
                    return self.broken(UNIQUE, format!("repeats an event of revision {revision}"));
                }
                if revision < last {
                    return self.broken(ORDERED, format!("reports revision {revision} after {last}"));
                }
                last = revision;
            }
        }
        Ok(())
    }

    fn check_transactions(&self) -> Result<(), Violation> {
        let mut seen = BTreeSet::new();
        for (revision, events) in self.told.changes.iter().flat_map(by_revision) {
            let is_pair = key_of(&events[0]).starts_with(PAIR_PREFIX.as_bytes());
            if !seen.insert(revision) || is_pair && events.len() != 2 {
                return self.broken(ATOMIC, format!("reports a part of revision {revision}"));
            }
        }
        Ok(())
    }

    /// Returns the first revision that was not reported.
    fn check_gaps(&self) -> Result<Revision, Violation> {
        let mut next = self.from;
        for changes in &self.told.changes {
            for (revision, _) in by_revision(changes) {
                if revision != next.max(FIRST_CHANGE) {
                    let invariant = if next == self.from { RESUMABLE } else { RELIABLE };
                    return self.broken(invariant, format!("reports revision {revision} in place of {next}"));
                }
                next = revision.next();
            }
            if changes.up_to >= next {
                return self.broken(RELIABLE, format!("omits revision {next}"));
            }
        }
        Ok(next)
    }

    fn check_end(&self, next: Revision) -> Result<(), Violation> {
        match *self.told {
            Told { withheld: Some(revision), .. } => {
                self.broken(RELIABLE, format!("withholds the applied revision {revision}"))
            }
            Told { compacted: Some(oldest), .. } if oldest <= next => {
                self.broken(RESUMABLE, format!("calls revision {next} compacted, though {oldest} is kept"))
            }
            Told { progress: Some((_, revision)), .. } if revision >= next.max(FIRST_CHANGE) => {
                self.broken(PROGRESS, format!("reports progress to {revision} before revision {next}"))
            }
            Told { progress: Some((asked_at, revision)), .. } if revision < asked_at => {
                self.broken(PROGRESS, format!("reports progress to {revision} when asked at {asked_at}"))
            }
            Told { progress: Some((_, revision)), .. } if revision.next() < next => {
                self.broken(MONOTONIC, format!("reports progress to {revision} when it is at {next}"))
            }
            _ => Ok(()),
        }
    }

    fn broken<T>(&self, invariant: &str, what: String) -> Result<T, Violation> {
        let revisions = |changes: &Changes| changes.events.iter().map(|event| revision_of(event).0).collect();
        let responses: Vec<Vec<u64>> = self.told.changes.iter().map(revisions).collect();
        let what = format!("a watch on node {} {what}", self.node);
        let expected = format!("each applied revision from {} on, whole and once", self.from);
        Err(Violation::new(invariant, what, expected, format!("responses with the revisions {responses:?}")))
    }
}

fn revision_of(event: &Event) -> Revision {
    event.kv.as_ref().map_or(0, |kv| kv.mod_revision).into()
}

fn key_of(event: &Event) -> &[u8] {
    event.kv.as_ref().map_or(&[], |kv| &kv.key)
}
