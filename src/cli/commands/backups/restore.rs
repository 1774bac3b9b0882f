//! `aspen restore`. Without other flags, [`aspen_backup::restore`] replaces all keys and leases of the
//! cluster. With `--prefix`, `--key` or `--match`, the module [`selected`] restores only the matching keys
//! instead.

mod selected;
mod to_file;

use std::path::{Path, PathBuf};

use aspen_backup::chain::Part;
use aspen_backup::moment::Moment;
use aspen_backup::restore::{self, Options, Restored, Users};
use aspen_backup::rows::{At, Rows};
use aspen_backup::source::Source;
use aspen_backup::undo::{self, Action, Basis, Rules};
use aspen_client::KvClient;
use aspen_model::{KeyRange, RestoreStep, key_count};
use aspen_store::copies::backup::BackupHeader;
use aspen_store::copies::etcd_snapshot::Checksum;
use clap::{ArgGroup, value_parser};

use crate::arguments::mistakes::refuse_star;
use crate::arguments::selection::{SelectorArgs, users_choice};
use crate::arguments::source::SourceArgs;
use crate::arguments::{duration, home_path};
use crate::commands::changes;
use crate::commands::prelude::*;
use crate::terminal::signals::Interrupts;

const HELP: &str = "\
The file is verified before anything is sent. The cluster serves reads and writes during the upload, and then
replaces its keys in one step. The revision jumps far past that of this cluster and that of the backup. Reads and
watches at an older revision fail as compacted. The cluster's own users, roles and clients always stay, and
authentication is never disabled.

With --prefix, --key or --match, only those keys are restored, by ordinary writes that watchers see. The history stays.
It is atomic if the changes fit into one write; otherwise it says so, and can be repeated. Keys whose lease has ended
are left out. A key that a client writes meanwhile is kept, and with --replace the exit code is then 1.

To take back one wrong change, use `aspen undo` instead: --replace also reverts every later write to the selected keys.

Examples:
  aspen restore monday.aspen
  aspen restore monday.aspen --replace
  aspen restore --prefix config/ --at 10m --dry-run
  aspen restore monday.aspen --prefix config/
  aspen restore chain/ --deleted --at 1h --key /registry/namespaces/shop --match '/registry/*/shop/'
  aspen restore chain/ --at 1h --output earlier.aspen";

/// Replace all keys with those of a backup, or put some keys back from a backup or the history
#[derive(Debug, Args)]
#[command(after_help = HELP)]
#[command(group = ArgGroup::new("origin").args(["file", "at", "rev"]).multiple(true))]
#[command(group = ArgGroup::new("start").args(["at", "rev"]))]
#[command(group = ArgGroup::new("selection").args(["prefix", "key", "pattern"]).multiple(true).requires("origin"))]
// Put the flags of each mode (restoring selected keys, or writing to a file) in a group, so that the mode's
// conflicts apply to all of them. `requires` alone is not enough: clap ignores it if the required flag
// conflicts with a flag that was given. A full restore would then run by mistake.
#[command(group = ArgGroup::new("some_keys").multiple(true).requires("selection")
    .args(["prefix", "key", "pattern", "deleted", "until", "until_rev", "grant_leases", "include_leased", "include_longer_names"])
    .conflicts_with_all(["users", "abort"]))]
#[command(group = ArgGroup::new("to_file").multiple(true).requires("output")
    .args(["output", "force", "recipient", "recipients_file"])
    .conflicts_with_all(["some_keys", "replace", "dry_run", "diff", "abort"]))]
