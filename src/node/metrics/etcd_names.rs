//! Exports copies of Aspen's metrics under etcd's metric names, so that etcd's dashboards and alerts work.
//!
//! The copies are made from the rendered Prometheus text, so they add no work to client requests, and always
//! equal their source. Add an etcd name only if etcd's metric measures the same thing as Aspen's.
//! `docs/reference/metrics.md` says which names are left out.

/// Pairs of an etcd metric name and the Aspen series that is copied under that name. The Aspen series may
/// have a selector with at most one label, such as `{file="log"}`.
pub const NAMES: &[(&str, &str)] = &[
    ("etcd_server_has_leader", "aspen_raft_has_leader"),
    ("etcd_server_is_leader", "aspen_raft_is_leader"),
    ("etcd_server_is_learner", "aspen_raft_is_learner"),
    ("etcd_server_leader_changes_seen_total", "aspen_raft_leader_changes_total"),
    ("etcd_server_proposals_committed_total", "aspen_raft_committed_index"),
    ("etcd_server_proposals_applied_total", "aspen_raft_applied_index"),
    ("etcd_server_proposals_pending", "aspen_puts_pending"),
    ("etcd_server_proposals_failed_total", "aspen_puts_failed_total"),
    ("etcd_disk_wal_fsync_duration_seconds", r#"aspen_storage_fsync_seconds{file="log"}"#),
    ("etcd_mvcc_db_total_size_in_bytes", "aspen_state_file_bytes"),
    ("etcd_debugging_mvcc_keys_total", "aspen_store_keys"),
    ("etcd_debugging_mvcc_watcher_total", "aspen_watchers"),
    ("etcd_debugging_mvcc_current_revision", "aspen_store_revision"),
    ("etcd_debugging_mvcc_compact_revision", "aspen_store_compacted_revision"),
];

/// Given Aspen's rendered metrics in `page`, returns the copies of those metrics under etcd's names.
pub(super) fn render(page: &str) -> String {
    NAMES.iter().filter_map(|(alias, source)| copy(page, alias, source)).collect()
}

fn copy(page: &str, alias: &str, source: &str) -> Option<String> {
    let (name, label) = split_labels(source);
    let mut family = page.split_once(&format!("# TYPE {name} "))?.1.lines();
    let kind = match family.next()? {
        // Export a gauge as untyped if its etcd name ends in `_total`, because Prometheus reserves that
        // suffix for counters.
        "gauge" if alias.ends_with("_total") => "untyped",
        kind => kind,
    };
    let samples = family.map_while(|line| line.strip_prefix(name)).filter_map(|line| {
        let (series, value) = line.rsplit_once(' ')?;
        let (suffix, labels) = split_labels(series);
        Some(match labels.strip_prefix(label)?.trim_start_matches(',') {
            "" => format!("{alias}{suffix} {value}\n"),
            others => format!("{alias}{suffix}{{{others}}} {value}\n"),
        })
    });
    let samples: String = samples.collect();
    Some(format!("# HELP {alias} The same as {source}\n# TYPE {alias} {kind}\n{samples}"))
}

/// Splits `name{labels}` into the name and the labels. Without braces, the labels are empty.
fn split_labels(series: &str) -> (&str, &str) {
    series.trim_end_matches('}').split_once('{').unwrap_or((series, ""))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_has_the_selected_series_without_their_label() {
        let recorder = crate::metrics::builder().unwrap().build_recorder();
        metrics::with_local_recorder(&recorder, || {
            metrics::histogram!("aspen_storage_fsync_seconds", "file" => "log").record(0.5);
            metrics::histogram!("aspen_storage_fsync_seconds", "file" => "state").record(7.0);
            metrics::gauge!("aspen_watchers").set(3);
        });
        let copies = render(&recorder.handle().render());
        for line in [
            "# TYPE etcd_disk_wal_fsync_duration_seconds histogram",
            "etcd_disk_wal_fsync_duration_seconds_bucket{le=\"0.5\"} 1",
            "etcd_disk_wal_fsync_duration_seconds_sum 0.5",
            "etcd_disk_wal_fsync_duration_seconds_count 1",
            "# TYPE etcd_debugging_mvcc_watcher_total untyped",
            "etcd_debugging_mvcc_watcher_total 3",
        ] {
            assert_eq!(copies.lines().filter(|copy| *copy == line).count(), 1, "{line} in\n{copies}");
        }
        assert!(!copies.contains("state") && !copies.contains("has_leader"), "{copies}");
    }
}
