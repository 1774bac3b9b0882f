use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc;

use super::*;

const MIB: u64 = 1024 * 1024;
const TOTAL: u64 = 64 * MIB;

/// A disk of 64 MiB, of which 16 are the reserve and 4 the last part of it.
fn disk(free_bytes: u64) -> (Arc<Space>, Arc<AtomicU64>) {
    let (space, free, _) = disk_and_watermarks(free_bytes);
    (space, free)
}

fn disk_and_watermarks(free_bytes: u64) -> (Arc<Space>, Arc<AtomicU64>, Arc<Watermarks>) {
    let (free, watermarks) = (Arc::new(AtomicU64::new(free_bytes)), Arc::new(Watermarks::default()));
    let asked = free.clone();
    let probe = move || {
        let free_bytes = asked.load(Ordering::Relaxed);
        if free_bytes > TOTAL {
            return Err(io::Error::other("no answer"));
        }
        Ok(Capacity { total_bytes: TOTAL, free_bytes })
    };
    (Arc::new(Space::watch(Box::new(probe), None, watermarks.clone()).unwrap()), free, watermarks)
}

fn set(space: &Space, free: &AtomicU64, bytes: u64) -> Fullness {
    free.store(bytes, Ordering::Relaxed);
    space.measure().unwrap().fullness
}

#[test]
fn data_keeps_off_the_reserve_and_deletes_off_the_last_part_of_it() {
    let (space, free) = disk(40 * MIB);
    drop(space.reserve(Growth::Adds, 0).unwrap());
    assert_eq!(set(&space, &free, 16 * MIB - 1), Fullness::Reserve);
    let refused = space.reserve(Growth::Adds, 1).unwrap_err();
    assert_eq!(refused, NoSpace { free_bytes: 16 * MIB - 1, kept_bytes: 16 * MIB, needed_bytes: 1 });
    assert_eq!(space.reserve(Growth::Frees, 12 * MIB).unwrap_err().kept_bytes, 4 * MIB);
    drop(space.reserve(Growth::Frees, 11 * MIB).unwrap());
    assert_eq!(set(&space, &free, 4 * MIB - 1), Fullness::LastReserve);
    assert!(space.reserve(Growth::Frees, 0).is_err());
}

#[test]
fn refusal_ends_by_itself_but_not_at_the_mark_where_it_began() {
    let (space, free) = disk(40 * MIB);
    for (bytes, expected) in [
        (16 * MIB, Fullness::Ok),
        (15 * MIB, Fullness::Reserve),
        (17 * MIB, Fullness::Reserve),
        (20 * MIB - 1, Fullness::Reserve),
        (20 * MIB, Fullness::Ok),
        (16 * MIB, Fullness::Ok),
    ] {
        assert_eq!(set(&space, &free, bytes), expected, "{bytes} bytes free");
        assert_eq!(space.reserve(Growth::Adds, 0).is_ok(), expected == Fullness::Ok);
    }
}

#[test]
fn writers_that_are_faster_than_the_looks_do_not_pass_the_reserve() {
    let (space, free, watermarks) = disk_and_watermarks(26 * MIB);
    let mut held = Vec::new();
    while let Ok(room) = space.reserve(Growth::Adds, MIB) {
        held.push(room);
    }
    assert_eq!(held.len(), 11, "ten down to the mark, and the one that reaches it");
    assert!(!space.would_checkpoint_help(Growth::Adds), "they are still at it");
    // They have finished and took a tenth of what they might have, as far as the disk knows.
    held.clear();
    free.fetch_sub(MIB, Ordering::Relaxed);
    assert!(space.reserve(Growth::Adds, MIB).is_err(), "the rest may wait in memory");
    assert!(space.would_checkpoint_help(Growth::Adds));
    watermarks.count_checkpoint();
    space.measure();
    assert!(space.reserve(Growth::Adds, MIB).is_err(), "it may have begun before they finished");
    watermarks.count_checkpoint();
    space.measure();
    assert!(space.reserve(Growth::Adds, MIB).is_ok());
}

#[test]
fn entries_from_a_leader_stop_at_the_last_reserve_however_fast_they_come() {
    let (space, free, watermarks) = disk_and_watermarks(10 * MIB);
    let mut taken = 0;
    while space.take_entries(MIB) {
        taken += 1;
    }
    assert_eq!(taken, 6, "down to four");
    free.fetch_sub(2 * MIB, Ordering::Relaxed);
    assert!(!space.take_entries(MIB));
    watermarks.count_checkpoint();
    watermarks.count_checkpoint();
    space.measure();
    assert!(space.take_entries(MIB), "they took a third of what they might have");
}

