//! Lets routine operations, such as hourly backups, share one audit record a day. With a record each, they
//! would push all other records out of the audit log within months.
//!
//! # Invariants
//!
//! Operations share a record only if they have the same node, user and action, and have all succeeded or all
//! failed.

use std::collections::BTreeMap;

use aspen_model::AuditRecord;
use aspen_store::mvcc::audit::{SERIES_MAX_MS, series};

/// An operation becomes routine once it has happened this often. An operator who works by hand needs fewer.
const SEPARATE_MAX_COUNT: u32 = 10;

/// An operation is forgotten after a pause this long. So each daily backup has its own records.
const PAUSE_MAX_MS: u64 = 18 * 60 * 60 * 1_000;

/// The recent operations of this node, by user and action.
#[derive(Default)]
pub(crate) struct Routines(BTreeMap<(String, String), Routine>);

#[derive(Default)]
struct Routine {
    count: u32,
    last_ms: u64,
    done: Option<Series>,
    failed: Option<Series>,
}

struct Series {
    first: AuditRecord,
    count: u64,
}

impl Routines {
    /// Counts an operation, and returns whether it is routine.
    pub(crate) fn count(&mut self, record: &AuditRecord) -> bool {
        self.0.retain(|_, routine| routine.last_ms.abs_diff(record.at_ms) < PAUSE_MAX_MS);
        let routine = self.of(record);
        routine.count = routine.count.saturating_add(1);
        routine.last_ms = record.at_ms;
        routine.count > SEPARATE_MAX_COUNT
    }

    /// Returns the shared record that is to be written for a routine operation that has ended.
    pub(crate) fn share(&mut self, record: &AuditRecord) -> AuditRecord {
        let routine = self.of(record);
        let open = if record.outcome == "done" { &mut routine.done } else { &mut routine.failed };
        open.take_if(|it| record.at_ms.checked_sub(it.first.at_ms).is_none_or(|ms| ms >= SERIES_MAX_MS));
        let open = open.get_or_insert_with(|| Series { first: record.clone(), count: 0 });
        debug_assert_eq!(
            (&open.first.user, &open.first.action),
            (&record.user, &record.action),
            "operations share a record only if they have the same user and action"
        );
        open.count += 1;
        series(&open.first, record, open.count)
    }

    fn of(&mut self, record: &AuditRecord) -> &mut Routine {
        self.0.entry((record.user.clone(), record.action.clone())).or_default()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn an_hourly_operation_takes_one_record_a_day_until_it_pauses() {
        let at =
            |hour: u64| AuditRecord { at_ms: hour * 3_600_000, id: hour, ..AuditRecord::default() }.done();
        let mut routines = Routines::default();
        let mut ids = BTreeSet::new();
        for record in (0..2_400).map(at) {
            ids.insert(if routines.count(&record) { routines.share(&record).id } else { record.id });
        }
        assert_eq!(ids.len(), 110);
        assert_eq!(routines.share(&at(2_400).failed(&"no space")).id, 2_400);
        assert!(!routines.count(&AuditRecord { user: "other".to_owned(), ..at(2_400) }));
        assert!(!routines.count(&at(2_424)));
        assert_eq!(routines.0.len(), 1);
    }
}
