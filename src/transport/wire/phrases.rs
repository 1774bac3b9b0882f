//! The phrases that are part of the peer protocols, because released builds send no code for these causes.
//!
//! # Invariants
//!
//! Every phrase must stay stable. A new cause gets a close code or a variant of a message, and no phrase.

/// The reason that is sent to a caller with an unknown key, if the protocol is open to members and declared
/// peers.
pub(crate) const UNKNOWN_KEY_REASON: &str = "the key is neither a member's nor a declared peer's";

/// The reason with which the connections of a removed node are closed.
pub(crate) const REMOVED: &[u8] = b"removed from the cluster";

/// The close reason that this node sends while it waits for a new node ID. Members that dial the machine
/// under its old ID receive it.
pub(crate) const WAITS: &str = "it has no intact data, and waits for a new node ID";

/// The reason that the relay sends to a caller whose public key it does not admit. Clients recognize this
/// text, so it must stay stable.
pub(crate) const NOT_ADMITTED: &str =
    "this relay serves only a cluster's members, declared peers and clients";

/// The prefix of the error that a receiver returns if the snapshot fails verification. The sender matches on
/// this text, so it must stay stable.
pub(crate) const ARRIVED_CORRUPT: &str = "it arrived corrupt or incomplete";

/// The reason with which a node closes the connection if the client's hello names another cluster. Clients
/// compare the text, so it must stay stable.
pub(crate) const OTHER_CLUSTER_REASON: &str = "it is not a member of the ticket's cluster";

/// The reason with which a node closes the connection if the client's hello names a different but related
/// cluster. Two clusters are related if `aspen-node recover` created one from the other. For an unrelated
/// cluster, the reason is `OTHER_CLUSTER_REASON`. Clients compare the text, so it must stay stable.
pub(crate) const RECOVERED: &str =
    "its cluster has another ID than the ticket's, because of `aspen-node recover`";

/// Part of a hello's refusal if one of the two nodes is excluded as diverged.
pub(crate) const DIVERGED: &str = "may hold committed writes";

/// Part of a hello's refusal if the logs of the two nodes conflict.
pub(crate) const DIFFERS: &str = "have committed different writes";

/// Part of a hello's refusal if two processes run under one node ID.
pub(crate) const COPY: &str = "one of the two is a copy";

/// Whether the text in a hello's refusal says that the two nodes have conflicting histories, or that one is a
/// copy.
pub(crate) fn names_conflict(text: &str) -> bool {
    [DIVERGED, DIFFERS, COPY].into_iter().any(|phrase| text.contains(phrase))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The texts are copied from the sources of release 0.2.0.
    #[test]
    fn phrases_are_those_that_released_peers_send() {
        assert_eq!(UNKNOWN_KEY_REASON, "the key is neither a member's nor a declared peer's");
        assert_eq!(REMOVED, b"removed from the cluster");
        assert_eq!(WAITS, "it has no intact data, and waits for a new node ID");
        assert_eq!(NOT_ADMITTED, "this relay serves only a cluster's members, declared peers and clients");
        assert_eq!(ARRIVED_CORRUPT, "it arrived corrupt or incomplete");
        assert_eq!(OTHER_CLUSTER_REASON, "it is not a member of the ticket's cluster");
        assert_eq!(
            RECOVERED,
            "its cluster has another ID than the ticket's, because of `aspen-node recover`"
        );
        for text in [
            "node 3 may hold committed writes that its cluster lacks. `aspen status` on it says what to do",
            "nodes 3 and 1 have committed different writes",
            "another process of node 1 still runs, so one of the two is a copy",
        ] {
            assert!(names_conflict(text), "{text}");
        }
        assert!(!names_conflict("the data directory of node 3 was rolled back"));
    }
}
