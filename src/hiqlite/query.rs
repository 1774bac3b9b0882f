//! Reads the store's current revision (its head), one client session and some key ranges (spans). All are
//! read in one SQL statement, so they are consistent with each other.
//!
//! # Invariants
//!
//! For each key range, the query returns at most the requested rows and bytes, plus one row that shows
//! whether more keys follow. SQLite allows at most 500 `SELECT`s in one statement. That is enough for one per
//! comparison of a transaction, and one per operation in its two branches.

use aspen_model::next_key;
use std::ops::Bound;

use aspen_model::{KeyRange, KeyValue, Revision, limits};
use bytes::Bytes;
use hiqlite::{Error, Param, Params, Row};
use uuid::Uuid;

/// SQLite's limit on the number of `SELECT`s in one compound statement.
const SELECTS_MAX_COUNT: usize = 500;

// Check that the query for the largest transaction stays within SQLite's limit. It has one `SELECT` per
// comparison, one per operation in each of the two branches, one for the store's revision, and one for the
// session.
const _: () = assert!(3 * limits::TXN_OPS_MAX_COUNT + 2 <= SELECTS_MAX_COUNT);

const HEAD: i64 = 0;
const SESSION: i64 = 1;
const FIRST_SPAN: i64 = 2;

/// The keys from `start` up to but excluding `end`. If `end` is `None`, the span has no upper limit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Span {
    pub start: Bytes,
    pub end: Option<Bytes>,
}

/// A key range to read, with limits on the number of rows and bytes returned.
#[derive(Clone, Debug)]
pub(super) struct Wanted {
    pub span: Span,
    pub rows_max_count: usize,
    pub bytes_max: usize,
    pub keys_only: bool,
}

/// The rows that were read from one key range.
#[derive(Clone, Debug)]
pub(super) struct Found {
    /// The first keys of the range with their values, in key order, up to the row and byte limits.
    pub rows: Vec<KeyValue>,
    /// The key range that `rows` covers completely. It is shorter than the requested range if not all rows
    /// fit the limits.
    pub covered: Span,
    /// Whether the requested span may hold more keys than `rows` has.
    pub more: bool,
}

/// The last write that was applied in a client session, with its stored reply for answering a retry.
#[derive(Clone, Debug)]
pub(super) struct LastWrite {
    pub sequence: u64,
    pub revision: Revision,
    pub reply: Vec<u8>,
}

/// The result of one query:
///
/// - `revision` is the store's current revision.
/// - `forgotten` is the revision up to which old client sessions have been deleted.
/// - `session` is the last write of the requested client session, if there is one.
/// - `spans` holds the rows of each requested key range.
#[derive(Clone, Debug)]
pub(super) struct Seen {
    pub revision: Revision,
    pub forgotten: Revision,
    pub session: Option<LastWrite>,
    pub spans: Vec<Found>,
}

impl Span {
    /// Converts a range to a span. Returns `None` if no key can be in the range.
    pub fn of(range: &KeyRange) -> Option<Self> {
        if range.is_empty() {
            return None;
        }
        let end = match range.bounds().1 {
            Bound::Included(key) => Some(next_key(key)),
            Bound::Excluded(_) => Some(range.range_end.clone()),
            Bound::Unbounded => None,
        };
        Some(Self { start: range.key.clone(), end })
    }

    pub fn contains(&self, key: &[u8]) -> bool {
        key >= &self.start[..] && self.end.as_ref().is_none_or(|end| key < &end[..])
    }

    /// Returns the SQL `WHERE` condition that selects the keys in this range, and appends its parameters to
    /// `params`.
    pub fn condition(&self, params: &mut Params) -> &'static str {
        params.push(Param::Blob(self.start.to_vec()));
        match &self.end {
            Some(end) => {
                params.push(Param::Blob(end.to_vec()));
                "key >= ? AND key < ?"
            }
            None => "key >= ?",
        }
    }
}

