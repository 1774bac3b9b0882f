//! Defines the mark: a 64-bit number in a change file's name. It holds what a writer and a listing must know
//! about the file, because neither can decrypt the file.
//!
//! There are two layouts. Bit 39 is set in layout 2, whose other 63 bits are, from the highest:
//!
//! | bits | content |
//! |---|---|
//! | 2 | the [`Kind`] |
//! | 1 | whether the users may have changed during the file's time |
//! | 32 | the [`Sum`] of the file, or for a seal that of the full backup |
//! | 12 | a digest of the users at the file's end, or 0 if they are not known |
//! | 16 | a 1, and the lowest bits of the second in which the last revision was written; 0 if that is not known |
//!
//! A seal is a file without changes that describes the chain's full backup. In place of the last two fields,
//! it has a digest of the recipients, which are the keys that the chain is encrypted to.
//!
//! Release 0.1.3 writes layout 1. Its witness is a revision whose time is recorded in order to detect a
//! rollback:
//!
//! | bits | content |
//! |---|---|
//! | 24 | a digest of the recipients |
//! | 20 | how many revisions the witness is before the file's last one, plus 1; 0 without a witness; always below 2^19 |
//! | 20 | the lowest bits of the second in which the witness was written |
//!
//! Release 0.1.3 restores files of both layouts. If it finds a chain of layout 2, it starts a separate chain.
//! Both layouts must stay stable.

use aspen_model::Revision;

const LAYOUT_BIT: u32 = 39;
const CHECKSUM_BITS: u32 = 18;
const SECOND_BITS: u32 = 15;
const RECIPIENTS_BITS: u32 = 28;

/// A mark stores a file's size modulo this number. It is a prime, so that the remainder changes if the file
/// loses entire blocks.
const SIZE_MODULUS: u64 = 16_381;

/// A mark stores a digest of the cluster's users, roles and clients. That digest is always below this number.
pub const USERS_MODULUS: u64 = 4_095;

fn low(number: u64, bits: u32) -> u64 {
    number & ((1 << bits) - 1)
}

/// The kind of a change file, which says what the file records about the period that it covers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// The file has the time of each change, so the state at each second can be restored.
    Timed = 0,
    /// The file has all changes, but not their times.
    Untimed = 1,
    /// The file has changes without their times, because the cluster did not answer when the backup command
    /// asked for the times. A later file repeats these changes, so the chain never continues from the end of
    /// this file.
    Provisional = 2,
    /// The file has no changes. Its name records the size and checksum of the chain's full backup, and a
    /// digest of the chain's encryption keys.
    Seal = 3,
}

/// The size and the CRC32C of a file as it is stored, so after any encryption.
#[derive(Clone, Copy, Debug, Default)]
pub struct Sum {
    pub bytes: u64,
    checksum: u32,
}

impl Sum {
    #[must_use]
    pub fn with(self, chunk: &[u8]) -> Self {
        Self { bytes: self.bytes + chunk.len() as u64, checksum: crc32c::crc32c_append(self.checksum, chunk) }
    }

    fn field(self) -> u64 {
        ((self.bytes % SIZE_MODULUS) << CHECKSUM_BITS) | low(self.checksum.into(), CHECKSUM_BITS)
    }
}

/// A revision in the chain, and the second in which the cluster wrote it. If the cluster later reports
/// another time for that revision, the cluster was rolled back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Witness {
    pub revision: Revision,
    second: u64,
}

impl Witness {
    pub fn new(revision: Revision, time_ms: u64) -> Self {
        Self { revision, second: low(time_ms / 1_000, SECOND_BITS) }
    }
}

/// What a change file's name records about the cluster's users, roles and clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Users {
    /// Whether users, roles or clients may have changed between the file's start and its end.
    pub may_differ: bool,
    /// A digest of the users, roles and clients at the file's end, if they are known. It is below
    /// [`USERS_MODULUS`].
    pub digest: Option<u64>,
}

impl Users {
    pub const UNKNOWN: Self = Self { may_differ: true, digest: None };
}

/// A 64-bit number in a change file's name that describes the file, such as its kind, size and checksum. It
/// can be read without decrypting the file. The module's documentation shows its bits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Mark(pub u64);

impl Mark {
    /// Builds the mark of a change file. `witness` must describe the file's last revision.
    pub fn new(kind: Kind, sum: Sum, users: Users, witness: Option<Witness>) -> Self {
        let digest = users.digest.map_or(0, |digest| digest + 1);
        let second = witness.map_or(0, |witness| (1 << SECOND_BITS) | witness.second);
        Self::pack(kind, sum, (u64::from(users.may_differ) << 60) | (digest << 16) | second)
    }

