//! Replaces all keys and leases of a cluster with those of a backup. It can also add the backup's users.
//!
//! The backup file is read twice: once to verify it before anything is sent, and once to send it. The cluster
//! stages the upload, and applies it only when it is complete and its checksums match.

pub(crate) mod catalog;
mod plan;
pub(crate) mod upload;

use aspen_client::{ClientError, KvClient};
use aspen_model::clock::now_ms;
use aspen_model::json::RestoreReplyForm;
use aspen_model::{ClusterId, ClusterVersion, RestoreId, RestoreStep, Revision, code, key_count};
use aspen_store::apply::declared_for_floor;
use aspen_store::copies::backup::{BackupHeader, Decoded, rows_of};

pub use self::plan::{Plan, is_open, without_users};
use crate::Error;
use crate::progress::{Notes, key_bar};
use crate::reader::{BackupReader, Whole, check_file};
use crate::source::Source;
use crate::stored::warn_of_conversion;

/// What a restore or an import does with the users, roles and clients of its source.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Users {
    Add,
    Skip,
}

/// The choices of the user.
#[derive(Clone, Copy)]
pub struct Options {
    /// Whether the cluster may have keys.
    pub replaces: bool,
    /// Without a choice, the restore takes the one that is safe, or refuses if neither is.
    pub users: Option<Users>,
}

/// A restore that the cluster has committed.
pub struct Restored {
    pub header: BackupHeader,
    pub plan: Plan,
    pub reply: RestoreReplyForm,
}

/// Restores `source`. `interrupted` returns when the user asks for a stop. It is first called once the
/// cluster has an upload to discard.
pub async fn run(
    client: &KvClient,
    notes: Notes<'_>,
    source: &Source,
    options: Options,
    mut interrupted: impl AsyncFnMut(),
) -> Result<Restored, Error> {
    let verified = check_file(source, notes)?;
    let header = verified.header;
    let mut reader = BackupReader::open(source)?;
    if reader.next_part()? != Some(Decoded::Header(header)) {
        return Err(Error::usage(
            "bad_backup",
            format!("{} changed while it was being read; nothing was restored", source.path().display()),
            "try again when no process is writing to the file",
        ));
    }
    plan::refuse_unasked_credentials(client, header.origin, reader.catalog(), options.users).await?;
    let id = begin(client, notes, &verified, options.replaces).await?;
    let stage = async {
        let plan = stage(client, reader, &header, id, options.users).await?;
        Ok((plan, RestoreStep::commit(id, verified.totals)))
    };
    let (plan, reply) = upload::stage_and_commit(client, id, "restore", stage, &mut interrupted).await?;
    Ok(Restored { header, plan, reply })
}

/// Checks for reasons to refuse the restore of `source`, such as a missing permission, and fails with the
/// error that the restore would get. The caller counts the cluster's keys, and calls [`not_empty`].
///
/// It must never begin a restore, because that would discard the upload of any other restore in progress.
pub async fn preview(
    client: &KvClient,
    notes: Notes<'_>,
    source: &Source,
    users: Option<Users>,
) -> Result<(BackupHeader, Plan), Error> {
    let mut reader = BackupReader::open(source)?;
    let header = reader.header()?;
    warn_of_conversion(notes, source);
    if let Err(error) = catalog::probe(client).await
        && (catalog::lacks_permission(&error)
            || error.is_unavailable()
            || error.code() == code::UNSUPPORTED_BY_BACKEND)
    {
        return Err(error.into());
    }
    plan::refuse_unasked_credentials(client, header.origin, reader.catalog(), users).await?;
    Ok((header, Plan::new(client, &header, reader.catalog(), users).await?))
}

/// Returns the error of a restore of `backup` that may not replace the cluster's `keys` of this `revision`.
pub async fn not_empty(client: &KvClient, backup: &BackupHeader, keys: u64, revision: u64) -> Error {
    let (other_cluster, action) = match plan::other_cluster(client, backup.origin).await {
        Ok(Some(id)) => (
            format!(", and that backup is of another cluster, {id}"),
            "check with `aspen whoami` that you mean this cluster. If so, back it up first, then repeat the command with --replace. To bring back only some keys, add --prefix instead",
        ),
        Ok(None) => (
            String::new(),
            "back up the cluster first, then repeat the command with --replace. To bring back only some keys, add --prefix instead. To take back one change, use `aspen undo`",
        ),
        Err(error) => return error.into(),
    };
    let (keys, backup_keys) = (key_count(keys), key_count(backup.keys));
    let message = format!(
        "the cluster holds {keys} at revision {revision}, which the backup of {backup_keys} would replace{other_cluster}; nothing was changed"
    );
    Error::refused(code::NOT_EMPTY, message, action)
}

