//! The page of metrics, from the node's catalog, and the checks that the catalog is complete.

use std::collections::BTreeSet;

use aspen_node::metrics::catalog::{self, Metric};
use aspen_node::metrics::{ENTRIES_BUCKETS, SECONDS_BUCKETS, etcd_names};
use aspen_raft::consensus::rpc_metrics::Rpc;

use super::source::{FILES, is_word};
use super::{assert_complete, assert_page, spans};
use crate::support::node::Node;

fn table(title: &str, metrics: &[Metric]) -> String {
    let mut text = format!("## {title}\n\n| metric | type | labels | description |\n|---|---|---|---|\n");
    for Metric { name, kind, labels, help } in metrics {
        assert!(!help.is_empty(), "{name} has no description");
        text += &format!("| `{name}` | {} | {} | {help} |\n", kind.name(), spans(*labels));
    }
    text + "\n"
}

/// Whether a text begins with the name under which a metric is repeated for etcd.
fn is_copy(text: &str) -> bool {
    etcd_names::NAMES.iter().any(|(alias, _)| text.starts_with(alias))
}

#[test]
fn metrics_page_is_current() {
    let groups = catalog::GROUPS.iter().map(|(title, metrics)| table(title, metrics));
    let aliases = etcd_names::NAMES.iter().map(|(alias, source)| format!("| `{alias}` | `{source}` |"));
    let bounds = |buckets: &[f64]| buckets.iter().map(f64::to_string).collect::<Vec<_>>().join(", ");
    let parts = [
        ("tables", groups.chain([table("Process", &catalog::PROCESS)]).collect()),
        ("etcd names", aliases.collect::<Vec<_>>().join("\n")),
        ("rpc kinds", spans(Rpc::ALL.map(Rpc::name))),
        ("seconds buckets", bounds(SECONDS_BUCKETS)),
        ("entries buckets", bounds(ENTRIES_BUCKETS)),
    ];
    assert_page("metrics.md", include_str!("metrics.md"), &parts);
}

#[test]
fn every_metric_that_the_code_records_is_described() {
    let mut recorded = BTreeSet::new();
    let macros = ["counter!(", "gauge!(", "histogram!("];
    for file in FILES.iter().filter(|file| macros.iter().any(|call| file.text.contains(call))) {
        for prefix in ["aspen_", "etcd_disk_", "etcd_network_", "etcd_server_", "grpc_server_"] {
            let opening = format!("\"{prefix}");
            let literals = file.text.split(opening.as_str()).skip(1).filter_map(|rest| rest.split_once('"'));
            // A meter builds its names from its kind.
            let names =
                literals.flat_map(|(name, _)| ["put", "get"].map(|kind| name.replace("{kind}", kind)));
            let names = names.filter(|name| name.chars().all(is_word) && !name.ends_with('_'));
            recorded.extend(names.map(|name| format!("{prefix}{name}")));
        }
    }
    recorded.retain(|name| !is_copy(name));
    let described = catalog::registered().map(|metric| metric.name.to_owned()).collect();
    assert_complete("metrics", &described, &recorded);
}

#[test]
fn a_node_exports_the_types_and_labels_that_are_described() {
    let dir = tempfile::tempdir().unwrap();
    let mut node = Node::new(1, dir.path(), &[]);
    node.start_serving();
    node.put("a", "1");
    node.value("a");
    let page = node.get("/metrics").body;
    let described: Vec<Metric> = catalog::registered().copied().chain(catalog::PROCESS).collect();
    let families: Vec<_> = page.split("# TYPE ").skip(1).filter(|text| !is_copy(text)).collect();
    assert!(families.len() > 30, "{page}");
    for family in families {
        let mut lines = family.lines();
        let (name, kind) = lines.next().unwrap().split_once(' ').unwrap();
        let metric = described.iter().find(|metric| metric.name == name);
        let metric = metric.unwrap_or_else(|| panic!("{name} has no description"));
        assert_eq!(metric.kind.name(), kind, "{name}");
        for series in lines.filter(|line| line.starts_with(name)) {
            let labels = series.split(['{', ',']).filter_map(|pair| Some(pair.split_once("=\"")?.0));
            let labels: Vec<_> = labels.filter(|&label| label != "le").collect();
            assert_eq!(labels, metric.labels, "{series}");
        }
    }
}
