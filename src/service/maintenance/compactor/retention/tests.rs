use std::convert::Infallible;

use super::*;

const KEEP_MS: u64 = super::super::HISTORY_MIN_AGE_S * 1_000;

const MIB: u64 = 1024 * 1024;
const KEEP_S: u64 = KEEP_MS / 1_000;

/// A leader whose revisions each overwrite a value of the same size.
struct Leader {
    retention: Retention,
    extent: Extent,
    value_bytes: u64,
    short_disk_reserve: Option<u64>,
}

impl Leader {
    fn with_values_of(value_bytes: u64) -> Self {
        let extent = Extent { newest: Revision(1), compacted: Revision(0) };
        Self {
            retention: Retention::new(Duration::from_millis(KEEP_MS)),
            extent,
            value_bytes,
            short_disk_reserve: None,
        }
    }

    async fn run(&mut self, seconds: u64, writes_per_s: u64) {
        let value_bytes = self.value_bytes;
        let measure = |from: HistoryCursor, up_to: Revision| async move {
            let from = from.revision().0;
            let end = up_to.0.min(from + (MIB / value_bytes).max(1));
            Ok::<_, Infallible>((HistoryCursor::after(Revision(end)), (end - from) * value_bytes))
        };
        for _ in 0..seconds {
            tokio::time::advance(Duration::from_secs(1)).await;
            self.extent.newest.0 += writes_per_s;
            self.retention.note(self.extent.newest);
            let Ok(due) = self.retention.due(self.extent, self.short_disk_reserve, measure).await;
            self.extent.compacted = due.unwrap_or(self.extent.compacted);
        }
    }

    fn kept(&self) -> u64 {
        self.extent.newest.0 - self.extent.compacted.0
    }
}

#[tokio::test(start_paused = true)]
async fn fifteen_minutes_are_kept_however_many_revisions_they_have() {
    let mut leader = Leader::with_values_of(100);
    leader.run(KEEP_S, 5_000).await;
    assert_eq!(leader.extent.compacted, Revision(0));
    for _ in 0..60 {
        leader.run(1, 5_000).await;
        assert_eq!(leader.kept(), KEEP_S * 5_000);
    }
    leader.run(KEEP_S, 0).await;
    assert!((100_000..=110_000).contains(&leader.kept()), "{} revisions of an idle store", leader.kept());
}

#[tokio::test(start_paused = true)]
async fn large_values_are_kept_for_fifteen_minutes_and_then_bounded_in_bytes() {
    let mut leader = Leader::with_values_of(MIB / 2);
    leader.run(1, 1_200).await;
    leader.run(KEEP_S - 1, 0).await;
    assert_eq!(leader.extent.compacted, Revision(0));
    leader.run(1, 0).await;
    assert!((OLD_MAX_BYTES - MIB..=OLD_MAX_BYTES).contains(&(leader.kept() * MIB / 2)), "{}", leader.kept());
    // Recent history does not count against the limit.
    let compacted = leader.extent.compacted;
    leader.run(KEEP_S, 10).await;
    assert_eq!(leader.extent.compacted, compacted);
    leader.run(600, 10).await;
    let old_bytes = (leader.kept() - KEEP_S * 10) * MIB / 2;
    assert!((OLD_MAX_BYTES - MIB..=OLD_MAX_BYTES * 11 / 10).contains(&old_bytes), "{old_bytes}");
}

#[tokio::test(start_paused = true)]
async fn small_history_is_kept_at_any_age() {
    let mut leader = Leader::with_values_of(1_000);
    leader.run(4 * KEEP_S, 10).await;
    assert_eq!(leader.extent.compacted, Revision(0));
}

#[tokio::test(start_paused = true)]
async fn history_from_before_a_restart_goes_when_its_stored_times_say_so() {
    let mut leader = Leader::with_values_of(100);
    // The node first sees an old checkpoint, and then the rest of its log.
    leader.run(1, 0).await;
    leader.run(1, 1_000_000).await;
    let after = |seconds| Instant::now() + Duration::from_secs(seconds);
    leader.retention.inherit(vec![(after(0), Revision(200_000)), (after(100), Revision(500_000))]);
    leader.run(99, 0).await;
    assert_eq!(leader.extent.compacted, Revision(200_000));
    for _ in 100..KEEP_S {
        leader.run(1, 0).await;
        assert_eq!(leader.extent.compacted, Revision(500_000));
        assert!(!leader.retention.is_recent(Revision(500_000)));
    }
    leader.run(1, 0).await;
    assert_eq!(leader.kept(), HISTORY_DEFAULT_REVISIONS);
}

#[tokio::test(start_paused = true)]
async fn without_stored_times_all_history_counts_as_recent_after_a_restart() {
    let mut leader = Leader::with_values_of(MIB);
    leader.run(KEEP_S - 1, 1).await;
    leader.retention = Retention::new(Duration::from_millis(KEEP_MS));
    leader.run(KEEP_S, 0).await;
    assert_eq!(leader.extent.compacted, Revision(0));
    leader.run(1, 0).await;
    assert_eq!(leader.kept() * MIB, OLD_MAX_BYTES, "what was written before the restart is measured");
}

#[tokio::test(start_paused = true)]
async fn a_new_leader_knows_the_ages_that_it_noted_as_a_follower() {
    let mut leader = Leader::with_values_of(100);
    for _ in 0..2 * KEEP_S {
        tokio::time::advance(Duration::from_secs(1)).await;
        leader.extent.newest.0 += 1_000;
        leader.retention.note(leader.extent.newest);
    }
    leader.run(1, 1_000).await;
    assert_eq!(leader.kept(), KEEP_S * 1_000);
}

#[tokio::test(start_paused = true)]
async fn recent_history_goes_only_while_a_disk_is_short_of_space() {
    let mut leader = Leader::with_values_of(MIB);
    leader.run(10, 100).await;
    leader.short_disk_reserve = Some(64 * MIB);
    leader.run(1, 0).await;
    assert_eq!(leader.kept(), 16);
    assert!(leader.retention.is_recent(leader.extent.compacted));
    let compacted = leader.extent.compacted;
    leader.short_disk_reserve = None;
    leader.run(KEEP_S - 20, 100).await;
    assert_eq!(leader.extent.compacted, compacted);
}
