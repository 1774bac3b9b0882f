//! Walks the B+ trees of a bbolt database. The file is untrusted input, so every offset and length in it is
//! checked.
//!
//! # Invariants
//! - A walk keeps in memory only one row, and the element tables of the nodes on one path from the root.
//! - A walk visits no more pages than the database has, and the rows of a leaf do not overlap. So its time is
//!   linear in the file's length, even if the pages form a cycle.

use std::io::{BufReader, Read, Seek};
use std::ops::RangeInclusive;

use aspen_model::limits;
use bytes::Bytes;

use super::{
    BRANCH, BUCKET, BUCKET_BYTES, ELEMENT_BYTES, HEADER_BYTES, Header, LEAF, META_PAGES_COUNT, Meta, u32_at,
    u64_at,
};
use crate::copies::etcd_snapshot::error::ReadError;

/// The page sizes that are accepted. bbolt uses the page size of its operating system.
const PAGE_BYTES: RangeInclusive<u32> = 512..=1024 * 1024;

/// The most levels of a tree. Even a binary tree of this depth would not fit on a disk.
const DEPTH_MAX_COUNT: usize = 48;

/// The longest key, which is bbolt's own limit.
const ROW_KEY_MAX_BYTES: u32 = 32 * 1024;

/// The longest value that is read from etcd's database. It is above Aspen's own limit on values, for two
/// reasons:
///
/// - A value that is too large for Aspen can still be read, so the error can name its key.
/// - If etcd has since deleted such a value, it does not prevent the restore.
const ROW_VALUE_MAX_BYTES: usize = 4 * limits::REQUEST_CEILING_BYTES;

/// A byte range in the database file.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Span {
    pub(crate) offset: u64,
    pub(crate) length: u32,
}

/// The location of a B+ tree node: on its own page, or inline in its bucket's value.
#[derive(Clone, Copy, Debug)]
enum Node {
    Page(u64),
    Inline(Span),
}

/// A key of a tree, and where its value is.
pub(crate) struct Row {
    pub(crate) key: Bytes,
    pub(crate) value: Span,
    is_bucket: bool,
}

/// A node whose elements are being visited.
struct Level {
    is_leaf: bool,
    elements: Bytes,
    /// The offset of the first of `elements` in the file.
    offset: u64,
    /// The file offsets of the part of this node that follows all keys and values visited so far. The next
    /// row must lie within this range, so that rows cannot overlap.
    unused: std::ops::Range<u64>,
}

/// A position in a tree.
pub(crate) struct Cursor {
    root: Option<Node>,
    path: Vec<Level>,
    visited_pages: u64,
    last_key: Option<Bytes>,
}

impl Cursor {
    fn new(root: Node) -> Self {
        Self { root: Some(root), path: Vec::new(), visited_pages: 0, last_key: None }
    }
}

/// An open database.
pub(crate) struct Database<R> {
    file: BufReader<R>,
    position: u64,
    meta: Meta,
}

impl<R: Read + Seek> Database<R> {
    /// Opens the bbolt database in `file`, which is `length` bytes long. It reads both meta pages, and uses
    /// the second only if that is valid and newer.
    pub(crate) fn open(mut file: R, length: u64) -> Result<Self, ReadError> {
        let mut meta_at = |offset: u64| {
            let mut page = [0; Meta::BYTES];
            let expected = offset + Meta::BYTES as u64;
            if length < expected {
                return Err(ReadError::Truncated { found: length, expected });
            }
            file.seek(std::io::SeekFrom::Start(offset))?;
            file.read_exact(&mut page)?;
            Ok(Meta::decode(&page))
        };
        let first = meta_at(0)?.filter(|meta| PAGE_BYTES.contains(&meta.page_bytes));
        let first = first.ok_or_else(|| ReadError::corrupt("its first page is invalid"))?;
        let second = if length < first.database_bytes() { None } else { meta_at(first.page_bytes.into())? };
        let is_newer =
            |meta: &Meta| meta.transaction > first.transaction && meta.page_bytes == first.page_bytes;
        file.rewind()?;
        Ok(Self { file: BufReader::new(file), position: 0, meta: second.filter(is_newer).unwrap_or(first) })
    }

    /// The database's length according to its meta page. The caller compares this with the file's real length
    /// before it reads further.
    pub(crate) fn bytes(&self) -> u64 {
        self.meta.database_bytes()
    }

