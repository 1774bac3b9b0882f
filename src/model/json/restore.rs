//! The JSON bodies of `POST /restore`, which runs one step of a restore, and of `POST /backup/stored`,
//! `POST /backup/progress` and `GET /backup/catalog`. The following data is always sent in base64:
//!
//! - a backup's keys and values (its rows)
//! - a backup's catalog: its leases, users, roles and clients
//! - the changes that an import copies from another store

use data_encoding::BASE64;
use prost::Message;
use serde::{Deserialize, Serialize};

use super::{Encoding, FormError, WriteReplyForm};
use crate::reply::Outcome;
use crate::restore_step::Step;
use crate::{
    BackupCatalog, BackupTotals, Reply, RestoreId, RestoreMirror, RestoreReport, RestoreStep, Revision,
    signed,
};

/// The body of `POST /backup/stored`, which reports that a backup has been stored at its destination.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct StoredBackupForm {
    /// Where the backup is stored. The location is recorded in the audit log.
    pub location: String,
}

/// The body of `POST /backup/progress`, which reports how up to date a backup chain is. A chain is a full
/// backup followed by the changes since then.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ChainProgressForm {
    /// How far the backup chain lags, in milliseconds: it has every write that is older than this. This is a
    /// duration and not a timestamp, so the sender's clock does not matter.
    pub behind_ms: u32,
}

/// The reply to `GET /backup/catalog`. The catalog is what a backup holds besides keys: the leases, users,
/// roles and clients.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct CatalogForm {
    /// The CRC32C of the encoded catalog. A client that sends it in a later request gets the catalog only if
    /// it has changed.
    pub checksum: u32,
    /// The protobuf message `BackupCatalog` in base64. It is absent if the request carried a checksum equal
    /// to `checksum`, because the client then already has this catalog.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub catalog: Option<String>,
}

impl CatalogForm {
    /// Builds the reply. `known` is the checksum of the catalog that the client already has. If it equals
    /// `checksum`, the catalog is left out.
    pub fn new(encoded: &[u8], checksum: u32, known: Option<u32>) -> Self {
        Self { checksum, catalog: (known != Some(checksum)).then(|| BASE64.encode(encoded)) }
    }

    /// Decodes the catalog. Returns `None` if the reply left it out, because the client's copy is still
    /// current.
    ///
    /// # Errors
    /// If the catalog cannot be decoded.
    pub fn into_catalog(self) -> Result<Option<BackupCatalog>, FormError> {
        self.catalog.map(|text| decode(text, "catalog")).transpose()
    }
}

/// A request for one step of a restore. Exactly one field must be set.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RestoreForm {
    /// Begin a restore, whose data is staged until it is committed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub begin: Option<BeginRestoreForm>,
    /// Stage one chunk of the backup's keys and values.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub chunk: Option<RestoreChunkForm>,
    /// Replace the store's keys with the staged data.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub commit: Option<CommitRestoreForm>,
    /// Abort a restore, and discard the data that it has staged.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub abort: Option<AbortRestoreForm>,
    /// Raise the store's revision as a restore would, but keep the store's keys.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub raise_revision: Option<RaiseRevisionForm>,
    /// Stage a part of the backup's catalog, which holds its leases, users, roles and clients.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub catalog: Option<RestoreCatalogForm>,
    /// During an import from another store, apply the changes that the source store has made since its keys
    /// were copied.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mirror: Option<RestoreMirrorForm>,
}

/// The step that stages one part of a backup's catalog, which holds its leases, users, roles and clients.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RestoreCatalogForm {
    /// The ID of the restore that this step belongs to.
    pub id: RestoreId,
    /// One part of the catalog: the protobuf message `aspen.BackupCatalog`, in base64.
    pub part: String,
}

/// The step that keeps an import from another store up to date. It applies the changes that the source store
/// has made since its keys were copied.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RestoreMirrorForm {
    /// The ID of the restore that copied the source store's keys. That restore must already be committed.
    pub id: RestoreId,
    /// The source store's changes: the protobuf message `aspen.RestoreMirror`, in base64.
    pub changes: String,
}

/// The reply to one step of a restore.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct RestoreReplyForm {
    /// The fields that the reply to every write has.
    #[serde(flatten)]
    pub write: WriteReplyForm,
    /// Whether the step kept revision numbers, and which users, roles and clients it added or skipped. Only
    /// two steps return a report: `mirror`, and the `commit` of a restore that has staged a catalog.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub report: Option<RestoreReportForm>,
}