pub(crate) struct RestoreArgs {
    /// The backup or etcd snapshot (a file, s3://BUCKET/KEY, or - for standard input), or the directory of a
    /// backup chain [default: with --prefix, --key or --match, the cluster's history]
    #[arg(required_unless_present_any = ["abort", "prefix", "key", "pattern"])]
    file: Option<PathBuf>,
    /// Which keys to restore. A full restore has no selectors.
    #[command(flatten)]
    keys: SelectorArgs,
    /// Restore the state of the history or the chain at this time, such as 14:05 (today, in this machine's
    /// zone), 2026-03-01T12:00:00Z, or 10m for ten minutes ago
    #[arg(long, value_name = "TIME")]
    at: Option<Moment>,
    /// Restore the state of the history or the chain at this revision
    #[arg(long, value_name = "REVISION", value_parser = value_parser!(u64).range(1..))]
    rev: Option<u64>,
    /// Restore only the selected keys that were deleted after --at or --rev, in the reverse order of the
    /// deletions
    #[arg(long, requires = "start")]
    deleted: bool,
    /// With --deleted, ignore the deletions from this second on
    #[arg(long, value_name = "TIME", requires = "deleted", conflicts_with = "until_rev")]
    until: Option<Moment>,
    /// With --deleted, ignore the deletions after this revision
    #[arg(long, value_name = "REVISION", requires = "deleted")]
    until_rev: Option<u64>,
    /// Also restore the selected keys whose leases have ended, and grant those leases again with this time to
    /// live
    #[arg(long, value_name = "TIME", value_parser = duration::lease_ttl_s)]
    grant_leases: Option<u64>,
    /// With --replace, also change the selected keys that have a lease. This can take a lock from its holder
    #[arg(long, requires = "replace")]
    include_leased: bool,
    /// Overwrite and delete existing keys; without this flag, the cluster must be empty, or --prefix only
    /// adds missing keys
    #[arg(long)]
    replace: bool,
    /// List the keys that differ, without changing them
    #[arg(long)]
    dry_run: bool,
    /// With --dry-run, also show the values: - marks the cluster's lines, and + those of the source
    #[arg(long, requires = "dry_run")]
    diff: bool,
    /// What to do with the backup's users, roles and clients [default: skip for a backup of this cluster,
    /// and add if the cluster has no keys, users or clients]
    #[arg(long, value_name = "ACTION", value_parser = users_choice())]
    users: Option<Users>,
    /// Accept etcd's file member/snap/db, which has no checksum and may lack etcd's last writes
    #[arg(long, requires = "file")]
    skip_hash_check: bool,
    /// Jump past the revision of an etcd snapshot, which is the default
    #[arg(long, requires = "file")]
    bump_revision: bool,
    /// Discard the data that an interrupted restore has uploaded
    #[arg(long, conflicts_with_all = ["file", "at", "rev", "replace", "dry_run", "diff", "users"])]
    abort: bool,
    /// Write an ordinary backup to this file or s3://BUCKET/KEY, without contacting a node
    #[arg(long, value_name = "FILE", value_parser = home_path())]
    output: Option<PathBuf>,
    /// Overwrite the file of --output if it exists
    #[arg(long)]
    force: bool,
    /// Encrypt --output to this age public key; may be repeated
    #[arg(long, value_name = "KEY")]
    recipient: Vec<String>,
    /// Encrypt --output to the age public keys in this file, one on each line; may be repeated
    #[arg(long, value_name = "FILE", value_parser = home_path())]
    recipients_file: Vec<PathBuf>,
    /// Go on although the keys lose the backup's protection: --output is not encrypted, or selected keys go
    /// into a cluster without authentication
    #[arg(long)]
    unprotected: bool,
    /// How to read the backup.
    #[command(flatten)]
    source: SourceArgs,
}

impl RestoreArgs {
    /// Returns how much of a backup chain a full restore must read: only keys and leases with `--users skip`,
    /// and otherwise everything.
    fn part(&self) -> Part<'static> {
        if self.users == Some(Users::Skip) { Part::Keys(&|_| true) } else { Part::Everything }
    }
}

impl Run for RestoreArgs {
    fn row(&self) -> Row {
        let is_offline = self.output.is_some();
        let effect = Effect::destroys_unless(self.dry_run || is_offline);
        Row::new(Contact::unless_offline(is_offline), effect, Output::Data, Writing::InSteps)
    }

