//! Opens the backup file or backup chain that a command names. A chain is a full backup plus files of later
//! changes. It is opened as of the time in `--at` or the revision in `--rev`.

use std::path::Path;
use std::time::Instant;

use aspen_client::{ClientError, KvClient};
use aspen_model::clock::now_ms;
use aspen_model::{ClusterId, Revision, code};

use crate::Error;
use crate::access::Access;
use crate::chain::{self, Part, Target};
use crate::moment::{Moment, time_of};
use crate::progress::Notes;
use crate::reader::check_file;
use crate::selection::Selection;
use crate::source::Source;

/// A backup or a directory of chains, with the means to read it.
pub struct Stored<'a> {
    pub path: &'a Path,
    pub access: Access,
    /// The cluster's current time, if it was read. Otherwise, durations such as `--at 10m` count back from
    /// this machine's time.
    cluster_time_ms: Option<u64>,
}

impl<'a> Stored<'a> {
    pub fn new(path: &'a Path, access: Access) -> Self {
        Self { path, access, cluster_time_ms: None }
    }

    /// Fails unless the chain's cluster `found` is that of `client`. Otherwise its revision numbers may refer
    /// to different changes, because it is from another cluster, or from before a recovery gave this cluster
    /// a new ID.
    pub fn ensure_same_cluster(&self, found: Option<ClusterId>, client: &KvClient) -> Result<(), Error> {
        if found == client.cluster_id() {
            return Ok(());
        }
        let path = self.path.display();
        Err(Error::usage(
            "bad_backup",
            format!(
                "the chain in {path} is of another cluster, or of this one before a recovery; nothing was changed"
            ),
            "pass a chain of this cluster, or copy keys from that one with `aspen restore DIRECTORY --prefix PREFIX --rev REVISION`",
        ))
    }

    /// Reads the cluster's current time if any of `moments` is relative, such as `--at 10m`. Such a time must
    /// count back from the cluster's clock, because the times in a backup chain come from that clock.
    pub async fn use_clock_of(
        &mut self,
        client: &KvClient,
        moments: &[Option<Moment>],
    ) -> Result<(), ClientError> {
        if !moments.iter().any(|moment| matches!(moment, Some(Moment::Ago(_)))) {
            return Ok(());
        }
        let began = Instant::now();
        match client.revision_times(Revision(0), Revision(0)).await {
            Ok(times) => {
                // Subtract the time that the request took, which can be long if it was retried during an
                // election. Otherwise, a relative time such as `10m` would name a later moment than the user
                // meant.
                let waited_ms = u64::try_from(began.elapsed().as_millis()).unwrap_or(u64::MAX);
                self.cluster_time_ms = Some(times.now_ms.saturating_sub(waited_ms));
            }
            // This cluster does not record the times of revisions, so this machine's clock is used.
            Err(error) if matches!(error.code(), code::CLUSTER_VERSION | code::UNSUPPORTED_BY_BACKEND) => {}
            Err(error) => return Err(error),
        }
        Ok(())
    }

    fn target(&self, notes: Notes<'_>, rev: Option<u64>, at: Option<Moment>) -> Target {
        let Some(at) = at else { return rev.map(Revision).map_or(Target::End, Target::Revision) };
        let time_ms = at.ms(self.cluster_time_ms.unwrap_or_else(now_ms));
        if matches!(at, Moment::Ago(_)) && self.cluster_time_ms.is_none() {
            notes(&format!("by this machine's clock, the requested time is {}", time_of(time_ms)));
        }
        Target::Time(time_ms)
    }

    /// Returns the revision that the user chose. If `at` is given, this looks up the revision at that time in
    /// the backup chain. Otherwise it returns `rev`, which may be `None`.
    pub fn revision(
        &self,
        notes: Notes<'_>,
        rev: Option<u64>,
        at: Option<Moment>,
    ) -> Result<Option<Revision>, Error> {
        let Target::Time(time_ms) = self.target(notes, rev, at) else { return Ok(rev.map(Revision)) };
        chain::revision_at(self.path, &self.access, time_ms, notes).map(Some)
    }

    pub fn open(
        &self,
        notes: Notes<'_>,
        rev: Option<u64>,
        at: Option<Moment>,
        part: Part<'_>,
    ) -> Result<Source, Error> {
        let target = self.target(notes, rev, at);
        chain::open(self.path, &self.access, target, part, notes)
    }

    /// Opens the backup as of `rev` or `at`, for reading the keys in `selection`. The entire backup is
    /// verified first, so the caller may print keys as it reads them, and may stop early.
    pub fn verified(
        &self,
        notes: Notes<'_>,
        rev: Option<u64>,
        at: Option<Moment>,
        selection: &Selection,
    ) -> Result<Source, Error> {
        let source = self.open(notes, rev, at, Part::Keys(&|key| selection.contains(key)))?;
        check_file(&source, notes)?;
        Ok(source)
    }
}

/// If `source` was converted from an etcd snapshot, reports the conversion's warnings about what it left out.
pub fn warn_of_conversion(notes: Notes<'_>, source: &Source) {
    for warning in source.converted().iter().flat_map(|converted| &converted.warnings) {
        notes(&format!("warning: {warning}"));
    }
}