/// The outcome of a restore step: whether revision numbers were kept, and which users, roles and clients were
/// added or skipped.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct RestoreReportForm {
    /// Whether the restored keys kept the revision numbers that they had in the source store. If so, new
    /// revisions continue from those numbers.
    pub revisions_kept: bool,
    /// The number of users that the restore added.
    pub added_users: u64,
    /// The number of roles that the restore added.
    pub added_roles: u64,
    /// The number of clients that the restore added.
    pub added_clients: u64,
    /// The number of users, roles and clients in the backup that were skipped because they conflict with
    /// existing ones.
    pub skipped: u64,
    /// The names of the first skipped entries, such as "user root".
    pub skipped_names: Vec<String>,
    /// Whether authentication is enabled after the restore is committed.
    pub auth_enabled: bool,
    /// Whether a `mirror` step (which applies the source store's changes during an import) was skipped
    /// because of a conflict. A conflict means that a client of this store has also changed one of the step's
    /// keys.
    pub changed_in_both: bool,
}

impl RestoreReplyForm {
    /// Converts `reply` to its JSON body.
    ///
    /// # Errors
    /// Those of [`WriteReplyForm::new`].
    pub fn new(reply: &Reply) -> Result<Self, FormError> {
        let report = match &reply.outcome {
            Some(Outcome::Restore(restore)) => restore.report.clone().map(RestoreReportForm::from),
            _ => None,
        };
        Ok(Self { write: WriteReplyForm::new(reply, Encoding::Utf8)?, report })
    }
}

impl From<RestoreReport> for RestoreReportForm {
    fn from(report: RestoreReport) -> Self {
        Self {
            revisions_kept: report.revisions_kept,
            added_users: report.added_users,
            added_roles: report.added_roles,
            added_clients: report.added_clients,
            skipped: report.skipped,
            skipped_names: report.skipped_names,
            auth_enabled: report.auth_enabled,
            changed_in_both: report.changed_in_both,
        }
    }
}

fn decode<M: Message + Default>(text: String, field: &'static str) -> Result<M, FormError> {
    let bytes = Encoding::Base64.decode(text, &field)?;
    M::decode(bytes).map_err(|_| FormError::field(field, "is not a valid protobuf message"))
}

/// The step that begins a restore.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct BeginRestoreForm {
    /// The restore's ID, a random UUID that the client generates.
    pub id: RestoreId,
    /// The revision at which the backup was taken.
    pub revision: u64,
    /// Whether the restore may replace existing keys.
    #[serde(default)]
    pub replace: bool,
}

/// The step that stages one chunk of a backup's keys and values.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RestoreChunkForm {
    /// The ID of the restore that this step belongs to.
    pub id: RestoreId,
    /// The chunk's number, from 0 on.
    pub number: u64,
    /// CRC32C of the rows.
    pub checksum: u32,
    /// The chunk's keys and values, encoded as they are in the backup, in base64.
    pub rows: String,
}

/// The step that commits a restore, which replaces the store's keys with the staged data.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct CommitRestoreForm {
    /// The ID of the restore to commit.
    pub id: RestoreId,
    /// The total number of keys in the backup.
    pub keys: u64,
    /// The total number of chunks in the backup.
    pub chunks: u64,
    /// CRC32C of the chunks' checksums.
    pub checksum: u32,
}

/// The step that aborts a restore, and discards what it has staged.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AbortRestoreForm {
    /// The restore to abort. If it is absent, any restore in progress is aborted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id: Option<RestoreId>,
}

/// The step that raises the store's revision and keeps its keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RaiseRevisionForm {
    /// The step's ID, a random UUID that the client generates.
    pub id: RestoreId,
}