    pub fn seal(base: Sum, recipients: u64) -> Self {
        Self::pack(Kind::Seal, base, low(recipients, RECIPIENTS_BITS))
    }

    fn pack(kind: Kind, sum: Sum, others: u64) -> Self {
        let fields = ((kind as u64) << 61) | (sum.field() << 28) | others;
        Self(((fields >> LAYOUT_BIT) << (LAYOUT_BIT + 1)) | (1 << LAYOUT_BIT) | low(fields, LAYOUT_BIT))
    }

    pub fn is_of_layout_1(self) -> bool {
        self.0 & (1 << LAYOUT_BIT) == 0
    }

    /// Extracts the field that is `bits` wide and starts at `lowest_bit`. Bit positions are counted without
    /// `LAYOUT_BIT`. Returns `None` for a mark of layout 1, the format of release 0.1.3.
    fn field(self, lowest_bit: u32, bits: u32) -> Option<u64> {
        let fields = ((self.0 >> (LAYOUT_BIT + 1)) << LAYOUT_BIT) | low(self.0, LAYOUT_BIT);
        (!self.is_of_layout_1()).then(|| low(fields >> lowest_bit, bits))
    }

    pub fn kind(self) -> Kind {
        match self.field(61, 2) {
            None | Some(0) => Kind::Timed,
            Some(1) => Kind::Untimed,
            Some(2) => Kind::Provisional,
            Some(_) => Kind::Seal,
        }
    }

    /// Returns what the mark says about users, roles and clients. A mark from release 0.1.3 (layout 1) never
    /// reports that they have changed. So a reader must also compare the users that are stored inside the
    /// files.
    pub fn users(self) -> Users {
        if self.kind() == Kind::Seal {
            return Users::UNKNOWN;
        }
        let digest = self.field(16, 12).and_then(|digest| digest.checked_sub(1));
        Users { may_differ: self.field(60, 1) == Some(1), digest }
    }

    /// Whether `bytes` matches the file size that this mark records. A mark from release 0.1.3 (layout 1)
    /// records no size, and matches any size except 0.
    pub fn allows_size(self, bytes: u64) -> bool {
        bytes > 0 && self.field(28 + CHECKSUM_BITS, 14).is_none_or(|size| size == bytes % SIZE_MODULUS)
    }

    /// Whether `sum` matches the size and checksum that this mark records. A mark from release 0.1.3
    /// (layout 1) records neither, and matches any `sum`.
    pub fn allows(self, sum: Sum) -> bool {
        self.field(28, 32).is_none_or(|field| field == sum.field())
    }

    /// Whether this mark proves that its chain is encrypted to the public keys whose digest is `recipients`.
    pub fn has_recipients(self, recipients: u64) -> bool {
        match self.field(0, RECIPIENTS_BITS) {
            Some(digest) => self.kind() == Kind::Seal && digest == low(recipients, RECIPIENTS_BITS),
            None => self.0 >> 40 == recipients >> 40,
        }
    }

    /// Returns the revision and write time that this mark records, if any. They serve to detect a rollback of
    /// the cluster. `end` must be the file's last revision.
    pub fn witness(self, end: Revision) -> Option<Witness> {
        let distance = match self.field(SECOND_BITS, 1) {
            None => low(self.0 >> 20, 20).checked_sub(1)?,
            Some(1) if self.kind() != Kind::Seal => 0,
            Some(_) => return None,
        };
        Some(Witness { revision: Revision(end.0.checked_sub(distance)?), second: low(self.0, SECOND_BITS) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_layouts_are_read() {
        let (end, sum) = (Revision(44), Sum::default().with(b"1234").with(b"56789"));
        let witness = Some(Witness::new(end, 1_798_619_675_000));
        let first = Mark(0xd41d_8c00_0014_c21b);
        assert_eq!((first.kind(), first.witness(end)), (Kind::Timed, witness));
        assert!(first.has_recipients(0xd41d_8cd9_8f00_b204) && !first.has_recipients(0) && first.allows(sum));

        let users = Users { may_differ: true, digest: Some(USERS_MODULUS - 1) };
        let second = Mark::new(Kind::Untimed, sum, users, witness);
        assert_eq!(second, Mark(0x6004_d2a8_3fff_c21b));
        assert_eq!((second.kind(), second.users(), second.witness(end)), (Kind::Untimed, users, witness));
        let seal = Mark::seal(sum, u64::MAX);
        assert!(seal.has_recipients(u64::MAX) && !seal.has_recipients(0) && seal.witness(end).is_none());
        for mark in [second, seal] {
            assert!(mark.allows(sum) && !mark.allows(Sum::default().with(b"123456780")));
            assert_eq!([0, 8, 9].map(|bytes| mark.allows_size(bytes)), [false, false, true]);
        }
    }
}
