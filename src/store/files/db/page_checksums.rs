//! Verifies each page of a redb database when it is first read, against the checksum that is stored in its
//! parent page.
//!
//! redb stores each page's checksum beside the pointer to that page, but verifies checksums only when it
//! checks a whole file. redb always reads a parent before its children, so each page can also be verified as
//! it is read. This module parses just enough of redb's file format 3 to do so (see `docs/design.md` in
//! redb).
//!
//! # Invariants
//!
//! - Page pointers are trusted only if they come from an intact commit record of that format, or from a
//!   verified page.
//! - The checksums take five bytes of memory for each block of the file.

use std::sync::Mutex;

use twox_hash::XxHash3_128;

use super::header::{COMMIT_OFFSETS, FORMAT_VERSION, intact_commit};
use crate::mutex::lock_anyway;

/// The size of the smallest page, and of the page that holds the file's header.
const BLOCK_BYTES: u64 = 4096;

const LEAF: u8 = 1;
const BRANCH: u8 = 2;

/// Flags in the state byte of a redb file's header.
const SECOND_COMMIT_IS_PRIMARY: u8 = 1;
const NEEDS_RECOVERY: u8 = 2;
const WAS_TWO_PHASE: u8 = 4;
const KNOWN_STATE: u8 = SECOND_COMMIT_IS_PRIMARY | NEEDS_RECOVERY | WAS_TWO_PHASE;

/// The type of a table that has one value for each key.
const PLAIN_TABLE: u8 = 3;

/// The kind of B-tree that a page belongs to, which determines the page's layout. A key or value width is in
/// bytes, and is `None` if the length varies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Tree {
    /// A tree that maps each table's name to that table's root page.
    Tables,
    Rows {
        key_width: Option<usize>,
        value_width: Option<usize>,
    },
}

/// A reference to a page: its number, its expected checksum, and the kind of B-tree that it belongs to.
struct Pointer {
    page: u64,
    /// The low 32 bits of the page's XXH3.
    checksum: u32,
    tree: Tree,
}

/// The checksums that pages are expected to have. They are collected from the file's header and from the
/// pages that were already verified.
#[derive(Debug)]
pub(super) struct PageChecksums {
    region_header_blocks: u64,
    region_blocks: u64,
    file_blocks: u64,
    expected: Mutex<Expected>,
}

#[derive(Debug, Default)]
struct Expected {
    /// The expected checksum of each page, indexed by the number of the page's first block. At the same
    /// index, `tree_numbers` holds the position of the page's tree in `trees`, counted from one, or 0 if no
    /// checksum is known.
    checksums: Vec<u32>,
    tree_numbers: Vec<u8>,
    trees: Vec<Tree>,
}

/// The result of verifying a page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Intact,
    Corrupt,
    /// The page could not be verified. Either no checksum is known for it, because no parsed page points to
    /// it, or its checksum is right but its content cannot be parsed.
    Unknown,
}

impl PageChecksums {
    /// Creates the expected checksums from a file's header, starting with those of the root pages in the last
    /// commit. Returns `None` if the file needs recovery, or if its header is corrupt or of an unknown
    /// format. redb must then verify the whole file instead.
    pub(super) fn of_header(header: &[u8], file_bytes: u64) -> Option<Self> {
        let state = *header.get(9)?;
        if state & (NEEDS_RECOVERY | WAS_TWO_PHASE) == NEEDS_RECOVERY
            || state & !KNOWN_STATE != 0
            || u64::from(u32_at(header, 12)?) != BLOCK_BYTES
        {
            return None;
        }
        let region_header_blocks = u64::from(u32_at(header, 16)?);
        let pages = Self {
            region_header_blocks,
            region_blocks: region_header_blocks + u64::from(u32_at(header, 20)?),
            file_blocks: file_bytes / BLOCK_BYTES,
            expected: Mutex::default(),
        };
        let primary = COMMIT_OFFSETS[usize::from(state & SECOND_COMMIT_IS_PRIMARY)];
        let commit = intact_commit(header, primary).filter(|commit| commit[0] == FORMAT_VERSION)?;
        // A commit has two roots: one for Aspen's tables, and one for redb's own.
        for (is_present_at, root_at) in [(1, 8), (2, 40)] {
            if *commit.get(is_present_at)? != 0 {
                pages.expect([root(commit, root_at, Tree::Tables)?]);
            }
        }
        Some(pages)
    }

    /// Verifies a page that was read, and records the checksums of its children.
    pub(super) fn verify(&self, offset: u64, page: &[u8]) -> Verdict {
        let Some((checksum, tree)) = self.expected_at(offset) else {
            // No checksum is known for this page. If it lies past the end of the file, the file was
            // truncated, which is corruption.
            return if offset / BLOCK_BYTES < self.file_blocks { Verdict::Unknown } else { Verdict::Corrupt };
        };
        let used = used_bytes(page, tree).and_then(|end| page.get(..end));
        let intact = used.filter(|used| XxHash3_128::oneshot(used) & u128::from(u32::MAX) == checksum.into());
        let Some(used) = intact else { return Verdict::Corrupt };
        let Some(pointers) = pointers(used, tree) else { return Verdict::Unknown };
        self.expect(pointers);
        Verdict::Intact
    }