    /// A cursor before the first row of a bucket; none if there is no such bucket.
    pub(crate) fn bucket(&mut self, name: &[u8]) -> Result<Option<Cursor>, ReadError> {
        let mut buckets = Cursor::new(Node::Page(self.meta.root));
        while let Some(Row { key, value, is_bucket }) = self.next(&mut buckets)? {
            if key != name {
                continue;
            }
            let Some(length) = value.length.checked_sub(BUCKET_BYTES).filter(|_| is_bucket) else {
                return Err(ReadError::corrupt(format!("{} is not a bucket", name.escape_ascii())));
            };
            let root = match u64_at(&self.read_at(value.offset, BUCKET_BYTES as usize)?, 0) {
                0 => Node::Inline(Span { offset: value.offset + u64::from(BUCKET_BYTES), length }),
                page => Node::Page(page),
            };
            return Ok(Some(Cursor::new(root)));
        }
        Ok(None)
    }

    /// The next row, in the order of the keys.
    pub(crate) fn next(&mut self, cursor: &mut Cursor) -> Result<Option<Row>, ReadError> {
        if let Some(root) = cursor.root.take() {
            self.descend(cursor, root)?;
        }
        while let Some(level) = cursor.path.last_mut() {
            if level.elements.is_empty() {
                cursor.path.pop();
                continue;
            }
            let element = level.elements.split_to(ELEMENT_BYTES);
            let at = level.offset;
            level.offset += ELEMENT_BYTES as u64;
            if !level.is_leaf {
                self.descend(cursor, Node::Page(u64_at(&element, 8)))?;
                continue;
            }
            let [flags, distance, key_length, length] = [0, 4, 8, 12].map(|field| u32_at(&element, field));
            let start = at + u64::from(distance);
            let value = Span { offset: start + u64::from(key_length), length };
            let end = value.offset + u64::from(length);
            if start < level.unused.start || end > level.unused.end || key_length > ROW_KEY_MAX_BYTES {
                return Err(ReadError::corrupt(format!("the element at byte {at} is out of bounds")));
            }
            level.unused.start = end;
            let key = self.read_at(start, key_length as usize)?;
            if cursor.last_key.replace(key.clone()).is_some_and(|last| last >= key) {
                return Err(ReadError::corrupt(format!("the key at byte {start} is out of order")));
            }
            return Ok(Some(Row { key, value, is_bucket: flags & BUCKET != 0 }));
        }
        Ok(None)
    }

    /// The value of a row.
    pub(crate) fn value(&mut self, Span { offset, length }: Span) -> Result<Bytes, ReadError> {
        if length as usize > ROW_VALUE_MAX_BYTES {
            let reason = format!("a key or an old revision of it has a value of {length} bytes");
            return Err(ReadError::Unfit { reason });
        }
        self.read_at(offset, length as usize)
    }

    fn descend(&mut self, cursor: &mut Cursor, node: Node) -> Result<(), ReadError> {
        let invalid = || match node {
            Node::Page(page) => ReadError::corrupt(format!("page {page} is invalid")),
            Node::Inline(span) => {
                ReadError::corrupt(format!("the bucket at byte {} is invalid", span.offset))
            }
        };
        let (pages, page_bytes) = (self.meta.pages, u64::from(self.meta.page_bytes));
        let (header, start, length) = match node {
            Node::Page(page) if (META_PAGES_COUNT..pages).contains(&page) => {
                let header = Header::decode(&self.read_at(page * page_bytes, HEADER_BYTES)?);
                let taken = 1 + u64::from(header.overflow);
                cursor.visited_pages += taken;
                if header.page != page || taken > pages - page || cursor.visited_pages > pages {
                    return Err(invalid());
                }
                (header, page * page_bytes, taken * page_bytes)
            }
            Node::Inline(Span { offset, length }) if length as usize >= HEADER_BYTES => {
                (Header::decode(&self.read_at(offset, HEADER_BYTES)?), offset, length.into())
            }
            _ => return Err(invalid()),
        };
        let offset = start + HEADER_BYTES as u64;
        let table_bytes = usize::from(header.count) * ELEMENT_BYTES;
        let unused = offset + table_bytes as u64..start + length;
        let is_node = header.kind == LEAF || header.kind == BRANCH && header.count > 0;
        if !is_node || unused.start > unused.end || cursor.path.len() == DEPTH_MAX_COUNT {
            return Err(invalid());
        }
        let elements = self.read_at(offset, table_bytes)?;
        cursor.path.push(Level { is_leaf: header.kind == LEAF, elements, offset, unused });
        Ok(())
    }

    fn read_at(&mut self, offset: u64, length: usize) -> Result<Bytes, ReadError> {
        // A relative seek keeps the read buffer, unlike an absolute one.
        self.file.seek_relative(offset.wrapping_sub(self.position).cast_signed())?;
        let mut bytes = vec![0; length];
        self.file.read_exact(&mut bytes)?;
        self.position = offset + length as u64;
        Ok(bytes.into())
    }
}
