//! Opens the backup file or backup chain that a command names. A chain is a full backup plus files of later
//! changes. It is opened as of the time in `--at` or the revision in `--rev`.

use std::path::Path;
use std::time::Instant;

use aspen_backup::access::Access;
use aspen_backup::chain::{self, Part, Target};
use aspen_backup::reader::check_file;
use aspen_backup::selection::Selection;
use aspen_backup::source::Source;
use aspen_client::KvClient;
use aspen_model::clock::now_ms;
use aspen_model::{Revision, code};

use crate::args::{Moment, OfflineArgs, SourceArgs};
use crate::backup::warn_of_exposed_secrets;
use crate::error::CliError;
use crate::hints::Words;
use crate::output::{Terminal, time_of};

pub(crate) struct Stored<'a> {
    pub(crate) path: &'a Path,
    pub(crate) access: Access,
    /// The cluster's current time, if it was read. Otherwise, durations such as `--at 10m` count back from
    /// this machine's time.
    cluster_time_ms: Option<u64>,
}

impl<'a> Stored<'a> {
    pub(crate) fn new(terminal: &mut Terminal<'_>, path: &'a Path, args: &SourceArgs) -> Self {
        if !terminal.is_json() {
            warn_of_exposed_secrets(terminal, path, args);
        }
        Self { path, access: args.access(), cluster_time_ms: None }
    }

    /// Returns the backup or backup chain that `--backup` names, or `None` if that flag is not given.
    pub(crate) fn offline(terminal: &mut Terminal<'_>, args: &'a OfflineArgs) -> Option<Self> {
        Some(Self::new(terminal, args.backup.as_ref()?, &args.source))
    }

    /// Reads the cluster's current time if any of `moments` is relative, such as `--at 10m`. Such a time must
    /// count back from the cluster's clock, because the times in a backup chain come from that clock.
    pub(crate) async fn use_clock_of(
        &mut self,
        client: &KvClient,
        moments: &[Option<Moment>],
    ) -> Result<(), CliError> {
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
            Err(error) => return Err(error.into()),
        }
        Ok(())
    }

    fn target(&self, terminal: &mut Terminal<'_>, rev: Option<u64>, at: Option<Moment>) -> Target {
        let Some(at) = at else { return rev.map(Revision).map_or(Target::End, Target::Revision) };
        let time_ms = at.ms(self.cluster_time_ms.unwrap_or_else(now_ms));
        if matches!(at, Moment::Ago(_)) && self.cluster_time_ms.is_none() {
            terminal.note(&format!("by this machine's clock, the requested time is {}", time_of(time_ms)));
        }
        Target::Time(time_ms)
    }

    /// Returns the revision that the user chose. If `at` is given, this looks up the revision at that time in
    /// the backup chain. Otherwise it returns `rev`, which may be `None`.
    pub(crate) fn revision(
        &self,
        terminal: &mut Terminal<'_>,
        rev: Option<u64>,
        at: Option<Moment>,
    ) -> Result<Option<Revision>, aspen_backup::Error> {
        let Target::Time(time_ms) = self.target(terminal, rev, at) else { return Ok(rev.map(Revision)) };
        chain::revision_at(self.path, &self.access, time_ms, &mut |note| terminal.note(note)).map(Some)
    }

    pub(crate) fn open(
        &self,
        terminal: &mut Terminal<'_>,
        rev: Option<u64>,
        at: Option<Moment>,
        part: Part<'_>,
    ) -> Result<Source, CliError> {
        let target = self.target(terminal, rev, at);
        Ok(chain::open(self.path, &self.access, target, part, &mut |note| terminal.note(note))?)
    }

    /// Opens the backup as of `rev` or `at`, for reading the keys in `selection`. The entire backup is
    /// verified first, so the caller may print keys as it reads them, and may stop early.
    pub(crate) fn verified(
        &self,
        terminal: &mut Terminal<'_>,
        rev: Option<u64>,
        at: Option<Moment>,
        selection: &Selection,
    ) -> Result<Source, CliError> {
        let source = self.open(terminal, rev, at, Part::Keys(&|key| selection.contains(key)))?;
        check_file(&source, &mut |note| terminal.note(note))?;
        Ok(source)
    }
}

/// Appends `--backup` and the user's S3 and decryption flags to the suggested command `words`, so that it
/// reads the same backup.
pub(crate) fn with_backup(words: Words, backup: Option<&Path>, source: &SourceArgs) -> Words {
    let words = words
        .flag("--backup", backup)
        .flag("--s3-endpoint", source.s3.s3_endpoint.as_ref())
        .flag("--s3-region", source.s3.s3_region.as_ref())
        .flag("--s3-credentials-file", source.s3.s3_credentials_file.as_ref())
        .flag("--s3-ca-cert", source.s3.s3_ca_cert.as_ref())
        .switch("--s3-virtual-host", backup.is_some() && source.s3.s3_virtual_host);
    source.identity.iter().fold(words, |words, file| words.flag("--identity", Some(file)))
}

/// If `source` was converted from an etcd snapshot, prints the conversion's warnings about what it left out.
pub(crate) fn warn_of_conversion(terminal: &mut Terminal<'_>, source: &Source) {
    for warning in source.converted().iter().flat_map(|converted| &converted.warnings) {
        terminal.note(&format!("warning: {warning}"));
    }
}
