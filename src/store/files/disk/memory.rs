//! A file system in the memory of this process, for `storage = "memory"`. Nothing on it outlives the process.
//!
//! Files are sparse, and consist of blocks from one pool. The log, the state, snapshots and backups use this
//! file system as they use a real disk.
//!
//! # Invariants
//!
//! - The total size of all files' blocks, including those of unlinked files, never exceeds the highest
//!   capacity that was set.
//! - A freed block stays in the pool for reuse. The allocator has several heaps and cannot move free memory
//!   between them, so returning blocks to it would let the process grow beyond the capacity.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, RwLock, RwLockReadGuard, RwLockWriteGuard};

use redb::{BackendError, StorageBackend};

use super::{Capacity, DirLock, Disk, DiskFile, parent};
use crate::mutex::lock;

/// The size of the blocks in which files allocate memory. It is large enough that the blocks of a gigabyte
/// file can be freed in a millisecond.
const BLOCK_BYTES: usize = 64 * 1024;

const NOT_POISONED: &str = "no code panics while it holds this lock";

type Block = Box<[u8]>;

/// A file system of limited capacity whose files exist only in this process's memory.
#[derive(derive_more::Debug)]
#[debug("MemoryDisk({:?})", self.room())]
pub struct MemoryDisk {
    names: Arc<Mutex<Names>>,
    pool: Arc<Mutex<Pool>>,
}

#[derive(Default)]
struct Names {
    dirs: BTreeSet<PathBuf>,
    files: BTreeMap<PathBuf, MemoryFile>,
}

#[derive(Default)]
struct Pool {
    /// The current capacity, from which the free space is computed.
    capacity_bytes: u64,
    /// The highest capacity that was ever set. Writes are checked against this limit instead of
    /// `capacity_bytes`, because writes that were admitted before the capacity was lowered must still
    /// succeed.
    ceiling_bytes: u64,
    used_bytes: u64,
    freed: Vec<Block>,
}

impl MemoryDisk {
    /// An empty file system that holds up to `capacity_bytes`.
    pub fn new(capacity_bytes: u64) -> Self {
        let disk = Self { names: Arc::default(), pool: Arc::default() };
        disk.set_capacity(capacity_bytes);
        disk
    }

    /// Changes the capacity. If the files take more than that, no space is free.
    pub fn set_capacity(&self, bytes: u64) {
        let mut pool = lock(&self.pool);
        (pool.capacity_bytes, pool.ceiling_bytes) = (bytes, pool.ceiling_bytes.max(bytes));
    }

    /// Returns this file system's capacity and free space.
    pub fn room(&self) -> Capacity {
        let pool = lock(&self.pool);
        Capacity {
            total_bytes: pool.capacity_bytes,
            free_bytes: pool.capacity_bytes.saturating_sub(pool.used_bytes),
        }
    }

    /// Returns the memory that this file system has allocated: the blocks in use, plus the freed blocks that
    /// it keeps for reuse.
    pub fn held_bytes(&self) -> u64 {
        let pool = lock(&self.pool);
        pool.used_bytes + (pool.freed.len() * BLOCK_BYTES) as u64
    }

    fn find(&self, path: &Path) -> io::Result<MemoryFile> {
        lock(&self.names).files.get(path).cloned().ok_or_else(|| io::ErrorKind::NotFound.into())
    }

    fn create_file(&self, path: &Path) -> io::Result<MemoryFile> {
        let mut names = lock(&self.names);
        if names.contains(path) {
            return Err(io::ErrorKind::AlreadyExists.into());
        }
        let content = Content { length: 0, blocks: BTreeMap::new(), pool: self.pool.clone() };
        let file = MemoryFile(Arc::new(RwLock::new(content)));
        names.files.insert(path.to_owned(), file.clone());
        Ok(file)
    }
}

impl Names {
    fn contains(&self, path: &Path) -> bool {
        self.files.contains_key(path) || self.dirs.contains(path)
    }
}

impl Disk for MemoryDisk {
    fn share(&self) -> Arc<dyn Disk> {
        Arc::new(Self { names: self.names.clone(), pool: self.pool.clone() })
    }

