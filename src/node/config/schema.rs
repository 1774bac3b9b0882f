//! Finds settings by name, and suggests the nearest one for a name that is unknown.

use super::keys::{KEYS, Key};

/// Names of the environment that begin with `ASPEN_` and are no settings: the file of settings, and
/// what the command line client reads.
pub(super) const OTHER_VARIABLES: &[&str] = &[
    "ASPEN_CONFIG",
    "ASPEN_ADDR",
    "ASPEN_CLUSTER_ID",
    "ASPEN_TOKEN_FILE",
    "ASPEN_CA_CERT",
    "ASPEN_CERT",
    "ASPEN_CERT_KEY",
    "ASPEN_S3_VIRTUAL_HOST",
];

/// The key of that name.
pub(super) fn find(name: &str) -> Option<&'static Key> {
    KEYS.iter().find(|key| key.name == name)
}

/// The key that a path leads into, such as `peers` for `peers.0`.
pub(super) fn find_parent(path: &str) -> Option<&'static Key> {
    path.rsplit_once('.').and_then(|(parent, _)| find(parent).or_else(|| find_parent(parent)))
}

/// Whether keys stand in a table of that name.
pub(super) fn is_table(name: &str) -> bool {
    KEYS.iter().any(|key| key.name.split_once('.').is_some_and(|(table, _)| table == name))
}

/// The candidate that an unknown name was likely meant to be.
pub(super) fn nearest(name: &str, candidates: &[String]) -> Option<String> {
    /// Above it names share most of their letters in order; below it suggestions mislead.
    const ALIKE: f64 = 0.8;
    let alike = |candidate: &&String| strsim::jaro(name, candidate);
    candidates
        .iter()
        .filter(|candidate| alike(candidate) > ALIKE)
        .max_by(|a, b| alike(a).total_cmp(&alike(b)))
        .cloned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unknown_name_is_answered_with_the_nearest_one() {
        let names: Vec<String> = KEYS.iter().map(|key| key.name.to_owned()).collect();
        assert_eq!(nearest("http_adr", &names).as_deref(), Some("http_addr"));
        assert_eq!(nearest("data-dir", &names).as_deref(), Some("data_dir"));
        assert_eq!(nearest("zzz", &names), None);
    }

    #[test]
    fn what_is_said_to_be_allowed_follows_the_bounds() {
        use aspen_model::limits::{REQUEST_CEILING_BYTES, TXN_OPS_CEILING_COUNT};
        use aspen_raft::consensus::start::REPLICATION_LAG_MAX_ENTRIES;

        use crate::config::validate::*;
        for (name, bounds) in [
            ("raft.heartbeat_interval_ms", [HEARTBEAT_MIN_INTERVAL_MS, HEARTBEAT_MIN_INTERVAL_MS]),
            ("raft.election_timeout_max_ms", [ELECTION_MAX_TIMEOUT_MS, ELECTION_MAX_TIMEOUT_MS]),
            ("raft.version_raised_after_ms", [0, VERSION_RAISED_AFTER_MAX_MS]),
            ("raft.snapshot_every_entries", [1, REPLICATION_LAG_MAX_ENTRIES - 1]),
            ("raft.snapshot_every_bytes", [SNAPSHOT_EVERY_MIN_BYTES, SNAPSHOT_EVERY_MAX_BYTES]),
            ("storage_options.cache_bytes", [CACHE_MIN_BYTES, CACHE_MAX_BYTES]),
            (
                "storage_options.checkpoint_interval_ms",
                [CHECKPOINT_MIN_INTERVAL_MS, CHECKPOINT_MAX_INTERVAL_MS],
            ),
            ("storage_options.disk_reserve_bytes", [DISK_RESERVE_MIN_BYTES, DISK_RESERVE_MAX_BYTES]),
            ("storage_options.scrub_interval_s", [SCRUB_MIN_INTERVAL_S, SCRUB_MAX_INTERVAL_S]),
            ("leader_priority", [0, LEADER_PRIORITY_MAX]),
            ("threads", [1, THREADS_MAX_COUNT]),
            ("kv.history_revisions", [1, HISTORY_MAX_REVISIONS]),
            ("kv.history_min_age_s", [1, HISTORY_MAX_AGE_S]),
            ("kv.restore_idle_timeout_s", [1, RESTORE_IDLE_MAX_S]),
            ("initial_cluster", [2, aspen_transport::bootstrap::by_name::INITIAL_CLUSTER_MAX_COUNT as u64]),
            ("kv.max_txn_ops", [1, TXN_OPS_CEILING_COUNT as u64]),
            ("kv.max_request_bytes", [REQUEST_MIN_BYTES, REQUEST_CEILING_BYTES as u64]),
            ("advertise_client_urls", [CLIENT_URLS_MAX_COUNT as u64; 2]),
        ] {
            let allowed = find(name).unwrap().allowed;
            assert!(bounds.iter().all(|bound| allowed.contains(&bound.to_string())), "{name}: {allowed}");
        }
    }

    #[test]
    fn names_are_unique_and_tables_are_one_deep() {
        let names: std::collections::BTreeSet<_> = KEYS.iter().map(|key| key.name).collect();
        assert_eq!(names.len(), KEYS.len());
        assert!(names.iter().all(|name| name.split('.').count() <= 2));
        assert!(KEYS.iter().all(|key| !OTHER_VARIABLES.contains(&key.variable().as_str())));
    }
}