    fn refuse_mistakes(&self) -> Result<(), Failure> {
        refuse_star(&self.keys.prefix)
    }

    async fn run(self, session: &Session, terminal: &mut Terminal<'_>) -> Result<Exit, Failure> {
        let client = &session.client;
        let mut stored = self.file.as_ref().map(|path| self.source.stored(terminal, path));
        if let Some(stored) = &mut stored {
            if self.skip_hash_check {
                stored.access.etcd_checksum = Checksum::Optional;
            }
            match &self.output {
                Some(output) => return Box::pin(to_file::run(terminal, stored, output, &self)).await,
                None => stored.use_clock_of(client, &[self.at, self.until]).await?,
            }
        }
        if !self.keys.selectors().is_empty() {
            return Box::pin(selected::run(session, terminal, stored, &self)).await;
        }
        let Some(stored) = stored else { return abort(client, terminal).await };
        let source = stored.open(&mut terminal.notes(), self.rev, self.at, self.part())?;
        if self.dry_run {
            return Box::pin(preview(client, terminal, &source, &self)).await;
        }
        let options = Options { replaces: self.replace, users: self.users };
        let restored =
            Box::pin(restore::run(client, &mut terminal.notes(), &source, options, Interrupts::on_demand()))
                .await?;
        print(terminal, source.path(), &restored)?;
        restored.plan.explain(&mut terminal.notes(), restored.reply.report.as_ref());
        Ok(Exit::Done)
    }
}

/// Lists what a restore of the entire backup would change, and fails as that restore would.
async fn preview(
    client: &KvClient,
    terminal: &mut Terminal<'_>,
    source: &Source,
    args: &RestoreArgs,
) -> Result<Exit, Failure> {
    let (header, users) = restore::preview(client, &mut terminal.notes(), source, args.users).await?;
    let current = Rows::of_cluster(client, KeyRange::all().into(), At::EachPage.into()).await?;
    let rules =
        Rules { replaces: true, is_dry_run: true, shows_values: args.diff, ..Rules::of(Basis::FullRestore) };
    let old = Rows::of_backup(source, KeyRange::all().into())?;
    let mut plan = undo::Plan::new(client, old, current, None, rules).await?;
    let printed = changes::print(terminal, &mut plan, None).and_then(|()| terminal.flush());
    terminal.note("a full restore also replaces all leases, and ends the history and all watches");
    users.predict(&mut terminal.notes());
    let keys = plan.tally.sum(&[Action::Overwrite, Action::Delete, Action::Unchanged]);
    if keys > 0 && !args.replace {
        return Err(restore::not_empty(client, &header, keys, plan.tally.revision.0).await.into());
    }
    printed.map(|()| Exit::Done)
}

async fn abort(client: &KvClient, terminal: &mut Terminal<'_>) -> Result<Exit, Failure> {
    let reply = client.admin().restore_step(&RestoreStep::abort(None)).await?.write;
    let was_in_progress = !reply.replayed;
    let text = match was_in_progress {
        true => "aborted the restore and discarded its upload; the cluster's keys are unchanged",
        false => "no restore is in progress",
    };
    terminal.result(&serde_json::json!({ "aborted": was_in_progress, "revision": reply.revision }), text)?;
    Ok(Exit::Done)
}

fn print(
    terminal: &mut Terminal<'_>,
    path: &Path,
    Restored { header, reply, .. }: &Restored,
) -> Result<(), Failure> {
    let BackupHeader { keys, revision, .. } = *header;
    let now = reply.write.revision;
    let file = path.to_string_lossy();
    let mut done =
        serde_json::json!({ "file": file, "keys": keys, "backup_revision": revision, "revision": now });
    if let Some(report) = &reply.report {
        done["report"] = serde_json::json!(report);
    }
    let keys = key_count(keys);
    terminal.result(
        &done,
        &format!("restored {keys} of revision {revision}; the cluster is now at revision {now}"),
    )
}
