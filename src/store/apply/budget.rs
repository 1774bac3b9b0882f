//! Limits on how much one write may read, return and delete. They exist because all other writes wait while a
//! write is applied.
//!
//! These limits decide the result of a logged request, so they must stay as they are. Changing a limit needs
//! a new cluster version.

use aspen_model::{KvError, Request, limits};

/// The most bytes of keys that one write may delete in cluster version 1. The limit exists because the
/// history keeps each deleted key until a compaction.
pub const DELETE_MAX_BYTES: usize = 16 * 1024 * 1024;

/// The most bytes of keys that one write may delete from cluster version 2 on. It is enough for a million
/// keys of the length that Kubernetes uses.
pub const DELETE_CEILING_BYTES: usize = 256 * 1024 * 1024;

/// The most bytes of keys and values that one write may compare and read in cluster version 1.
const SCAN_MAX_BYTES: usize = 128 * 1024 * 1024;

/// Bytes that one write may compare and read from cluster version 2 on. This equals etcd's default quota for
/// its whole database.
const SCAN_CEILING_BYTES: usize = 2 * 1024 * 1024 * 1024;

/// The most bytes of old values that one write may copy through puts with `ignore_value`. It is enough for
/// 128 values of the largest size that etcd accepts by default.
///
/// It applies to writes with `may_defer_keys`, in place of the usual limit on returned bytes. Such a write
/// needs no limit on its returned keys, because they can be read from the history afterwards.
pub const COPY_CEILING_BYTES: usize = limits::TXN_OPS_MAX_COUNT * limits::REQUEST_MAX_BYTES;

const _: () = assert!(limits::KEY_MAX_BYTES <= DELETE_MAX_BYTES);
const _: () = assert!(limits::REQUEST_CEILING_BYTES <= DELETE_CEILING_BYTES);

/// A limit, and how much of it is left.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Limit {
    pub(crate) max: usize,
    left: usize,
}

impl Limit {
    const fn new(max: usize) -> Self {
        Self { max, left: max }
    }

    pub(super) fn left(self) -> usize {
        self.left
    }

    /// Subtracts `amount`. If too little is left, it subtracts nothing and returns `max` as the error.
    fn take(&mut self, amount: usize) -> Result<(), usize> {
        self.left = self.left.checked_sub(amount).ok_or(self.max)?;
        Ok(())
    }
}

/// How much a write may still read, return and delete, in all its operations together.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Budget {
    /// The limit on bytes of keys and values that the write returns, or copies through puts with
    /// `ignore_value`.
    pub(crate) returned_bytes: Limit,
    /// Bytes of keys and values that the write compares or reads.
    pub(crate) scanned_bytes: Limit,
    /// How many more rows the write may read for range reads at past revisions.
    pub(crate) old_rows: usize,
    /// What happens if a range read in key order exceeds `returned_bytes`. If true, the read returns only its
    /// first keys. If false, the write is refused.
    pub(crate) cuts_ranges: bool,
    pub(crate) deleted_keys: Limit,
    pub(crate) deleted_bytes: Limit,
}

impl Budget {
    pub(crate) const FIRST_VERSION: Self = Self {
        returned_bytes: Limit::new(limits::TXN_READ_MAX_BYTES),
        scanned_bytes: Limit::new(SCAN_MAX_BYTES),
        old_rows: limits::READ_ROWS_MAX_COUNT,
        cuts_ranges: false,
        deleted_keys: Limit::new(limits::DELETE_MAX_KEYS),
        deleted_bytes: Limit::new(DELETE_MAX_BYTES),
    };

    pub(crate) const SECOND_VERSION: Self = Self {
        scanned_bytes: Limit::new(SCAN_CEILING_BYTES),
        deleted_keys: Limit::new(limits::DELETE_CEILING_KEYS),
        deleted_bytes: Limit::new(DELETE_CEILING_BYTES),
        ..Self::FIRST_VERSION
    };

    pub(super) fn of(request: &Request) -> Self {
        let mut budget = if request.follows_version_2 { Self::SECOND_VERSION } else { Self::FIRST_VERSION };
        budget.cuts_ranges = request.cuts_ranges;
        if request.may_defer_keys {
            budget.returned_bytes = Limit::new(COPY_CEILING_BYTES);
        }
        budget
    }

    /// Charges a returned or copied key and its value to the budget.
    pub(super) fn count_returned(&mut self, bytes: usize) -> Result<(), KvError> {
        self.returned_bytes.take(bytes).map_err(|max_bytes| KvError::ReturnsTooMuch { max_bytes })
    }

    /// Charges a compared or read key or value to the budget.
    pub(super) fn scan(&mut self, bytes: usize) -> Result<(), KvError> {
        let taken = self.scanned_bytes.take(bytes + limits::KV_OVERHEAD_BYTES);
        taken.map_err(|max_bytes| KvError::ReadsTooMuch { max_bytes })
    }

    /// Charges the deletion of one key of length `bytes` to the budget.
    pub(super) fn delete(&mut self, bytes: usize) -> Result<(), KvError> {
        let (max_keys, max_bytes) = (self.deleted_keys.max, self.deleted_bytes.max);
        let taken = self.deleted_keys.take(1).and_then(|()| self.deleted_bytes.take(bytes));
        taken.map_err(|_| KvError::DeletesTooMuch { max_keys, max_bytes })
    }
}