/// Begins a restore in the cluster, and returns its ID. Without `replace`, this fails if the cluster already
/// has keys. With `replace`, it reports how many keys will be replaced, if there are any.
async fn begin(
    client: &KvClient,
    notes: Notes<'_>,
    verified: &Whole,
    replace: bool,
) -> Result<RestoreId, Error> {
    let id = RestoreId::random();
    let revision = declared_revision(client, verified.header.revision).await;
    // Begin without permission to replace keys, even with `--replace`. If the cluster is not empty, its
    // refusal says how many keys it has, and that number is shown to the user.
    match client.admin().restore_step(&RestoreStep::begin(id, revision, false)).await {
        Ok(_) if !replace => return Ok(id),
        // The cluster is empty now. Still begin again with `replace` set, because `--replace` must also cover
        // keys that are written before the restore is committed.
        Ok(_) => {}
        Err(ClientError::Refused { error, .. }) if error.code == code::NOT_EMPTY => {
            let number = |name| error.number(name).unwrap_or_default();
            let (keys, at) = (number("keys"), number("revision"));
            if !replace {
                return Err(not_empty(client, &verified.header, keys, at).await);
            }
            warn_of_other_cluster(notes, plan::other_cluster(client, verified.header.origin).await?);
            notes(&format!(
                "the cluster holds {} at revision {at}, which will be replaced by {}",
                key_count(keys),
                verified.describe()
            ));
        }
        Err(error) => return Err(error.into()),
    }
    // Use a new restore ID for this second `begin`, because the cluster ignores a `begin` whose ID it has
    // already seen.
    let id = RestoreId::random();
    client.admin().restore_step(&RestoreStep::begin(id, revision, replace)).await?;
    Ok(id)
}

/// Returns the revision with which the restore begins. Below cluster version 7 the members apply no floor, so
/// this machine's clock supplies it. A rebuilt cluster stays at version 1 for as long as a member is down.
async fn declared_revision(client: &KvClient, backup: Revision) -> Revision {
    let version = client.status().await.ok().and_then(|status| status.cluster_version);
    if version >= Some(ClusterVersion::SEVENTH) { backup } else { declared_for_floor(backup, now_ms()) }
}

/// Warns if the backup is known to be of `other_cluster`.
pub fn warn_of_other_cluster(notes: Notes<'_>, other_cluster: Option<ClusterId>) {
    if let Some(cluster_id) = other_cluster {
        notes(&format!("warning: the backup is of another cluster, {cluster_id}"));
    }
}

/// Uploads the backup to the restore `id`, without committing it: first the catalog (users, roles, clients
/// and leases), and then all chunks of keys. Returns the `Plan` that says how much of the catalog was sent.
async fn stage(
    client: &KvClient,
    mut reader: BackupReader,
    checked: &BackupHeader,
    id: RestoreId,
    users: Option<Users>,
) -> Result<Plan, Error> {
    let mut plan = Plan::new(client, checked, reader.catalog(), users).await?;
    if let Some(sent) = plan.catalog() {
        catalog::send(client, id, sent).await?;
    }
    let bar = key_bar("restore");
    bar.set_length(checked.keys);
    // The file need not be verified again. If it has changed since it was verified, the commit fails, because
    // the commit compares the upload with the verified checksums.
    while let Some(part) = reader.next_part()? {
        if let Decoded::Chunk { number, checksum, keys, rows } = part {
            let sizes = rows_of(&rows).map(|row| row.key.len() + row.value.len());
            plan.largest_bytes = sizes.fold(plan.largest_bytes, usize::max);
            client.admin().restore_step(&RestoreStep::chunk(id, number, checksum, rows)).await?;
            bar.inc(keys);
        }
    }
    Ok(plan)
}
