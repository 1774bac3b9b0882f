//! A lease lasts its time, and then ends on all members together with its keys.
//!
//! ```text
//! never early:  a grant or renewal requested at t and acknowledged  ⇒  the lease lives until t + ttl
//! gone:         applied(a, s) = applied(b, t)  ⇒  leases(a, s) = leases(b, t);
//!               without faults and renewals, all members end up without leases
//! keys deleted: for every key k of node a at moment s: lease(k) = 0 or lease(k) ∈ leases(a, s)
//! ```
//!
//! The statements about time are checked in `holder.rs` and `scenarios/liveness.rs`.

use std::collections::BTreeMap;

use aspen_model::NodeId;

use super::{Event, Invariant, Known, text};
use crate::world::Violation;

pub const NEVER_EARLY: &str = "leases: never early";
pub const GONE: &str = "leases: gone on all members";
pub const KEYS_DELETED: &str = "leases: keys deleted with them";

/// See the module.
#[derive(Default)]
pub struct Leases {
    /// The first node seen at each applied index, with its leases.
    seen: BTreeMap<Option<u64>, (NodeId, Vec<i64>)>,
}

impl Invariant for Leases {
    fn check(&mut self, event: &Event<'_>, _known: &Known) -> Result<(), Violation> {
        let Event::LeasesRead { node, applied, leases, keys } = *event else { return Ok(()) };
        if let Some(kv) = keys.iter().find(|kv| kv.lease != 0 && !leases.contains(&kv.lease)) {
            let what = format!("a key outlives lease {} on node {node}", kv.lease);
            return Err(Violation::new(
                KEYS_DELETED,
                what,
                "it is deleted with the lease",
                format!("{kv:?}"),
            ));
        }
        let (first, expected) = self.seen.entry(applied).or_insert_with(|| (node, leases.to_vec()));
        if expected == leases {
            return Ok(());
        }
        let what =
            format!("nodes {first} and {node} have different leases at applied index {}", text(applied));
        Err(Violation::new(GONE, what, format!("{expected:?}"), format!("{leases:?}")))
    }
}
