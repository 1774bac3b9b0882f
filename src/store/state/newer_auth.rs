//! A copy of the leader's users, roles and clients, which a lagging node uses before it has applied their changes from its own log.
//!
//! This copy is only in memory, and authorizes requests until the node's own state has caught up. Applying entries never reads it.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::mvcc::encoding;
use crate::mvcc::error::StateError;
use crate::mvcc::head::AuthMark;
use crate::mvcc::table::Table;
use crate::mvcc::tables::{TableWriter, Tables};

/// All users, roles and clients of a committed state. It is sent, so it must stay stable.
#[derive(Clone, Serialize, Deserialize, derive_more::Debug)]
// `Debug` leaves out the rows, because they hold the secret that authenticates tokens, and the hashes of passwords.
#[debug("AuthCopy({mark:?})")]
pub struct AuthCopy {
    /// The auth revision, and whether authentication is on. The rows are at least as new as this revision.
    mark: AuthMark,
    rows: Vec<(Bytes, Bytes)>,
}

impl AuthCopy {
    pub(super) fn of(mark: AuthMark, tables: &Tables) -> Result<Self, StateError> {
        let mut rows = Vec::new();
        for row in tables.all_rows(Table::Auth)? {
            let (key, sealed) = row?;
            rows.push((Bytes::copy_from_slice(&key), Bytes::copy_from_slice(&sealed)));
        }
        Ok(Self { mark, rows })
    }

    /// The length of its rows.
    pub fn bytes(&self) -> usize {
        self.rows.iter().map(|(key, sealed)| key.len() + sealed.len()).sum()
    }
}

/// The newest copy of the users, roles and clients that this node has received ahead of its own log.
#[derive(Default)]
pub(super) struct NewerAuth {
    /// The auth revision of the copy. It is kept outside the lock, so that a node which does not lag takes no
    /// lock.
    revision: AtomicU64,
    copy: Mutex<Option<(AuthMark, Tables)>>,
}

impl NewerAuth {
    pub(super) fn adopt(&self, AuthCopy { mark, rows }: AuthCopy) -> Result<(), StateError> {
        let mut tables = TableWriter::default();
        for (key, sealed) in rows {
            encoding::check_row(Table::Auth, &key, &sealed)?;
            tables.put(Table::Auth, &key, sealed);
        }
        let mut copy = self.lock();
        if mark.revision > self.revision.load(Ordering::Acquire) {
            *copy = Some((mark, Tables::from(&tables)));
            self.revision.store(mark.revision, Ordering::Release);
        }
        Ok(())
    }

    /// The copied users, roles and clients, if their auth revision is newer than that of the node's own state, `own`.
    pub(super) fn after(&self, own: AuthMark) -> Option<(AuthMark, Tables)> {
        if self.revision.load(Ordering::Acquire) > own.revision { self.lock().clone() } else { None }
    }

    /// Ignores poisoning, because no code panics under this lock.
    fn lock(&self) -> MutexGuard<'_, Option<(AuthMark, Tables)>> {
        self.copy.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
