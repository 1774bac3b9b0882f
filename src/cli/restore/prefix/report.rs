//! Counts what the restore of a prefix does, and prints it as text or JSON.

use std::collections::BTreeMap;

use aspen_model::json::KeyValueForm;
use aspen_model::limits::RequestLimits;
use aspen_model::{KeyValue, Revision, key_count};
use serde_json::{Value, json};

use super::comparison::{Action, Change};
use super::spool::Size;
use crate::error::CliError;
use crate::output::{Encoded, Terminal, readable};

/// Each action, with its word in the list of a dry run, and its line in the summary.
const ACTIONS: [(Action, &str, &str); 9] = [
    (Action::Create, "create", "created"),
    (Action::Overwrite, "overwrite", "overwritten"),
    (Action::Delete, "delete", "deleted"),
    (Action::Unchanged, "unchanged", "already equal"),
    (Action::KeepChanged, "keep changed", "changed since, and kept; add --replace to overwrite"),
    (Action::KeepNew, "keep new", "created since, and kept; add --replace to delete"),
    (Action::LeaseEnded, "lease ended", "left out, because the lease has ended"),
    (Action::Conflict, "conflict", "written by a client meanwhile, and kept"),
    (Action::TooLarge, "too large", "too large for one write"),
];

pub(super) struct Report {
    json: bool,
    source_revision: Revision,
    /// The cluster's revision when the comparison began.
    previous_revision: Revision,
    /// The revision of the last write.
    revision: Revision,
    writes: u64,
    counts: BTreeMap<Action, u64>,
    has_listed: bool,
    /// The changes that a dry run would write.
    listed_size: Size,
}

impl Report {
    pub(super) fn new(json: bool, source_revision: Revision, revision: Revision) -> Self {
        Self {
            json,
            source_revision,
            previous_revision: revision,
            revision,
            writes: 0,
            counts: ACTIONS.iter().map(|(action, ..)| (*action, 0)).collect(),
            has_listed: false,
            listed_size: Size::default(),
        }
    }

    pub(super) fn count(&mut self, action: Action) {
        *self.counts.entry(action).or_default() += 1;
    }

    pub(super) fn count_of(&self, action: Action) -> u64 {
        self.counts[&action]
    }

    pub(super) fn wrote_at(&mut self, revision: Revision) {
        self.writes += 1;
        self.revision = revision;
    }

    /// Counts a key of a dry run, and prints it if it differs. Values are not printed, because they can be secrets.
    pub(super) fn list(&mut self, terminal: &mut Terminal<'_>, change: &Change) -> Result<(), CliError> {
        self.count(change.action);
        if change.action == Action::Unchanged {
            return Ok(());
        }
        if change.action.writes() {
            self.listed_size = self.listed_size.with(change);
        }
        let is_first = !std::mem::replace(&mut self.has_listed, true);
        if !self.json {
            let (_, word, _) =
                ACTIONS.iter().find(|row| row.0 == change.action).expect("all actions are listed");
            return terminal.line(&format!("{word:12}  {}", readable(&change.key)));
        }
        writeln!(terminal.stdout, "{}", if is_first { r#"{"differences":["# } else { "," })?;
        let kv = KeyValue { key: change.key.clone(), ..KeyValue::default() };
        terminal.json_element(&Encoded::new(|encoding| {
            Ok(json!({ "action": change.action, "key": KeyValueForm::new(&kv, encoding, &"kv")?.key }))
        })?)
    }

    /// Ends the list of a dry run.
    pub(super) fn print_preview(&self, terminal: &mut Terminal<'_>) -> Result<(), CliError> {
        if self.json {
            let before = if self.has_listed { "\n" } else { r#"{"differences":["# };
            return Ok(writeln!(terminal.stdout, "{before}],{}", &self.form().to_string()[1..])?);
        }
        let (keys, source) = (key_count(self.changed_count()), self.source_revision);
        terminal.line(&format!("would restore {keys} as of revision {source}; nothing was changed"))?;
        self.print_counts(terminal)?;
        if !self.listed_size.fits(RequestLimits::default()) {
            terminal.line(
                "the changes exceed the default limits of one write, so the restore may not be atomic",
            )?;
        }
        Ok(())
    }

    pub(super) fn announce_several_writes(&self, terminal: &mut Terminal<'_>, planned: usize) {
        if !self.json {
            terminal.note(&format!(
                "the {planned} changes do not fit into one write, so the restore of revision {} is not atomic; if it stops, repeat it. The cluster was at revision {} before",
                self.source_revision, self.previous_revision
            ));
        }
    }

    pub(super) fn print(&self, terminal: &mut Terminal<'_>) -> Result<(), CliError> {
        if self.json {
            return terminal.json(&self.form());
        }
        let Self { source_revision: source, previous_revision: previous, revision, writes, .. } = self;
        let keys = key_count(self.changed_count());
        let how = if *writes == 1 { "one write".to_owned() } else { format!("{writes} writes") };
        terminal.line(&match writes {
            0 => format!("restored no keys of revision {source}; nothing was changed"),
            _ => format!(
                "restored {keys} as of revision {source} in {how}; the cluster went from revision {previous} to {revision}"
            ),
        })?;
        self.print_counts(terminal)
    }

    /// The error of a restore that stopped while it wrote.
    pub(super) fn failure(&self, planned: usize, cause: CliError) -> CliError {
        let (done, revision) = (self.changed_count(), self.source_revision.0);
        CliError::PartlyRestored {
            done,
            planned,
            revision,
            previous: self.previous_revision.0,
            source: Box::new(cause),
        }
    }

    fn changed_count(&self) -> u64 {
        self.counts.iter().filter(|(action, _)| action.writes()).map(|(_, count)| count).sum()
    }

    fn print_counts(&self, terminal: &mut Terminal<'_>) -> Result<(), CliError> {
        ACTIONS.iter().try_for_each(|(action, _, text)| match self.count_of(*action) {
            0 => Ok(()),
            count => terminal.line(&format!("  {count} {text}")),
        })
    }

    fn form(&self) -> Value {
        json!({
            "source_revision": self.source_revision,
            "previous_revision": self.previous_revision,
            "revision": self.revision,
            "writes": self.writes,
            "counts": self.counts,
        })
    }
}
