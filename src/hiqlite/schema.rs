//! The SQL tables, and the triggers that apply the steps of a write.
//!
//! A write is a list of steps, such as puts and deletes. One `INSERT` puts them into the view `aspen_steps`,
//! whose triggers run them in order. A single statement is used because it can both carry conditions and
//! return the revision at which it was applied. For a transaction of several statements, Hiqlite returns only
//! row counts.
//!
//! The names of tables and columns must stay stable: users query them with SQL, and they are stored on disk.
//! Reading the tables is safe. Changing them directly, and not through the view, would not advance the
//! revision.
//!
//! # Invariants
//! Each client session stores the reply to its last write. A trigger deletes the least recently used sessions
//! once there are more than [`SESSIONS_MAX_COUNT`], or once their replies total more than
//! [`SESSION_REPLIES_MAX_BYTES`]. It frees a tenth of the limit at a time, because finding these sessions
//! scans the whole table.

use aspen_model::limits::{SESSION_REPLIES_MAX_BYTES, SESSIONS_MAX_COUNT};

/// The `kind` value for a put in the view `aspen_steps`. In such a row, the column `key` is the key,
/// `operand` is the value, and `number` is the lease ID. The values of all `STEP_` constants must stay
/// stable.
pub(super) const STEP_PUT: i64 = 1;
/// The `kind` value for a range delete in the view `aspen_steps`. It deletes the keys from the column `key`
/// up to but excluding the column `operand`.
pub(super) const STEP_DELETE: i64 = 2;
/// The `kind` value for an open-ended delete in the view `aspen_steps`. It deletes the key in the column
/// `key` and all keys after it.
pub(super) const STEP_DELETE_FROM: i64 = 3;
/// The `kind` value in the view `aspen_steps` for storing a write's reply in its client session. In such a
/// row, the column `key` is the session ID, `number` is the write's sequence number, and `operand` is the
/// reply.
pub(super) const STEP_SESSION: i64 = 4;

/// When client sessions exceed their limits, an SQL trigger deletes the oldest ones until at most this many
/// remain.
const SESSIONS_KEPT_COUNT: u64 = SESSIONS_MAX_COUNT / 10 * 9;

/// When client sessions exceed their limits, an SQL trigger deletes the oldest ones until their stored
/// replies take at most this many bytes.
const SESSION_REPLIES_KEPT_BYTES: u64 = SESSION_REPLIES_MAX_BYTES / 10 * 9;

/// The text in SQLite's error message that shows that the tables have not been created.
pub(super) const NO_TABLES: &str = "no such table: aspen_";

/// Returns the SQL that creates any missing table, index, view or trigger. It can safely be run again.
pub(super) fn schema() -> String {
    format!(
        "
CREATE TABLE IF NOT EXISTS aspen_head (
    slot        INTEGER NOT NULL PRIMARY KEY CHECK (slot = 0),
    revision    INTEGER NOT NULL,
    forgotten   INTEGER NOT NULL,
    sessions    INTEGER NOT NULL,
    reply_bytes INTEGER NOT NULL
);
INSERT OR IGNORE INTO aspen_head VALUES (0, 1, 0, 0, 0);

CREATE TABLE IF NOT EXISTS aspen_kv (
    key             BLOB    NOT NULL PRIMARY KEY CHECK (typeof(key) = 'blob'),
    value           BLOB    NOT NULL CHECK (typeof(value) = 'blob'),
    create_revision INTEGER NOT NULL,
    mod_revision    INTEGER NOT NULL,
    version         INTEGER NOT NULL,
    lease           INTEGER NOT NULL
);

CREATE TABLE IF NOT EXISTS aspen_sessions (
    id       BLOB    NOT NULL PRIMARY KEY,
    sequence INTEGER NOT NULL,
    revision INTEGER NOT NULL,
    reply    BLOB    NOT NULL
);
CREATE INDEX IF NOT EXISTS aspen_sessions_by_use ON aspen_sessions (revision);

CREATE VIEW IF NOT EXISTS aspen_steps AS
    SELECT 0 AS kind, x'' AS key, x'' AS operand, 0 AS number, 0 AS revision WHERE 0;

CREATE TRIGGER IF NOT EXISTS aspen_put INSTEAD OF INSERT ON aspen_steps WHEN NEW.kind = {STEP_PUT} BEGIN
    INSERT INTO aspen_kv VALUES (NEW.key, NEW.operand, NEW.revision, NEW.revision, 1, NEW.number)
        ON CONFLICT (key) DO UPDATE SET
            value = excluded.value, mod_revision = excluded.mod_revision,
            version = version + 1, lease = excluded.lease;
    UPDATE aspen_head SET revision = NEW.revision;
END;

CREATE TRIGGER IF NOT EXISTS aspen_delete INSTEAD OF INSERT ON aspen_steps
WHEN NEW.kind = {STEP_DELETE} BEGIN
    DELETE FROM aspen_kv WHERE key >= NEW.key AND key < NEW.operand;
    UPDATE aspen_head SET revision = NEW.revision;
END;

CREATE TRIGGER IF NOT EXISTS aspen_delete_from INSTEAD OF INSERT ON aspen_steps
WHEN NEW.kind = {STEP_DELETE_FROM} BEGIN
    DELETE FROM aspen_kv WHERE key >= NEW.key;
    UPDATE aspen_head SET revision = NEW.revision;
END;

CREATE TRIGGER IF NOT EXISTS aspen_session INSTEAD OF INSERT ON aspen_steps
WHEN NEW.kind = {STEP_SESSION} BEGIN
    UPDATE aspen_head SET
        sessions = sessions + NOT EXISTS (SELECT 1 FROM aspen_sessions WHERE id = NEW.key),
        reply_bytes = reply_bytes + length(NEW.operand)
            - coalesce((SELECT length(reply) FROM aspen_sessions WHERE id = NEW.key), 0);
    INSERT INTO aspen_sessions VALUES (NEW.key, NEW.number, NEW.revision, NEW.operand)
        ON CONFLICT (id) DO UPDATE SET
            sequence = excluded.sequence, revision = excluded.revision, reply = excluded.reply;
    UPDATE aspen_head SET forgotten = max(forgotten, coalesce((
        SELECT max(revision) FROM (
            SELECT revision, row_number() OVER newest AS place, sum(length(reply)) OVER newest AS bytes
            FROM aspen_sessions WINDOW newest AS (ORDER BY revision DESC ROWS UNBOUNDED PRECEDING)
        ) WHERE place > {SESSIONS_KEPT_COUNT} OR bytes > {SESSION_REPLIES_KEPT_BYTES}
    ), 0)) WHERE sessions > {SESSIONS_MAX_COUNT} OR reply_bytes > {SESSION_REPLIES_MAX_BYTES};
    DELETE FROM aspen_sessions
        WHERE revision <= (SELECT forgotten FROM aspen_head
            WHERE sessions > {SESSIONS_MAX_COUNT} OR reply_bytes > {SESSION_REPLIES_MAX_BYTES});
    UPDATE aspen_head SET
        sessions = (SELECT count(*) FROM aspen_sessions),
        reply_bytes = (SELECT coalesce(sum(length(reply)), 0) FROM aspen_sessions)
        WHERE sessions > {SESSIONS_MAX_COUNT} OR reply_bytes > {SESSION_REPLIES_MAX_BYTES};
END;
"
    )
}
