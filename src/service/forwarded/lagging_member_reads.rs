//! Answers the reads that lagging members forward to the leader, and keeps the cursors from which they fetch
//! long replies in chunks.
//!
//! # Invariants
//! - A read is linearizable, and takes its memory from the same pools as the reads of this node's own
//!   clients.
//! - There are at most `CURSORS_MAX_COUNT` cursors, and none stays unused for much longer than
//!   `CURSOR_IDLE_MS`.
//! - A chunk is read only at the position that the member names in its request.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use aspen_model::{KvError, RangeResponse, ReplyShare, ResponseOp, Revision};
use aspen_raft::forward::read_messages::{
    Begun, CursorId, Head, LeaderRead, LeaderReadReply, MESSAGE_MAX_BYTES, Position, SentQuery, Step,
};
use aspen_store::memory::fair_queue::Flow;
use aspen_store::mutex::lock;
use tokio::time::Instant;

use crate::keys::KvService;
use crate::read::answer::{Answer, Keys};
use crate::routing::replicated_state::ReplicatedState;
use crate::{deadline, left, unreadable};

/// The most open cursors, for all members together. A read above the limit is refused, and its member
/// retries.
const CURSORS_MAX_COUNT: usize = 1_024;

/// Time after which an unused cursor is dropped. The member that opened it may be gone, and the cursor of a
/// sorted read may hold memory.
const CURSOR_IDLE_MS: u64 = 60_000;

/// Pause between two checks for unused cursors.
const CURSOR_CHECK_INTERVAL_MS: u64 = 10_000;

/// The most bytes of users and roles that the leader sends along with a response. If they are larger, the
/// leader refuses the read, and the lagging member waits until its own state can answer it.
const AUTH_MAX_BYTES: usize = 3 * 1024 * 1024;

/// Answers the reads that lagging members forward to the leader, and holds the cursors of unfinished replies.
pub(crate) struct ServedReads {
    state: Arc<ReplicatedState>,
    kv: Arc<KvService>,
    cursors: Mutex<BTreeMap<CursorId, Cursor>>,
    opened: AtomicU64,
}

struct Cursor {
    operations: BTreeMap<u32, Operation>,
    used_at: Instant,
    _share: ReplyShare,
}

/// The state of a cursor for one operation of a query: the keys that did not fit into the first reply.
/// `start` has all of those keys, so that the lagging member can fetch them again from the beginning.
struct Operation {
    start: Keys,
    /// The number of chunks read so far, and the keys that remain after them. It is `None` before the first
    /// chunk, and while a chunk is being read.
    rest: Option<(u64, Keys)>,
}

impl ServedReads {
    pub(crate) fn start(state: Arc<ReplicatedState>, kv: Arc<KvService>) -> Arc<Self> {
        let reads = Arc::new(Self { state, kv, cursors: Mutex::default(), opened: AtomicU64::new(0) });
        reads.state.replica.consensus.alarm.spawn(drop_idle_cursors(Arc::downgrade(&reads)));
        reads
    }

    pub(crate) async fn serve(&self, request: LeaderRead) -> Result<LeaderReadReply, KvError> {
        let clamped = |bytes: u64, max: usize| usize::try_from(bytes).unwrap_or(max).min(max);
        match request {
            LeaderRead::Head { auth_revision } => {
                self.state.await_linearizable(deadline()).await?;
                Ok(LeaderReadReply::Head(self.head(self.state.replica.reader.revision(), auth_revision)?))
            }
            LeaderRead::Begin { auth_revision, query } => self.begin(*query, auth_revision).await,
            LeaderRead::Next { at, max_bytes } => {
                let mut keys = self.keys_at(at, Option::take)?;
                let (kvs, share) = keys.next_within(clamped(max_bytes, MESSAGE_MAX_BYTES)).await?;
                let progress = keys.listing().progress();
                if let Some(operation) = operation_at(&mut lock(&self.cursors), at) {
                    operation.rest = Some((at.steps + 1, keys));
                }
                let keys = RangeResponse { kvs, ..RangeResponse::default() };
                Ok(LeaderReadReply::Step(Step { keys, progress, share }))
            }
            LeaderRead::Measure { at, max_bytes } => {
                let listing =
                    self.keys_at(at, |rest| rest.clone())?.measure(clamped(max_bytes, usize::MAX)).await?;
                let (keys, share) = Default::default();
                Ok(LeaderReadReply::Step(Step { keys, progress: listing.progress(), share }))
            }
            LeaderRead::Close(ids) => {
                for id in ids {
                    lock(&self.cursors).remove(&id);
                }
                Ok(LeaderReadReply::Closed)
            }
        }
    }

