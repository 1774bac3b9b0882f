//! Warns before clients have used up the leases, the connections, or the memory for watches.
//!
//! A finding names the limit, and not the current use, because the node logs each finding whose text changes.

use aspen_model::Severity;
use aspen_model::status::Finding;
use bytesize::ByteSize;

use super::open::Priority;
use crate::Api;

/// The share of a limit from which a node warns. The rest gives the operator time to find the client.
const WARNING_PERCENT: usize = 80;

const MANUAL: &str = "docs/operating/monitoring.md#find-the-client-that-fills-a-node";

fn is_near(used: usize, limit: usize) -> bool {
    used * 100 >= limit * WARNING_PERCENT
}

impl Api {
    /// Returns a finding for each limit that clients have nearly or fully used up. `node` names this node.
    pub fn capacity_findings(&self, node: &str) -> Vec<Finding> {
        let (state, slots, open) = (&self.shared.api, &self.shared.slots, &self.shared.open);
        let leases_count =
            state.service.as_ref().map_or(0, |service| service.replica.reader().leases().count());
        let streams_max_bytes = open.idle_limit_bytes(Priority::Stream);
        let warning = |code, user: &str, limit: String, action: &str| {
            let message = format!("{user} at least {WARNING_PERCENT}% of {limit}");
            Finding::new(Severity::Warning, code, message, format!("{action}. See {MANUAL}"))
        };
        let clients = format!("the clients of node {node} use");
        let findings = [
            // The message names no node, so that `aspen doctor` shows it once for members of the same size.
            is_near(leases_count, state.memory.leases_count).then(|| {
                let limit = format!("its limit of {} leases, at which no program gets a new lock", state.memory.leases_count);
                let action = "find the client that leaks leases with `aspen top` and `aspen lease list`, or give the members more memory";
                warning("leases_run_out", "the cluster has", limit, action)
            }),
            is_near(slots.taken_count(), slots.max_count).then(|| {
                let limit = format!("its limit of {} connections", slots.max_count);
                let action = "find the client that holds them with `ss -tn` on the node's machine, or give the node more memory and open files";
                warning("connections_run_out", &clients, limit, action)
            }),
            is_near(open.idle_bytes(), streams_max_bytes).then(|| {
                let limit = format!("its {} for watches and their connections", ByteSize(streams_max_bytes as u64));
                let action = "find the client with the most watches in `aspen top`, or give the node more memory";
                warning("watches_run_out", &clients, limit, action)
            }),
        ];
        findings.into_iter().flatten().collect()
    }
}
