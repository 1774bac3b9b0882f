//! Damage of a state that is too large to be checked at the open: what reads and the scrub must find instead.

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::*;
use crate::offline::verify::tests::store::Content;
use crate::state::store::STATE_FILE;

/// Bits flipped in the state, however it was closed.
const FLIPS: usize = 400;

/// Changes the file of the state.
fn spoil(store: &Store, change: impl FnOnce(&mut [u8])) {
    let path = store.dir().join(STATE_FILE);
    let mut bytes = fs::read(&path).unwrap();
    change(&mut bytes);
    fs::write(path, bytes).unwrap();
}

#[test]
fn an_unchecked_state_that_is_whole_passes() {
    for closed in [Closed::Cleanly, Closed::ByACrash] {
        let store = Store::large(closed);
        let open = Open::unchecked(store.dir()).unwrap();
        pass(&scrubber(&open)).unwrap();
    }
}

#[test]
fn a_changed_number_of_rows_is_found_when_the_tables_are_opened() {
    let store = Store::large(Closed::Cleanly);
    let rows = {
        let mut open = Open::at(store.dir()).unwrap();
        let content = run(open.content()).unwrap();
        content.state.iter().filter(|(table, ..)| *table == Table::Keys).count() as u64
    };
    spoil(&store, |bytes| {
        // The number of rows, the mark that there is a root, its page and checksum, and the number again.
        const AGAIN: usize = 8 + 1 + 8 + 16;
        let number = rows.to_le_bytes();
        let is_entry = |at: &usize| {
            bytes[*at..].starts_with(&number)
                && bytes[*at + 8] == 1
                && bytes[*at + AGAIN..].starts_with(&number)
        };
        let places: Vec<usize> = (0..bytes.len() - AGAIN - 8).filter(is_entry).collect();
        for at in places.iter().flat_map(|at| [*at, *at + AGAIN]) {
            bytes[at..at + 8].copy_from_slice(&(rows + 1).to_le_bytes());
        }
    });
    let error = Open::unchecked(store.dir()).err().unwrap().to_string();
    assert!(error.contains("does not have the checksum that its parent has for it"), "{error}");
}

/// What came of a flip.
fn try_flip(template: &Store, whole: &Content, at: usize, bit: u8) -> &'static str {
    let store = template.copy();
    spoil(&store, |bytes| bytes[at] ^= 1 << bit);
    let opened = catch_unwind(AssertUnwindSafe(|| Open::unchecked(store.dir())));
    let Ok(mut open) = opened.unwrap_or_else(|_| panic!("bit {bit} of byte {at}: the open panicked")) else {
        return "found at the open";
    };
    // No scrub has run yet.
    match catch_unwind(AssertUnwindSafe(|| run(open.content()))) {
        Ok(Ok(content)) => {
            assert!(content == *whole, "bit {bit} of byte {at}: other content is served");
            "harmless"
        }
        _ => {
            assert!(pass(&scrubber(&open)).is_err(), "bit {bit} of byte {at}: a pass finds nothing");
            "found by a read"
        }
    }
}

fn flips_of_an_unchecked_state_are_found_or_harmless(closed: Closed) {
    let store = Store::large(closed);
    let whole = store.content().unwrap();
    let bytes = fs::read(store.dir().join(STATE_FILE)).unwrap();
    let used: Vec<usize> = (0..bytes.len())
        .step_by(512)
        .filter(|at| bytes[*at..][..512].iter().any(|byte| *byte != 0))
        .collect();
    let mut rng = StdRng::seed_from_u64(closed as u64);
    let mut tally = BTreeMap::<&str, usize>::new();
    for _ in 0..FLIPS {
        let at = used[rng.random_range(0..used.len())] + rng.random_range(0..512);
        *tally.entry(try_flip(&store, &whole, at, rng.random_range(0..8))).or_default() += 1;
    }
    println!("closed {closed:?}: {tally:?}");
    // With debug assertions, redb reads every page at the open, though it verifies none.
    assert!(tally["harmless"] < FLIPS * 3 / 4, "{tally:?}");
}

#[test]
fn flips_of_an_unchecked_state_that_was_closed_are_found_or_harmless() {
    flips_of_an_unchecked_state_are_found_or_harmless(Closed::Cleanly);
}

#[test]
fn flips_of_an_unchecked_state_that_crashed_are_found_or_harmless() {
    flips_of_an_unchecked_state_are_found_or_harmless(Closed::ByACrash);
}
