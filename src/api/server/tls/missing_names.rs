//! Remembers the host names that programs may use, but that the certificate of `auto_tls` lacks.
//!
//! # Invariants
//! Any client can ask for a name, so only a few such names are kept, and for a short time.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use aspen_model::Severity;
use aspen_model::status::Finding;

/// How long a name is reported after it was taken from the member. Programs with open connections notice the
/// change only when they connect again.
const DROPPED_KEPT: Duration = Duration::from_secs(24 * 60 * 60);

/// How long a name is reported after a client last asked for it. Clients retry much sooner.
const ASKED_KEPT: Duration = Duration::from_secs(10 * 60);

/// The most names that are kept because clients asked for them.
const ASKED_MAX_COUNT: usize = 4;

/// Why programs may use a name that the certificate lacks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Why {
    /// The list of members had this name for the member.
    Dropped,
    /// A client has asked for this name in a handshake.
    Asked,
}

#[derive(Default)]
pub(super) struct MissingNames {
    /// The member's own names at the last call of `follow`.
    own: BTreeSet<String>,
    /// Each name with the time at which it is forgotten.
    names: BTreeMap<String, (Why, Instant)>,
}

impl MissingNames {
    /// Compares the member's `own` names, now and at the last call, with the `certified` ones.
    pub(super) fn follow(&mut self, own: &BTreeSet<String>, certified: &BTreeSet<String>, now: Instant) {
        for name in self.own.union(own).filter(|name| !certified.contains(*name)) {
            self.names.insert(name.clone(), (Why::Dropped, now + DROPPED_KEPT));
        }
        self.own.clone_from(own);
        self.names.retain(|name, (_, until)| now < *until && !certified.contains(name));
    }

    /// Notes that a client has asked for `name`, which the certificate lacks.
    pub(super) fn note_asked(&mut self, name: String, now: Instant) {
        let asked_count = self.names.values().filter(|(why, _)| *why == Why::Asked).count();
        if let Some((_, until)) = self.names.get_mut(&name) {
            *until = (*until).max(now + ASKED_KEPT);
        } else if asked_count < ASKED_MAX_COUNT {
            self.names.insert(name, (Why::Asked, now + ASKED_KEPT));
        }
    }

    /// Returns one finding for each name. `node` names this member.
    pub(super) fn findings(&self, node: &str) -> Vec<Finding> {
        let finding = |(name, (why, _)): (&String, &(Why, Instant))| {
            let message = match why {
                Why::Dropped => format!(
                    "the certificate of node {node} no longer has the name {name}, so programs that use that name cannot connect"
                ),
                Why::Asked => {
                    format!("a client connects to node {node} as {name}, but its certificate lacks that name")
                }
            };
            let action = "if your programs use that name, add it to allowed_hosts and restart the node, or give them a name from the list of members";
            Finding::new(Severity::Warning, "name_not_certified", message, action)
        };
        self.names.iter().map(finding).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_limited_and_forgotten() {
        let set = |name: &str| BTreeSet::from([name.to_owned()]);
        let (mut missing, start) = (MissingNames::default(), Instant::now());
        missing.follow(&set("short"), &set("short"), start);
        (0..100).for_each(|number| missing.note_asked(format!("host{number}"), start));
        assert_eq!(missing.names.len(), ASKED_MAX_COUNT);
        missing.follow(&set("long"), &set("long"), start);
        missing.follow(&set("long"), &set("long"), start + ASKED_KEPT);
        assert!(
            matches!(&missing.findings("1")[..], [only] if only.message.contains("no longer has the name short"))
        );
        missing.follow(&set("long"), &set("long"), start + DROPPED_KEPT);
        assert!(missing.names.is_empty());

        missing.note_asked("proxy".to_owned(), start);
        missing.follow(&BTreeSet::new(), &(&set("long") | &set("proxy")), start);
        assert!(missing.names.is_empty());
    }
}
