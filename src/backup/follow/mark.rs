//! The number in a change file's name by which a restarted command recognizes the chain's recipients and its history.
//!
//! | bits | content |
//! |---|---|
//! | 63 to 40 | a digest of the recipients |
//! | 39 to 20 | how many revisions the witness is before the file's last one, plus 1; 0 without a witness |
//! | 19 to 0 | the lowest bits of the second in which the witness was written |
//!
//! Names are not encrypted, so nothing in it comes from keys or values. The layout must stay stable.

use aspen_model::Revision;

const FIELD_BITS: u32 = 20;
const FIELD_MAX: u64 = (1 << FIELD_BITS) - 1;
const RECIPIENTS_MASK: u64 = u64::MAX << (2 * FIELD_BITS);

/// A stored revision with the time that the cluster gave it. A cluster that was rolled back gives it another time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Witness {
    pub(super) revision: Revision,
    second: u64,
}

impl Witness {
    pub(super) fn new(revision: Revision, time_ms: u64) -> Self {
        Self { revision, second: (time_ms / 1_000) & FIELD_MAX }
    }
}

/// The mark of a file that ends at `end`.
pub(super) fn encode(recipients: u64, witness: Option<Witness>, end: Revision) -> u64 {
    let history = witness.and_then(|Witness { revision, second }| {
        let distance = end.0.checked_sub(revision.0).filter(|distance| *distance < FIELD_MAX)?;
        Some(((distance + 1) << FIELD_BITS) | second)
    });
    (recipients & RECIPIENTS_MASK) | history.unwrap_or(0)
}

pub(super) fn has_recipients(mark: u64, recipients: u64) -> bool {
    (mark ^ recipients) & RECIPIENTS_MASK == 0
}

pub(super) fn witness(mark: u64, end: Revision) -> Option<Witness> {
    let distance = ((mark >> FIELD_BITS) & FIELD_MAX).checked_sub(1)?;
    Some(Witness { revision: Revision(end.0.checked_sub(distance)?), second: mark & FIELD_MAX })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn witness_is_read_back_unless_it_is_too_far_behind() {
        let seen = Some(Witness::new(Revision(7), 1_772_330_400_000));
        for (end, expected) in [(7, seen), (6 + FIELD_MAX, seen), (7 + FIELD_MAX, None)] {
            let mark = encode(u64::MAX, seen, Revision(end));
            assert_eq!(witness(mark, Revision(end)), expected);
            assert!(has_recipients(mark, u64::MAX) && !has_recipients(mark, 0));
        }
    }
}
