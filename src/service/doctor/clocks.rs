//! Reports clocks that differ, and clocks so wrong that programs refuse a certificate of `auto_tls`.

use std::collections::BTreeMap;

use aspen_model::duration::human_ms;
use aspen_model::status::Finding;
use aspen_model::{NodeId, Severity};

use super::setup::Setup;
use super::topology::{Node, Topology};

/// The doctor reports a member whose clock differs from this node's by more than this plus the measurement
/// error. Consensus and leases do not compare clocks, but certificate expiry checks need correct clocks.
const CLOCK_OFFSET_MAX_MS: u64 = 1_000;

/// Programs accept a certificate of `auto_tls` if the member's clock is wrong by no more than this.
pub const CERTIFICATE_CLOCK_ERROR_MAX_S: u64 = 335 * 24 * 60 * 60;

/// The start of 2025. A clock before that is over a year behind, even if all members agree with it.
const CLOCK_MIN_MS: u64 = 1_735_689_600_000;

pub(super) fn findings(own: &str, topology: &Topology<'_>, setups: &BTreeMap<NodeId, Setup>) -> Vec<Finding> {
    // Clocks that were never set are left out, because after a power cut they can be the majority.
    let is_set = |node: &&Node<'_>| node.vitals().is_some_and(|vitals| vitals.clock_ms >= CLOCK_MIN_MS);
    let mut offsets_ms: Vec<i64> =
        topology.nodes.iter().filter(is_set).filter_map(|node| Some(node.clock?.ahead_ms)).collect();
    offsets_ms.sort_unstable();
    // The median is the reference, because the wrong clock may be this node's own.
    let median_ms = offsets_ms.get(offsets_ms.len() / 2).copied().unwrap_or(0);
    let of_node = |node: &Node<'_>| {
        let has_auto_tls = setups.get(&node.id()).is_some_and(|setup| setup.auto_tls);
        wrong_date(node, median_ms).filter(|_| has_auto_tls).or_else(|| offset(own, node))
    };
    topology.nodes.iter().filter_map(of_node).collect()
}

fn wrong_date(node: &Node<'_>, median_ms: i64) -> Option<Finding> {
    let ahead_ms = node.clock?.ahead_ms.saturating_sub(median_ms);
    let problem = if ahead_ms.unsigned_abs() > CERTIFICATE_CLOCK_ERROR_MAX_S * 1_000 {
        format!("is {} the other members' clocks", distance(ahead_ms))
    } else if node.vitals()?.clock_ms < CLOCK_MIN_MS {
        "is years behind".to_owned()
    } else {
        return None;
    };
    let message = format!(
        "the clock of node {} {problem}, so programs refuse the dates of its certificate",
        node.named()
    );
    let action = "set that machine's clock, and synchronize it with NTP. The node then issues a new certificate by itself";
    Some(Finding::new(Severity::Warning, "clock_wrong", message, action).about([node.id()]))
}

fn offset(own: &str, node: &Node<'_>) -> Option<Finding> {
    let clock = node.clock?;
    (clock.ahead_ms.unsigned_abs() > CLOCK_OFFSET_MAX_MS + clock.error_ms).then(|| {
        let message =
            format!("the clock of node {} is {} that of node {own}", node.named(), distance(clock.ahead_ms));
        let action =
            "synchronize the clocks with NTP. The data is safe, but each node checks certificates and dates its logs by its own clock";
        Finding::new(Severity::Note, "clock_offset", message, action)
    })
}

fn distance(ahead_ms: i64) -> String {
    format!("{} {}", human_ms(ahead_ms.unsigned_abs()), if ahead_ms > 0 { "ahead of" } else { "behind" })
}