/// Builds the SQL statement that reads the store's revision, the session and the `wanted` key ranges.
pub(super) fn statement(session: Option<Uuid>, wanted: &[Wanted]) -> (String, Params) {
    let mut params = Params::new();
    let mut sql = format!(
        "SELECT {HEAD} AS part, NULL AS key, NULL AS value, revision AS create_revision, \
         forgotten AS mod_revision, 0 AS version, 0 AS lease, 0 AS bytes FROM aspen_head"
    );
    if let Some(id) = session {
        params.push(Param::Blob(id.as_bytes().to_vec()));
        sql += &format!(
            " UNION ALL SELECT {SESSION}, id, reply, sequence, revision, 0, 0, 0 FROM aspen_sessions WHERE id = ?"
        );
    }
    for (part, wanted) in (FIRST_SPAN..).zip(wanted) {
        let condition = wanted.span.condition(&mut params);
        let overhead = limits::KV_OVERHEAD_BYTES;
        let (cost, value) = match wanted.keys_only {
            true => (format!("length(key) + {overhead}"), "x''"),
            false => (format!("length(key) + length(value) + {overhead}"), "kv.value"),
        };
        let (rows, bytes) = (wanted.rows_max_count + 1, wanted.bytes_max);
        // The inner query sums the lengths first, so that a value is read only if it fits the byte limit.
        sql += &format!(
            " UNION ALL SELECT {part}, kv.key, CASE WHEN page.bytes <= {bytes} THEN {value} END, \
             kv.create_revision, kv.mod_revision, kv.version, kv.lease, page.bytes FROM (\
             SELECT key, cost, sum(cost) OVER (ORDER BY key ROWS UNBOUNDED PRECEDING) AS bytes FROM (\
             SELECT key, {cost} AS cost FROM aspen_kv WHERE {condition} ORDER BY key LIMIT {rows})\
             ) AS page JOIN aspen_kv AS kv ON kv.key = page.key WHERE page.bytes - page.cost <= {bytes}"
        );
    }
    (sql, params)
}

/// One row of the query's result.
pub(super) struct Line {
    part: i64,
    key: Option<Vec<u8>>,
    value: Option<Vec<u8>>,
    numbers: [i64; 4],
}

impl TryFrom<&mut Row<'_>> for Line {
    type Error = Error;

    fn try_from(row: &mut Row<'_>) -> Result<Self, Error> {
        Ok(Self {
            part: row.try_get("part")?,
            key: row.try_get("key")?,
            value: row.try_get("value")?,
            numbers: [
                row.try_get("create_revision")?,
                row.try_get("mod_revision")?,
                row.try_get("version")?,
                row.try_get("lease")?,
            ],
        })
    }
}

/// Splits the result's rows into the store's revision, the session and the key ranges. Returns `None` if the
/// revision's row is missing, which means that the tables have not been created yet.
pub(super) fn gather(wanted: &[Wanted], lines: Vec<Line>) -> Option<Seen> {
    let mut head = None;
    let mut session = None;
    let mut spans: Vec<Vec<(Bytes, Option<KeyValue>)>> = vec![Vec::new(); wanted.len()];
    for Line { part, key, value, numbers: [first, second, version, lease] } in lines {
        match part {
            HEAD => head = Some((first.into(), second.into())),
            SESSION => {
                session = Some(LastWrite {
                    sequence: u64::try_from(first).unwrap_or(0),
                    revision: second.into(),
                    reply: value.unwrap_or_default(),
                });
            }
            _ => {
                let span_index = usize::try_from(part - FIRST_SPAN).expect("a part that was asked for");
                let bytes: Bytes = key.unwrap_or_default().into();
                let row = value.map(|value| KeyValue {
                    key: bytes.clone(),
                    value: value.into(),
                    create_revision: first,
                    mod_revision: second,
                    version,
                    lease,
                });
                spans[span_index].push((bytes, row));
            }
        }
    }
    let (revision, forgotten) = head?;
    let spans = wanted.iter().zip(spans).map(|(wanted, rows)| found(wanted, rows)).collect();
    Some(Seen { revision, forgotten, session, spans })
}

/// Keeps the leading rows that fit the row and byte limits in `wanted`, and computes the key range that those
/// rows cover completely.
fn found(wanted: &Wanted, mut rows: Vec<(Bytes, Option<KeyValue>)>) -> Found {
    rows.sort_by(|(a, _), (b, _)| a.cmp(b));
    let fit = rows.iter().take(wanted.rows_max_count).take_while(|(_, row)| row.is_some()).count();
    let more = fit < rows.len();
    let end = match rows.get(fit) {
        Some((next, _)) => Some(next.clone()),
        None => wanted.span.end.clone(),
    };
    let rows = rows.into_iter().take(fit).filter_map(|(_, row)| row).collect();
    Found { rows, covered: Span { start: wanted.span.start.clone(), end }, more }
}