    #[cfg(madsim)]
    fn sync_time(&self) -> std::time::Duration {
        std::time::Duration::ZERO
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        Ok(lock(&self.names).contains(path))
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        lock(&self.names).dirs.extend(path.ancestors().map(Path::to_owned));
        Ok(())
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<PathBuf>> {
        Ok(lock(&self.names).files.keys().filter(|path| parent(path) == dir).cloned().collect())
    }

    fn create(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        Ok(Arc::new(self.create_file(path)?))
    }

    fn open(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        Ok(Arc::new(self.find(path)?))
    }

    fn open_to_write(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        self.open(path)
    }

    /// Takes no lock, because no other process can reach these files.
    fn lock_dir(&self, _dir: &Path) -> io::Result<DirLock> {
        Ok(Box::new(()))
    }

    fn evict_cached(&self, _path: &Path, _offset: u64, _length: u64) {}

    fn allocated_bytes(&self, path: &Path) -> io::Result<u64> {
        let blocks = self.find(path)?.content().blocks.len();
        Ok((blocks * BLOCK_BYTES) as u64)
    }

    fn free_bytes(&self, _path: &Path) -> io::Result<u64> {
        Ok(self.room().free_bytes)
    }

    /// No emergency reserve is needed, because no other program can fill this disk.
    fn allocate_emergency_reserve(&self, _dir: &Path) -> io::Result<()> {
        Ok(())
    }

    fn free_emergency_reserve(&self, _dir: &Path) -> bool {
        false
    }

    fn create_database(&self, path: &Path) -> io::Result<Box<dyn StorageBackend>> {
        Ok(Box::new(self.create_file(path)?))
    }

    fn open_database(&self, path: &Path) -> io::Result<Box<dyn StorageBackend>> {
        Ok(Box::new(self.find(path)?))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let mut names = lock(&self.names);
        let file = names.files.remove(from).ok_or(io::ErrorKind::NotFound)?;
        names.files.insert(to.to_owned(), file);
        Ok(())
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        lock(&self.names).files.remove(path).map(drop).ok_or_else(|| io::ErrorKind::NotFound.into())
    }

    fn remove_dir_all(&self, dir: &Path) -> io::Result<()> {
        let mut names = lock(&self.names);
        names.files.retain(|path, _| !path.starts_with(dir));
        names.dirs.retain(|path| !path.starts_with(dir));
        Ok(())
    }

    fn discard(&self, path: &Path) {
        self.remove(path).ok();
    }

    fn sync_dir(&self, _dir: &Path) -> io::Result<()> {
        Ok(())
    }
}

/// A handle to an in-memory file. The file's blocks are freed once it is unlinked and its last handle is
/// dropped.
#[derive(Clone, derive_more::Debug)]
#[debug("MemoryFile")]
struct MemoryFile(Arc<RwLock<Content>>);

struct Content {
    length: u64,
    /// The blocks by their number in the file. A missing block reads as zeros, and all bytes after `length`
    /// are zero.
    blocks: BTreeMap<u64, Block>,
    pool: Arc<Mutex<Pool>>,
}

impl MemoryFile {
    fn content(&self) -> RwLockReadGuard<'_, Content> {
        self.0.read().expect(NOT_POISONED)
    }

    fn content_mut(&self) -> RwLockWriteGuard<'_, Content> {
        self.0.write().expect(NOT_POISONED)
    }
}

impl Content {
    fn block_to_write(&mut self, number: u64) -> io::Result<&mut Block> {
        let missing = match self.blocks.entry(number) {
            Entry::Occupied(block) => return Ok(block.into_mut()),
            Entry::Vacant(missing) => missing,
        };
        let mut pool = lock(&self.pool);
        if pool.used_bytes + BLOCK_BYTES as u64 > pool.ceiling_bytes {
            return Err(io::ErrorKind::StorageFull.into());
        }
        pool.used_bytes += BLOCK_BYTES as u64;
        let freed = pool.freed.pop();
        drop(pool);
        let mut block = freed.unwrap_or_else(|| vec![0; BLOCK_BYTES].into());
        block.fill(0);
        Ok(missing.insert(block))
    }

    fn set_length(&mut self, length: u64) {
        let freed = self.blocks.split_off(&length.div_ceil(BLOCK_BYTES as u64));
        let (last, end) = locate(length);
        if let Some(block) = self.blocks.get_mut(&last) {
            block[end..].fill(0);
        }
        self.length = length;
        let mut pool = lock(&self.pool);
        pool.used_bytes -= (freed.len() * BLOCK_BYTES) as u64;
        pool.freed.extend(freed.into_values());
    }
}

impl Drop for Content {
    fn drop(&mut self) {
        self.set_length(0);
    }
}

impl DiskFile for MemoryFile {
    fn len(&self) -> io::Result<u64> {
        Ok(self.content().length)
    }

    fn read_at(&self, offset: u64, bytes: &mut [u8]) -> io::Result<usize> {
        let content = self.content();
        let left = usize::try_from(content.length.saturating_sub(offset)).unwrap_or(usize::MAX);
        let count = bytes.len().min(left);
        for (number, in_block, in_bytes) in spans(offset, count) {
            match content.blocks.get(&number) {
                Some(block) => bytes[in_bytes].copy_from_slice(&block[in_block]),
                None => bytes[in_bytes].fill(0),
            }
        }
        Ok(count)
    }