impl RestoreForm {
    /// Decodes the JSON body into a step.
    ///
    /// # Errors
    /// If a field is invalid. The error names the field.
    pub fn into_step(self) -> Result<RestoreStep, FormError> {
        FormError::exactly_one(
            "the request",
            "begin, catalog, chunk, commit, mirror, abort, raise_revision",
            &[
                ("begin", self.begin.is_some()),
                ("chunk", self.chunk.is_some()),
                ("commit", self.commit.is_some()),
                ("abort", self.abort.is_some()),
                ("raise_revision", self.raise_revision.is_some()),
                ("catalog", self.catalog.is_some()),
                ("mirror", self.mirror.is_some()),
            ],
        )?;
        Ok(if let Some(BeginRestoreForm { id, revision, replace }) = self.begin {
            RestoreStep::begin(id, signed(revision).into(), replace)
        } else if let Some(RestoreChunkForm { id, number, checksum, rows }) = self.chunk {
            RestoreStep::chunk(id, number, checksum, Encoding::Base64.decode(rows, &"chunk.rows")?)
        } else if let Some(CommitRestoreForm { id, keys, chunks, checksum }) = self.commit {
            RestoreStep::commit(id, BackupTotals { keys, chunks, checksum })
        } else if let Some(RestoreCatalogForm { id, part }) = self.catalog {
            RestoreStep::catalog(id, decode(part, "catalog.part")?)
        } else if let Some(RestoreMirrorForm { id, changes }) = self.mirror {
            let RestoreMirror { number, events } = decode(changes, "mirror.changes")?;
            RestoreStep::mirror(id, number, events)
        } else if let Some(AbortRestoreForm { id }) = self.abort {
            RestoreStep::abort(id)
        } else {
            RestoreStep::raise_revision(self.raise_revision.expect("exactly one step was sent").id)
        })
    }
}

/// Converts a restore step to its JSON body.
///
/// # Panics
///
/// If the step lacks its kind or a required ID. A step from one of [`RestoreStep`]'s constructors never does.
impl From<&RestoreStep> for RestoreForm {
    fn from(step: &RestoreStep) -> Self {
        let id = step.restore_id();
        let named = || id.expect("every step but an abort names its restore");
        let form = Self::default();
        match step.step.as_ref().expect("a step says what is to be done") {
            Step::Begin(begin) => {
                let (revision, replace) = (Revision::from(begin.revision).0, begin.replace);
                Self { begin: Some(BeginRestoreForm { id: named(), revision, replace }), ..form }
            }
            Step::Chunk(chunk) => {
                let (number, checksum, rows) = (chunk.number, chunk.checksum, BASE64.encode(&chunk.rows));
                Self { chunk: Some(RestoreChunkForm { id: named(), number, checksum, rows }), ..form }
            }
            Step::Commit(BackupTotals { keys, chunks, checksum }) => {
                let (keys, chunks, checksum) = (*keys, *chunks, *checksum);
                Self { commit: Some(CommitRestoreForm { id: named(), keys, chunks, checksum }), ..form }
            }
            Step::Catalog(catalog) => {
                let part =
                    BASE64.encode(&catalog.part.as_ref().map(Message::encode_to_vec).unwrap_or_default());
                Self { catalog: Some(RestoreCatalogForm { id: named(), part }), ..form }
            }
            Step::Mirror(mirror) => {
                let changes = BASE64.encode(&mirror.encode_to_vec());
                Self { mirror: Some(RestoreMirrorForm { id: named(), changes }), ..form }
            }
            Step::Abort(_) => Self { abort: Some(AbortRestoreForm { id }), ..form },
            Step::RaiseRevision(_) => {
                Self { raise_revision: Some(RaiseRevisionForm { id: named() }), ..form }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_step_comes_back_as_it_was_sent() {
        let id = RestoreId::random();
        for step in [
            RestoreStep::begin(id, Revision(7), true),
            RestoreStep::chunk(id, 3, u32::MAX, (&b"\xff\0rows"[..]).into()),
            RestoreStep::commit(id, BackupTotals { keys: 1, chunks: 2, checksum: 3 }),
            RestoreStep::abort(Some(id)),
            RestoreStep::abort(None),
            RestoreStep::raise_revision(id),
            RestoreStep::catalog(id, crate::BackupCatalog { auth_enabled: true, ..Default::default() }),
            RestoreStep::mirror(id, 4, vec![crate::Event::default()]),
        ] {
            let text = serde_json::to_string(&RestoreForm::from(&step)).unwrap();
            let form: RestoreForm = serde_json::from_str(&text).unwrap();
            assert_eq!(form.into_step().unwrap(), step, "{text}");
        }
    }

    #[test]
    fn anything_but_one_step_is_refused_by_name() {
        let refused =
            |text: &str| serde_json::from_str::<RestoreForm>(text).unwrap().into_step().unwrap_err();
        assert!(refused("{}").to_string().contains("none of them"));
        let id = RestoreId::random();
        let two = format!(r#"{{"abort":{{}},"begin":{{"id":"{id}","revision":1}}}}"#);
        assert!(refused(&two).to_string().contains("begin and abort"));
        let rows = format!(r#"{{"chunk":{{"id":"{id}","number":0,"checksum":0,"rows":"!"}}}}"#);
        assert!(refused(&rows).to_string().contains("chunk.rows is not valid base64"));
    }
}
