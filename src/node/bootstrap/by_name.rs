//! Forms and repairs a cluster from host names and a shared secret (ADR 0052).
//!
//! It only replaces what an operator would copy by hand. A node without an ID (`newcomer`) polls all names (`poll`), and
//! `decision` says what follows from the answers: it takes part in a static bootstrap, or gets a join ticket from a
//! member (`admission`). A running node keeps track of which member each name leads to (`member`).
//!
//! # Invariants
//! - A cluster is bootstrapped only if every name leads to its own node, and none of them has a log.
//! - Nothing here changes the membership: the leader's reconciler does.
//! - The secret admits no key that an operator has removed.

mod admission;
pub(crate) mod member;
pub(crate) mod newcomer;
pub(crate) mod poll;

/// Pause between two polls of the names while a node has no cluster.
const NAMES_POLL_INTERVAL_MS: u64 = 500;
