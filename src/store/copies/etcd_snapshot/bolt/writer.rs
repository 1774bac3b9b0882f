//! Writes a bbolt database from sorted rows, sequentially from its first page to its last.
//!
//! Child nodes are written before their parents, so the meta pages at the start of the file depend on all
//! later pages. The caller gets the [`Meta`] only at the end. A caller that cannot seek back to the start
//! must write the same rows twice, the first time only to get the meta pages.
//!
//! # Invariants
//!
//! - Every branch has at least two children. bbolt panics when it deletes from one that has fewer.
//! - Only one leaf, and one branch of each level, are held in memory.

use std::io::{self, Write};

use super::{
    BRANCH, BUCKET, BUCKET_BYTES, ELEMENT_BYTES, FREELIST, HEADER_BYTES, Header, LEAF, META_PAGES_COUNT, Meta,
};

/// The most pages that a leaf takes, unless it holds a single row that needs more. With one-page leaves, a
/// row of just over half a page would waste the rest of that page.
const LEAF_PAGES_COUNT: usize = 4;

/// Estimated bytes per child in a branch page: the child's fixed-size element header, plus one key from
/// etcd's `key` bucket. Determines how many children a branch gets.
const CHILD_BYTES: usize = 40;

/// A child of a branch: its first key, and its page.
type Child = (Vec<u8>, u64);

/// The elements of a node that is not written yet.
#[derive(Default)]
struct Node {
    /// For each element: its flags (in a leaf) or its child's page (in a branch), its key's length, and its
    /// value's length.
    elements: Vec<(u64, usize, usize)>,
    data: Vec<u8>,
}

impl Node {
    fn push(&mut self, number: u64, key: &[u8], value: &[u8]) {
        self.elements.push((number, key.len(), value.len()));
        self.data.extend_from_slice(key);
        self.data.extend_from_slice(value);
    }

    fn bytes(&self) -> usize {
        HEADER_BYTES + self.elements.len() * ELEMENT_BYTES + self.data.len()
    }

    fn encode_elements(&self, kind: u16) -> Vec<u8> {
        let short = |number: u64| u32::try_from(number).expect("a node is shorter than 4 GiB").to_le_bytes();
        let mut distance = self.elements.len() * ELEMENT_BYTES;
        let mut table = Vec::with_capacity(distance);
        for &(number, key, value) in &self.elements {
            if kind == LEAF {
                table.extend([number, distance as u64, key as u64, value as u64].into_iter().flat_map(short));
            } else {
                table.extend([distance as u64, key as u64].into_iter().flat_map(short));
                table.extend(number.to_le_bytes());
            }
            distance = distance + key + value - ELEMENT_BYTES;
        }
        table
    }
}

/// Writes a bbolt database sequentially, starting at the first page after the meta pages.
pub(crate) struct Database<W> {
    out: W,
    page_bytes: u32,
    next_page: u64,
    /// The finished buckets, with their root pages.
    buckets: Vec<(&'static [u8], Option<u64>)>,
}

impl<W: Write> Database<W> {
    pub(crate) fn new(out: W, page_bytes: u32) -> Self {
        Self { out, page_bytes, next_page: META_PAGES_COUNT, buckets: Vec::new() }
    }

