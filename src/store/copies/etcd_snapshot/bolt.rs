//! The file format of bbolt, etcd's database: B+ trees in pages of one size. Numbers are little-endian.
//!
//! Pages 0 and 1 each hold a [`Meta`]. It names the root of the tree of buckets, whose values name the roots
//! of the buckets' own trees. A node of a tree takes one page, or several in a row. This leaf has the key `k`
//! with the value `vv`:
//!
//! ```text
//! 03 00 00 00 00 00 00 00   number of its first page
//! 02 00  01 00  00 00 00 00 kind (leaf), number of elements, number of further pages
//! 00 00 00 00               element 0: flags (1 if the value is a bucket)
//! 10 00 00 00               distance from the element to its key
//! 01 00 00 00  02 00 00 00  lengths of the key and of the value
//! 6b 76 76                  key and value
//! ```
//!
//! An element of a branch has the distance (u32), the key's length (u32) and the page of a child (u64). A
//! bucket's value has its root page (u64) and a counter (u64). If that page is 0, the bucket's only leaf
//! follows in the value.

pub(super) mod reader;
pub(super) mod writer;

pub(super) const MAGIC: [u8; 4] = 0xED0C_DAED_u32.to_le_bytes();
const VERSION: u32 = 2;

// The kinds of pages.
const BRANCH: u16 = 0x01;
const LEAF: u16 = 0x02;
const META: u16 = 0x04;
const FREELIST: u16 = 0x10;

/// The flag of a leaf's element whose value is a bucket.
const BUCKET: u32 = 0x01;

pub(super) const HEADER_BYTES: usize = 16;
const ELEMENT_BYTES: usize = 16;
const BUCKET_BYTES: u32 = 16;

/// The number of pages at the start of a file that each hold a [`Meta`].
const META_PAGES_COUNT: u64 = 2;

/// The header on the first page of a B+ tree node, a meta page or the free list.
#[derive(Clone, Copy, Debug)]
struct Header {
    page: u64,
    kind: u16,
    count: u16,
    /// The number of additional pages that the node takes after its first.
    overflow: u32,
}

impl Header {
    fn encode(self) -> Vec<u8> {
        let Self { page, kind, count, overflow } = self;
        [&page.to_le_bytes()[..], &kind.to_le_bytes(), &count.to_le_bytes(), &overflow.to_le_bytes()].concat()
    }

    fn decode(bytes: &[u8]) -> Self {
        Self {
            page: u64_at(bytes, 0),
            kind: u16::from_le_bytes(array_at(bytes, 8)),
            count: u16::from_le_bytes(array_at(bytes, 10)),
            overflow: u32_at(bytes, 12),
        }
    }
}

/// The content of a meta page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Meta {
    page_bytes: u32,
    /// The page number of the root of the B+ tree that lists the buckets.
    root: u64,
    freelist: u64,
    /// The number of pages in use.
    pages: u64,
    /// The ID of the transaction that wrote this page. Of two valid meta pages, the one with the higher ID is
    /// used.
    transaction: u64,
}

impl Meta {
    /// The length of a meta page's header, fields and checksum.
    pub(super) const BYTES: usize = HEADER_BYTES + 64;

    /// The length of the database.
    pub(super) fn database_bytes(self) -> u64 {
        self.pages.saturating_mul(self.page_bytes.into())
    }

    fn encode(self, page: u64) -> Vec<u8> {
        let mut bytes = Header { page, kind: META, count: 0, overflow: 0 }.encode();
        bytes.extend(MAGIC);
        bytes.extend([VERSION, self.page_bytes, 0].into_iter().flat_map(u32::to_le_bytes));
        let numbers = [self.root, 0, self.freelist, self.pages, self.transaction, 0];
        bytes.extend(numbers.into_iter().flat_map(u64::to_le_bytes));
        Self::set_checksum(&mut bytes);
        bytes.resize(self.page_bytes as usize, 0);
        bytes
    }

    fn decode(page: &[u8; Self::BYTES]) -> Option<Self> {
        let fields = &page[HEADER_BYTES..];
        let is_valid = fields[..4] == MAGIC
            && u32_at(fields, 4) == VERSION
            && u64_at(fields, 56) == fnv1a(&fields[..56]);
        is_valid.then(|| Self {
            page_bytes: u32_at(fields, 8),
            root: u64_at(fields, 16),
            freelist: u64_at(fields, 32),
            pages: u64_at(fields, 40),
            transaction: u64_at(fields, 48),
        })
    }

    /// Computes a meta page's checksum and writes it into `page`, which must be at least [`Self::BYTES`]
    /// long.
    pub(super) fn set_checksum(page: &mut [u8]) {
        let (fields, checksum) = page[HEADER_BYTES..Self::BYTES].split_at_mut(56);
        checksum.copy_from_slice(&fnv1a(fields).to_le_bytes());
    }
}

fn fnv1a(bytes: &[u8]) -> u64 {
    bytes
        .iter()
        .fold(0xcbf2_9ce4_8422_2325, |hash, byte| (hash ^ u64::from(*byte)).wrapping_mul(0x100_0000_01b3))
}

fn array_at<const N: usize>(bytes: &[u8], at: usize) -> [u8; N] {
    *bytes[at..].first_chunk().expect("the caller has read the whole structure")
}

fn u32_at(bytes: &[u8], at: usize) -> u32 {
    u32::from_le_bytes(array_at(bytes, at))
}

fn u64_at(bytes: &[u8], at: usize) -> u64 {
    u64::from_le_bytes(array_at(bytes, at))
}
