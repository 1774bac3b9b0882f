//! Finds settings by name, and suggests the nearest one for a name that is unknown.

use super::key::Key;
use super::keys::KEYS;

/// The environment variables that begin with `ASPEN_` but are not node settings. `ASPEN_CONFIG` names the
/// configuration file, and the others belong to the command-line client.
pub(super) const OTHER_VARIABLES: &[&str] = &[
    "ASPEN_CONFIG",
    "ASPEN_CONTEXT",
    "ASPEN_PARENT_CONTEXT",
    "ASPEN_ADDR",
    "ASPEN_CLUSTER_ID",
    "ASPEN_TOKEN_FILE",
    "ASPEN_USER",
    "ASPEN_PASSWORD",
    "ASPEN_PASSWORD_FILE",
    "ASPEN_LOCK_KEY",
    "ASPEN_LOCK_REVISION",
    "ASPEN_CA_CERT",
    "ASPEN_CERT",
    "ASPEN_CERT_KEY",
    "ASPEN_S3_VIRTUAL_HOST",
];

/// Returns the declaration of the setting with this name, if there is one.
pub(super) fn find(name: &str) -> Option<&'static Key> {
    KEYS.iter().find(|key| key.name == name)
}

/// Returns the setting that is or contains the value at this dotted path, such as `peers` for `peers.0`.
pub(super) fn find_enclosing(path: &str) -> Option<&'static Key> {
    find(path).or_else(|| find_enclosing(path.rsplit_once('.')?.0))
}

/// Whether `name` is a TOML table that groups settings, such as `raft`.
pub(super) fn is_table(name: &str) -> bool {
    KEYS.iter().any(|key| key.name.split_once('.').is_some_and(|(table, _)| table == name))
}

/// Returns the candidate that is most similar to the unknown `name`, for a "did you mean" hint. Returns
/// `None` if no candidate is similar enough.
pub(super) fn nearest(name: &str, candidates: &[String]) -> Option<String> {
    /// The Jaro similarity that a candidate must exceed to be suggested. Above this score, two names share
    /// most of their letters in the same order. Suggestions with lower scores would mislead.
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
    fn names_are_unique_and_tables_are_one_deep() {
        let names: std::collections::BTreeSet<_> = KEYS.iter().map(|key| key.name).collect();
        assert_eq!(names.len(), KEYS.len());
        assert!(names.iter().all(|name| name.split('.').count() <= 2));
        assert!(KEYS.iter().all(|key| !OTHER_VARIABLES.contains(&key.variable().as_str())));
    }
}