    /// Writes a bucket with the rows that `fill` puts into it.
    pub(crate) fn bucket(
        &mut self,
        name: &'static [u8],
        fill: impl FnOnce(&mut Tree<'_, W>) -> io::Result<()>,
    ) -> io::Result<()> {
        let mut tree = Tree::new(self, 0);
        fill(&mut tree)?;
        let root = tree.finish()?;
        self.buckets.push((name, root));
        Ok(())
    }

    /// Completes the database by writing the tree that lists all buckets, and an empty free-page list.
    /// Returns the `Meta` for the database's first pages.
    pub(crate) fn finish(mut self) -> io::Result<Meta> {
        let mut buckets = std::mem::take(&mut self.buckets);
        buckets.sort_unstable();
        let mut tree = Tree::new(&mut self, BUCKET);
        for (name, root) in buckets {
            let mut value = root.unwrap_or(0).to_le_bytes().to_vec();
            value.resize(BUCKET_BYTES as usize, 0);
            if root.is_none() {
                value.extend(Header { page: 0, kind: LEAF, count: 0, overflow: 0 }.encode());
            }
            tree.put(name, &value)?;
        }
        let root = tree.finish()?.expect("a database has a bucket");
        let freelist = self.write_node(FREELIST, &Node::default())?;
        Ok(Meta { page_bytes: self.page_bytes, root, freelist, pages: self.next_page, transaction: 1 })
    }

    /// Writes a tree node, padded to whole pages, and returns the number of its first page.
    fn write_node(&mut self, kind: u16, node: &Node) -> io::Result<u64> {
        let page = self.next_page;
        let page_bytes = self.page_bytes as usize;
        let pages = node.bytes().div_ceil(page_bytes);
        let count = u16::try_from(node.elements.len()).expect("a node of a few pages has few elements");
        let overflow = u32::try_from(pages - 1).expect("a node is shorter than 4 GiB");
        self.out.write_all(&Header { page, kind, count, overflow }.encode())?;
        self.out.write_all(&node.encode_elements(kind))?;
        self.out.write_all(&node.data)?;
        self.out.write_all(&vec![0; pages * page_bytes - node.bytes()])?;
        self.next_page += pages as u64;
        Ok(page)
    }
}

impl Meta {
    /// Writes the meta pages, which are the first pages of a database.
    pub(crate) fn write(self, out: &mut impl Write) -> io::Result<()> {
        // bbolt stores the meta page of transaction N on page N % 2, so each page gets its own number as its
        // transaction ID.
        (0..META_PAGES_COUNT)
            .try_for_each(|page| out.write_all(&Self { transaction: page, ..self }.encode(page)))
    }
}

/// A tree that is being written.
pub(crate) struct Tree<'d, W> {
    database: &'d mut Database<W>,
    flags: u32,
    leaf: Node,
    last_key: Vec<u8>,
    /// The written nodes that have no parent yet, for each level from the leaves up.
    orphans: Vec<Vec<Child>>,
}

impl<'d, W: Write> Tree<'d, W> {
    fn new(database: &'d mut Database<W>, flags: u32) -> Self {
        Self { database, flags, leaf: Node::default(), last_key: Vec::new(), orphans: Vec::new() }
    }

    /// Adds a row. Its key must be greater than the key of every row added before.
    pub(crate) fn put(&mut self, key: &[u8], value: &[u8]) -> io::Result<()> {
        assert!(key > &self.last_key[..], "the rows of a bucket come in the order of their keys");
        key.clone_into(&mut self.last_key);
        let grown = self.leaf.bytes() + ELEMENT_BYTES + key.len() + value.len();
        if grown > LEAF_PAGES_COUNT * self.database.page_bytes as usize {
            self.write_leaf()?;
        }
        self.leaf.push(self.flags.into(), key, value);
        Ok(())
    }

    /// Writes the remaining nodes, and returns the root page, or `None` if the tree has no rows.
    fn finish(mut self) -> io::Result<Option<u64>> {
        self.write_leaf()?;
        let mut level = 0;
        while let Some(orphans) = self.orphans.get_mut(level).map(std::mem::take) {
            if let [(_, root)] = orphans[..] {
                assert_eq!(level + 1, self.orphans.len(), "only the top level has a single node");
                return Ok(Some(root));
            }
            self.write_branch(level, orphans)?;
            level += 1;
        }
        Ok(None)
    }

    fn write_leaf(&mut self) -> io::Result<()> {
        let leaf = std::mem::take(&mut self.leaf);
        let Some(&(_, key_length, _)) = leaf.elements.first() else { return Ok(()) };
        let page = self.database.write_node(LEAF, &leaf)?;
        self.add_orphan(0, (leaf.data[..key_length].to_vec(), page))
    }

    fn write_branch(&mut self, level: usize, mut children: Vec<Child>) -> io::Result<()> {
        assert!(children.len() >= 2, "a branch has at least two children");
        let mut branch = Node::default();
        children.iter().for_each(|(key, page)| branch.push(*page, key, &[]));
        let page = self.database.write_node(BRANCH, &branch)?;
        self.add_orphan(level + 1, (children.swap_remove(0).0, page))
    }

    fn add_orphan(&mut self, level: usize, child: Child) -> io::Result<()> {
        if level == self.orphans.len() {
            self.orphans.push(Vec::new());
        }
        let orphans = &mut self.orphans[level];
        let fanout = self.database.page_bytes as usize / CHILD_BYTES;
        orphans.push(child);
        // Write a full branch only if at least two nodes are left over, so that the last branch of this level
        // also gets at least two children.
        if orphans.len() < fanout + 2 {
            return Ok(());
        }
        let children = orphans.drain(..fanout).collect();
        self.write_branch(level, children)
    }
}