    async fn begin(&self, query: SentQuery, auth_revision: u64) -> Result<LeaderReadReply, KvError> {
        self.state.await_linearizable(deadline()).await?;
        let query =
            query.checked(self.state.replica.reader.revision()).map_err(|reason| self.refusal(reason))?;
        // Reserve memory for the query's operations. The decoded query occupies that memory even while it
        // waits here, so give up once the member has stopped waiting for the reply.
        let reserved = self.kv.reply_memory().reserve_operations(Flow::current(), query.operations());
        let reserved = tokio::time::timeout(left(deadline()), reserved).await;
        let reserved = reserved
            .map_err(|_| self.refusal("it has too many large transactions in flight".to_owned()))??;
        let Answer { revision, response, share, missing, .. } = self.kv.answer_txn(query).await?;
        let share = ReplyShare::new((share, reserved));
        // The permissions are read last, so that they are at least as new as the keys.
        let head = self.head(revision, auth_revision)?;
        let number = |index: usize| u32::try_from(index).expect("a transaction has fewer operations");
        let listings: Vec<_> =
            missing.iter().map(|(index, keys)| (number(*index), keys.listing().progress())).collect();
        let remaining = if missing.is_empty() {
            None
        } else {
            let operations =
                missing.into_iter().map(|(index, start)| (number(index), Operation { start, rest: None }));
            let cursor =
                Cursor { operations: operations.collect(), used_at: Instant::now(), _share: share.clone() };
            Some((self.open(cursor)?, listings))
        };
        Ok(LeaderReadReply::Begun(
            head,
            Begun { response: ResponseOp { response: Some(response) }, remaining, share },
        ))
    }

    fn head(&self, revision: Revision, auth_revision: u64) -> Result<Head, KvError> {
        let auth = self.state.replica.reader.auth_after(auth_revision).map_err(unreadable)?;
        if auth.as_ref().is_some_and(|auth| auth.bytes() > AUTH_MAX_BYTES) {
            return Err(self.refusal("the users and roles do not fit into a reply".to_owned()));
        }
        Ok(Head { revision, auth })
    }

    fn open(&self, cursor: Cursor) -> Result<CursorId, KvError> {
        let (_, term) = self.state.replica.member_and_term();
        let id = CursorId { term, number: self.opened.fetch_add(1, Ordering::Relaxed) };
        let mut cursors = lock(&self.cursors);
        if cursors.len() >= CURSORS_MAX_COUNT {
            return Err(self.refusal("it has too many long replies in flight".to_owned()));
        }
        debug_assert!(!cursors.contains_key(&id), "a cursor's ID names only one read");
        cursors.insert(id, cursor);
        Ok(id)
    }

    /// Returns the keys of an operation that are still unread at the position `at`. Before the first chunk
    /// (`at.steps` is 0), these are all of its keys. After that, `get` takes or clones them from the cursor,
    /// which must have served exactly `at.steps` chunks.
    fn keys_at(
        &self,
        at: Position,
        get: impl FnOnce(&mut Option<(u64, Keys)>) -> Option<(u64, Keys)>,
    ) -> Result<Keys, KvError> {
        let keys = operation_at(&mut lock(&self.cursors), at).and_then(|operation| match at.steps {
            0 => Some(operation.start.clone()),
            _ => get(&mut operation.rest).filter(|(steps, _)| *steps == at.steps).map(|(_, keys)| keys),
        });
        keys.ok_or_else(|| self.refusal("it has no such cursor".to_owned()))
    }

    /// The error with which the leader refuses a lagging member's read. No client sees it: the member then
    /// waits until its own state can answer, or reports that the read timed out.
    fn refusal(&self, reason: String) -> KvError {
        tracing::debug!("refused the read of a lagging member: {reason}");
        KvError::LeaderVersion { node_id: self.state.replica.node_id(), reason }
    }
}

/// Returns the operation that `at` refers to, and resets the idle time of its cursor.
fn operation_at(cursors: &mut BTreeMap<CursorId, Cursor>, at: Position) -> Option<&mut Operation> {
    let cursor = cursors.get_mut(&at.cursor)?;
    cursor.used_at = Instant::now();
    cursor.operations.get_mut(&at.operation)
}

async fn drop_idle_cursors(reads: Weak<ServedReads>) {
    loop {
        tokio::time::sleep(Duration::from_millis(CURSOR_CHECK_INTERVAL_MS)).await;
        let Some(reads) = reads.upgrade() else { return };
        lock(&reads.cursors)
            .retain(|_, cursor| cursor.used_at.elapsed() < Duration::from_millis(CURSOR_IDLE_MS));
    }
}