#[test]
fn one_change_never_reaches_into_the_last_reserve() {
    let (space, _) = disk(20 * MIB);
    assert!(space.reserve(Growth::Adds, 16 * MIB + 1).is_err());
    assert!(space.reserve(Growth::Adds, 16 * MIB).is_ok());
    assert!(!space.fits_any_request(), "the largest is larger than this disk");
}

#[test]
fn disk_that_gives_no_answer_counts_as_it_was_less_what_was_admitted() {
    let (space, free, watermarks) = disk_and_watermarks(24 * MIB);
    assert_eq!(set(&space, &free, u64::MAX), Fullness::Ok);
    for _ in 0..9 {
        drop(space.reserve(Growth::Adds, MIB).unwrap());
    }
    watermarks.count_checkpoint();
    watermarks.count_checkpoint();
    space.measure();
    assert!(space.reserve(Growth::Adds, MIB).is_err(), "nobody saw what they took");
    assert_eq!(set(&space, &free, 24 * MIB), Fullness::Ok);
    assert!(space.reserve(Growth::Adds, MIB).is_ok());
}

#[test]
fn reserve_is_in_proportion_and_leaves_most_of_a_small_disk() {
    for (total, reserve) in
        [(12 * MIB, 3 * MIB), (64 * MIB, 16 * MIB), (1024 * MIB, 128 * MIB), (1 << 40, 1024 * MIB)]
    {
        assert_eq!(default_reserve(total), reserve, "of {total}");
    }
    let unlimited = Arc::new(Space::unlimited());
    assert!(unlimited.reserve(Growth::Adds, u64::MAX).is_ok() && unlimited.last_measurement().is_none());
}

#[test]
fn change_needs_a_look_only_on_a_nearly_full_disk_or_before_a_refusal() {
    let needs_probe = |space: &Space, bytes| space.0.as_ref().unwrap().needs_probe(Growth::Adds, bytes);
    let (small, free) = disk(40 * MIB);
    let half = DISK_PROBE_EVERY_BYTES / 2;
    assert_eq!([half; 3].map(|bytes| needs_probe(&small, bytes)), [false, true, false]);
    assert_eq!(set(&small, &free, 15 * MIB), Fullness::Reserve);
    assert!(needs_probe(&small, 1));

    let probe = || Ok(Capacity { total_bytes: 1 << 40, free_bytes: 1 << 40 });
    let large = Space::watch(Box::new(probe), None, Arc::default()).unwrap();
    assert!(!needs_probe(&large, 2 * DISK_PROBE_EVERY_BYTES));
}

#[tokio::test]
async fn disk_that_hangs_holds_up_one_thread_and_what_is_written_meanwhile_stays_counted() {
    // Each look takes one answer, and the start takes two.
    let (answers, answered) = mpsc::channel();
    let (answered, looks) = (Mutex::new(answered), Arc::new(AtomicU64::new(0)));
    let (counted, watermarks) = (looks.clone(), Arc::new(Watermarks::default()));
    let probe = move || -> io::Result<Capacity> {
        counted.fetch_add(1, Ordering::Relaxed);
        let free_bytes = answered.lock().unwrap().recv().map_err(io::Error::other)?;
        Ok(Capacity { total_bytes: TOTAL, free_bytes })
    };
    answers.send(40 * MIB).unwrap();
    answers.send(40 * MIB).unwrap();
    let space = Arc::new(Space::watch(Box::new(probe), None, watermarks.clone()).unwrap());
    let watched = space.0.as_ref().unwrap();
    watermarks.count_checkpoint();
    watermarks.count_checkpoint();

    while looks.load(Ordering::Relaxed) < 3 {
        space.refresh().await;
    }
    space.refresh().await;
    assert_eq!(Arc::strong_count(&space), 2, "only one thread has it");
    assert_eq!(space.last_measurement().unwrap().free_bytes, 40 * MIB);
    drop(space.reserve(Growth::Adds, MIB).unwrap());
    assert!(space.take_entries(MIB) && space.fits(MIB).is_ok());

    answers.send(30 * MIB).unwrap();
    drop(watched.refreshing.lock().await);
    assert_eq!(lock(&watched.state).free(), 28 * MIB);
}
