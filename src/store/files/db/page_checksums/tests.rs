use std::sync::Arc;

use proptest::prelude::*;
use redb::backends::InMemoryBackend;
use redb::{BackendError, Builder, ReadableDatabase, ReadableTable, StorageBackend, TableDefinition};

use super::*;

const VARYING: TableDefinition<&[u8], &[u8]> = TableDefinition::new("varying");
const FIXED_KEYS: TableDefinition<u64, &[u8]> = TableDefinition::new("fixed keys");
const FIXED_VALUES: TableDefinition<&[u8], u64> = TableDefinition::new("fixed values");
const FIXED: TableDefinition<u64, u64> = TableDefinition::new("fixed");

/// Offsets and bytes.
type Pages = Vec<(u64, Vec<u8>)>;

/// A file that notes the pages that are read.
#[derive(Clone, Debug, Default)]
struct Recording(Arc<(InMemoryBackend, Mutex<Pages>)>);

impl StorageBackend for Recording {
    fn len(&self) -> Result<u64, BackendError> {
        self.0.0.len()
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        self.0.0.read(offset, out)?;
        if offset > 0 {
            self.0.1.lock().unwrap().push((offset, out.to_vec()));
        }
        Ok(())
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        self.0.0.set_len(len)
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        Ok(())
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        self.0.0.write(offset, data)
    }
}

/// The checksums from the header of a database with every kind of page, and the pages in the order in which
/// redb reads them.
fn read_database() -> (PageChecksums, Pages) {
    let file = Recording::default();
    let database = Builder::new().create_with_backend(file.clone()).unwrap();
    let transaction = database.begin_write().unwrap();
    for number in 0..2_000_u64 {
        let (key, value) = (number.to_be_bytes(), vec![7; if number % 500 == 0 { 9_000 } else { 30 }]);
        transaction.open_table(VARYING).unwrap().insert(&key[..], &value[..]).unwrap();
        transaction.open_table(FIXED_KEYS).unwrap().insert(number, &value[..]).unwrap();
        transaction.open_table(FIXED_VALUES).unwrap().insert(&key[..], number).unwrap();
        transaction.open_table(FIXED).unwrap().insert(number, number).unwrap();
    }
    // So many that the names of the tables take a branch page.
    for number in 0..100 {
        transaction.open_table(TableDefinition::<u64, u64>::new(&format!("empty {number}"))).unwrap();
    }
    transaction.commit().unwrap();
    drop(database);

    let mut header = [0; 320];
    file.read(0, &mut header).unwrap();
    let checksums = PageChecksums::of_header(&header, file.len().unwrap()).unwrap();
    file.0.1.lock().unwrap().clear();
    let database = Builder::new().create_with_backend(file.clone()).unwrap();
    let transaction = database.begin_read().unwrap();
    let counts = [
        transaction.open_table(VARYING).unwrap().iter().unwrap().count(),
        transaction.open_table(FIXED_KEYS).unwrap().iter().unwrap().count(),
        transaction.open_table(FIXED_VALUES).unwrap().iter().unwrap().count(),
        transaction.open_table(FIXED).unwrap().iter().unwrap().count(),
    ];
    assert_eq!(counts, [2_000; 4]);
    let pages = file.0.1.lock().unwrap().clone();
    (checksums, pages)
}

#[test]
fn every_page_that_redb_reads_is_verified_and_fails_with_any_used_byte_changed() {
    let (checksums, pages) = read_database();
    assert!(pages.iter().filter(|(_, page)| page[0] == BRANCH).count() >= 5);
    for (offset, mut page) in pages {
        assert_eq!(checksums.verify(offset, &page), Verdict::Intact, "the page at {offset}");
        let last = used_bytes(&page, checksums.expected_at(offset).unwrap().1).unwrap() - 1;
        for at in [0, 1, 2, 3, 4, last / 2, last] {
            page[at] ^= 1;
            assert_eq!(
                checksums.verify(offset, &page),
                Verdict::Corrupt,
                "byte {at} of the page at {offset}"
            );
            page[at] ^= 1;
        }
    }
}

#[test]
fn an_intact_page_in_the_place_of_another_fails() {
    let (checksums, pages) = read_database();
    for pair in pages.windows(2).filter(|pair| pair[0].1 != pair[1].1) {
        assert_eq!(checksums.verify(pair[0].0, &pair[1].1), Verdict::Corrupt);
        checksums.verify(pair[0].0, &pair[0].1);
    }
}

#[test]
fn a_page_with_the_right_checksum_that_cannot_be_parsed_is_not_corrupt() {
    let checksums = PageChecksums {
        region_header_blocks: 0,
        region_blocks: 8,
        file_blocks: 8,
        expected: Mutex::default(),
    };
    // One table, named "t", whose definition is a single byte.
    let page = [LEAF, 0, 1, 0, 13, 0, 0, 0, 14, 0, 0, 0, b't', PLAIN_TABLE];
    let checksum = u32_at(&XxHash3_128::oneshot(&page).to_le_bytes(), 0).unwrap();
    checksums.expect([Pointer { page: 0, checksum, tree: Tree::Tables }]);
    assert_eq!(checksums.verify(BLOCK_BYTES, &page), Verdict::Unknown);
    assert_eq!(checksums.verify(8 * BLOCK_BYTES, &page), Verdict::Corrupt, "past the end of the file");
}

#[test]
fn an_unknown_header_selects_the_full_check() {
    let (file, mut header) = (Recording::default(), [0; 320]);
    drop(Builder::new().create_with_backend(file.clone()).unwrap());
    file.read(0, &mut header).unwrap();
    assert!(PageChecksums::of_header(&header, 1 << 20).is_some());
    let commit = COMMIT_OFFSETS[usize::from(header[9] & SECOND_COMMIT_IS_PRIMARY)];
    for (what, at) in [("state", 9), ("page size", 13), ("format version", commit)] {
        let mut header = header;
        header[at] ^= 8;
        let checksum = XxHash3_128::oneshot(&header[commit..][..112]);
        header[commit + 112..][..16].copy_from_slice(&checksum.to_le_bytes());
        assert!(PageChecksums::of_header(&header, 1 << 20).is_none(), "another {what}");
    }
}

proptest! {
    #[test]
    fn no_bytes_cause_a_panic(
        kind in 0..4_u8,
        count in 0..4_u8,
        rest in prop::collection::vec(prop_oneof![Just(0), any::<u8>()], 0..400),
        widths in any::<Option<(Option<usize>, Option<usize>)>>(),
    ) {
        let page = [vec![kind, 0, count, 0], rest].concat();
        let tree = widths.map_or(Tree::Tables, |(key_width, value_width)| Tree::Rows { key_width, value_width });
        used_bytes(&page, tree);
        pointers(&page, tree);
        if let Some(checksums) = PageChecksums::of_header(&page, 1 << 20) {
            prop_assert_ne!(checksums.verify(BLOCK_BYTES, &page), Verdict::Intact);
        }
    }
}
