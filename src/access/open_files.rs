//! How many files and sockets the process may have open at a time.
//!
//! Systems start processes with a limit of 1,024, for the sake of old programs that break above it. It
//! would be used up by silent HTTP connections long before their own bound, and then nothing could be
//! opened any more: no connection of a probe or a peer, no snapshot.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// Files and sockets that are not for client connections: probes, the relay (each connection takes two until it is
/// admitted), and 1,024 for segments of the log, databases, snapshots, peers and the runtime.
const RESERVED_COUNT: usize =
    HTTP_PROBES_MAX_COUNT + RELAY_CLIENTS_MAX_COUNT + 2 * RELAY_ARRIVALS_MAX_COUNT + 1_024;

/// The limit below which the node warns. Unauthenticated connections can take half of what it leaves for clients.
const OPEN_FILES_MIN_COUNT: u64 = RESERVED_COUNT as u64 + 4_096;

/// Returns how many client connections the node accepts: as many as its limit on open files has room for, up to
/// [`HTTP_CONNECTIONS_MAX_COUNT`].
pub fn connections_max_count() -> usize {
    let allowed = getrlimit(Resource::Nofile).current.and_then(|allowed| usize::try_from(allowed).ok());
    connections_within(allowed.unwrap_or(usize::MAX))
}

fn connections_within(open_files: usize) -> usize {
    open_files.saturating_sub(RESERVED_COUNT).max(open_files / 2).min(HTTP_CONNECTIONS_MAX_COUNT)
}

/// Raises the limit as far as the system allows, and warns where that is too little.
pub fn raise_limit() {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let raised = setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum });
    // Absent: there is no limit.
    let allowed = if raised.is_ok() { maximum } else { current };
    if let Some(allowed) = allowed.filter(|allowed| *allowed < OPEN_FILES_MIN_COUNT) {
        tracing::warn!(
            "the open file limit is {allowed}, but the node needs {OPEN_FILES_MIN_COUNT} under load: raise it with `ulimit -Hn {OPEN_FILES_MIN_COUNT}` as root, or with LimitNOFILE in the systemd unit"
        );
    }
}

/// Open client connections, if the limit on open files has room for them: six for each node of the largest Kubernetes
/// cluster.
pub const HTTP_CONNECTIONS_MAX_COUNT: usize = 32_768;

/// Connections beyond all others, open for one request each, so that probes are answered. A new one ends the
/// oldest, which has long been answered: a probe takes a millisecond.
pub const HTTP_PROBES_MAX_COUNT: usize = 64;

/// Connections of admitted callers to the relay that a node serves: one for each node and client.
pub const RELAY_CLIENTS_MAX_COUNT: usize = 256;

/// Connections to the relay that are not admitted yet: those that are proving their key, short ones by which
/// nodes measure latency, and strangers'. All nodes of a cluster may connect at once.
pub const RELAY_ARRIVALS_MAX_COUNT: usize = 128;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connections_leave_files_for_the_rest_of_the_node() {
        assert_eq!(connections_within(1_024), 512);
        assert_eq!(connections_within(20_000), 20_000 - RESERVED_COUNT);
        // The limit of the systemd units.
        assert_eq!(connections_within(65_536), HTTP_CONNECTIONS_MAX_COUNT);
    }
}