    fn write_all_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let mut content = self.content_mut();
        for (number, in_block, in_bytes) in spans(offset, bytes.len()) {
            let end = offset + in_bytes.end as u64;
            content.block_to_write(number)?[in_block].copy_from_slice(&bytes[in_bytes]);
            content.length = content.length.max(end);
        }
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        Ok(())
    }

    fn evict_cached(&self, _offset: u64, _length: u64) {}
}

impl StorageBackend for MemoryFile {
    fn len(&self) -> Result<u64, BackendError> {
        Ok(DiskFile::len(self)?)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        Ok(self.read_exact_at(offset, out)?)
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        self.content_mut().set_length(len);
        Ok(())
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        Ok(())
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        Ok(self.write_all_at(offset, data)?)
    }
}

/// The number of the block that holds an offset, and the position in that block.
fn locate(offset: u64) -> (u64, usize) {
    let position = usize::try_from(offset % BLOCK_BYTES as u64).expect("it is less than a block");
    (offset / BLOCK_BYTES as u64, position)
}

/// Splits the `count` bytes at `offset` at block boundaries. Each item is a block's number, the range within
/// that block, and the matching range within the `count` bytes.
fn spans(offset: u64, count: usize) -> impl Iterator<Item = (u64, Range<usize>, Range<usize>)> {
    let mut done = 0;
    std::iter::from_fn(move || {
        let start = done;
        let (number, position) = locate(offset + done as u64);
        let length = (BLOCK_BYTES - position).min(count - start);
        done += length;
        (length > 0).then_some((number, position..position + length, start..done))
    })
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;
    use crate::files::disk::RealDisk;

    const BLOCK: u64 = BLOCK_BYTES as u64;

    #[test]
    fn a_removed_file_takes_space_until_it_is_closed_and_its_blocks_come_back_empty() {
        let (disk, [first, second]) = (MemoryDisk::new(2 * BLOCK), ["d/1", "d/2"].map(Path::new));
        let file = disk.create(first).unwrap();
        file.write_all_at(0, &vec![7; 2 * BLOCK_BYTES]).unwrap();
        disk.remove(first).unwrap();
        let other = disk.create(second).unwrap();
        assert_eq!(other.write_all_at(1, b"x").unwrap_err().kind(), io::ErrorKind::StorageFull);
        assert_eq!(disk.list(Path::new("d")).unwrap(), [second]);

        drop(file);
        other.write_all_at(1, b"x").unwrap();
        let mut read = [9; 3];
        assert_eq!((other.read_at(0, &mut read).unwrap(), &read[..2]), (2, &b"\0x"[..]));
        assert_eq!((disk.room().free_bytes, disk.held_bytes()), (BLOCK, 2 * BLOCK));
    }

    #[test]
    fn a_lower_capacity_leaves_no_free_space_and_fails_no_write() {
        let disk = MemoryDisk::new(3 * BLOCK);
        let file = disk.create(Path::new("d/1")).unwrap();
        disk.set_capacity(BLOCK);
        file.write_all_at(0, &vec![7; 3 * BLOCK_BYTES]).unwrap();
        assert_eq!(disk.room(), Capacity { total_bytes: BLOCK, free_bytes: 0 });
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        /// Each step writes some bytes at an offset or, without bytes, sets the length.
        #[test]
        fn a_file_holds_what_a_real_one_holds(
            steps in vec((0..4_u64, 0..3_u64, prop::option::of(1..2 * BLOCK_BYTES)), 1..8),
        ) {
            let dir = tempfile::tempdir().unwrap();
            let disks: [&dyn Disk; 2] = [&MemoryDisk::new(u64::MAX), &RealDisk];
            let [found, expected] = disks.map(|disk| {
                let file = disk.create_database(&dir.path().join("file")).unwrap();
                for (mark, (blocks, before, count)) in (1..).zip(&steps) {
                    let offset = (blocks * BLOCK + 1).saturating_sub(*before);
                    match count {
                        Some(count) => file.write(offset, &vec![mark; *count]).unwrap(),
                        None => file.set_len(offset).unwrap(),
                    }
                }
                let mut content = vec![99; usize::try_from(file.len().unwrap()).unwrap()];
                file.read(0, &mut content).unwrap();
                assert!(file.read(content.len() as u64, &mut [0]).is_err());
                content
            });
            prop_assert!(found == expected);
        }
    }
}