    fn expected_at(&self, offset: u64) -> Option<(u32, Tree)> {
        let block = usize::try_from(offset / BLOCK_BYTES).ok()?;
        let expected = lock_anyway(&self.expected);
        let number = expected.tree_numbers.get(block)?.checked_sub(1)?;
        Some((expected.checksums[block], expected.trees[usize::from(number)]))
    }

    fn expect(&self, pointers: impl IntoIterator<Item = Pointer>) {
        let mut expected = lock_anyway(&self.expected);
        for Pointer { page, checksum, tree } in pointers {
            let Some((block, number)) = self.block_of(page).zip(expected.number_of(tree)) else { continue };
            if expected.checksums.len() <= block {
                expected.checksums.resize(block + 1, 0);
                expected.tree_numbers.resize(block + 1, 0);
            }
            (expected.checksums[block], expected.tree_numbers[block]) = (checksum, number);
        }
    }

    /// The number of the first block of a page, or `None` if that block lies beyond the end of the file.
    fn block_of(&self, page: u64) -> Option<usize> {
        const MASK: u64 = (1 << 20) - 1;
        let (order, region) = (page >> 59, (page >> 20) & MASK);
        let in_region = self.region_header_blocks + ((page & (MASK >> order)) << order);
        let block = 1 + region * self.region_blocks + in_region;
        usize::try_from(block).ok().filter(|_| block < self.file_blocks)
    }
}

impl Expected {
    fn number_of(&mut self, tree: Tree) -> Option<u8> {
        let position = self.trees.iter().position(|known| *known == tree).unwrap_or_else(|| {
            self.trees.push(tree);
            self.trees.len() - 1
        });
        u8::try_from(position + 1).ok()
    }
}

/// Returns how many bytes at the start of `page` are in use, which is the part that its checksum covers.
/// Returns `None` if the page is malformed.
fn used_bytes(page: &[u8], tree: Tree) -> Option<usize> {
    let (key_width, value_width) = match tree {
        Tree::Tables => (None, None),
        Tree::Rows { key_width, value_width } => (key_width, value_width),
    };
    let count = count(page)?;
    // If keys or values vary in length, the page has a list of their end offsets, 4 bytes each, before the
    // data. `last_end` reads the last offset in the list that starts at `list_at`.
    let last_end = |list_at: usize| usize_at(page, list_at + 4 * (count - 1));
    let all = |width: usize| width.checked_mul(count);
    match (page[0], key_width, value_width) {
        (BRANCH, None, _) => last_end(8 + 24 * (count + 1)),
        (BRANCH, Some(key), _) => all(key)?.checked_add(8 + 24 * (count + 1)),
        (LEAF, None, None) => last_end(4 + 4 * count),
        (LEAF, Some(_), None) => last_end(4),
        (LEAF, None, Some(value)) => last_end(4)?.checked_add(all(value)?),
        (LEAF, Some(key), Some(value)) => all(key)?.checked_add(all(value)?)?.checked_add(4),
        _ => None,
    }
}

/// Returns the pointers in a verified page: the children of a branch, or the tables' root pages in a
/// `Tree::Tables` leaf. Returns `None` if the page cannot be parsed.
fn pointers(page: &[u8], tree: Tree) -> Option<Vec<Pointer>> {
    let count = count(page)?;
    if page[0] == BRANCH {
        let child = |number| {
            let checksum = u32_at(page, 8 + 16 * number)?;
            Some(Pointer { page: u64_at(page, 8 + 16 * (count + 1) + 8 * number)?, checksum, tree })
        };
        return (0..=count).map(child).collect();
    }
    let mut roots = Vec::new();
    if tree == Tree::Tables {
        for number in 0..count {
            // Each value in this leaf describes one table. A value begins where the previous value ends, and
            // the first value begins where the last key ends.
            let table = page.get(usize_at(page, 4 + 4 * (count + number - 1))?..)?;
            let width = |at: usize| Some((*table.get(at)? != 0).then_some(usize_at(table, at + 1)?));
            if *table.first()? == PLAIN_TABLE && *table.get(9)? != 0 {
                roots.push(root(table, 10, Tree::Rows { key_width: width(42)?, value_width: width(47)? })?);
            }
        }
    }
    Some(roots)
}

fn root(bytes: &[u8], at: usize, tree: Tree) -> Option<Pointer> {
    Some(Pointer { page: u64_at(bytes, at)?, checksum: u32_at(bytes, at + 8)?, tree })
}

/// Returns the number of keys in a page, or `None` if the page is too short or has no keys. A valid page has
/// at least one.
fn count(page: &[u8]) -> Option<usize> {
    Some(usize::from(u16::from_le_bytes(*page.get(2..)?.first_chunk()?))).filter(|count| *count > 0)
}

fn u32_at(bytes: &[u8], at: usize) -> Option<u32> {
    Some(u32::from_le_bytes(*bytes.get(at..)?.first_chunk()?))
}

fn usize_at(bytes: &[u8], at: usize) -> Option<usize> {
    usize::try_from(u32_at(bytes, at)?).ok()
}

fn u64_at(bytes: &[u8], at: usize) -> Option<u64> {
    Some(u64::from_le_bytes(*bytes.get(at..)?.first_chunk()?))
}

#[cfg(test)]
mod tests;
