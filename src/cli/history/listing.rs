//! Prints the changes that `aspen history` has found.
//!
//! # Invariants
//!
//! A listing that lacks some of the requested changes says so on the standard error, also with `--json`.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use aspen_backup::history::{Change, Event, PreviousValues, Window};
use aspen_backup::rows::Rows;
use aspen_model::Revision;
use aspen_model::json::PastChangeForm;
use bytes::Bytes;
use serde::Serialize;

use super::start_values::KEYS_MAX_COUNT;
use crate::args::{HistoryArgs, Moment};
use crate::colour::{BAD, FAINT, GOOD};
use crate::diff;
use crate::error::CliError;
use crate::output::{Encoded, Leased, Terminal, cell, readable, time_of};

pub(super) struct Listing<'a, 't> {
    pub(super) terminal: &'a mut Terminal<'t>,
    pub(super) args: &'a HistoryArgs,
    /// The number of changes that were found, including those that `--limit` leaves out.
    pub(super) count: usize,
    pub(super) has_leases: bool,
    pub(super) lacks_times: bool,
    has_cut_values: bool,
    /// No change after this revision is missing.
    complete_after: Revision,
    /// With `--diff`, all changes are held here until the last one is read.
    previous: PreviousValues,
    /// With `--diff`, the changed keys are collected until they exceed [`KEYS_MAX_COUNT`].
    pub(super) changed_keys: BTreeSet<Bytes>,
    /// The value of each key before its first change, if it was read in advance.
    pub(super) start_values: BTreeMap<Bytes, Bytes>,
    /// With `--limit`, the newest changes so far are held here.
    newest: VecDeque<Change>,
    /// The reasons why the listing is incomplete.
    warnings: Vec<String>,
}

#[derive(Serialize)]
struct ChangeForm {
    #[serde(flatten)]
    change: PastChangeForm,
    /// The field is null if the key did not exist, and absent if its value is not known.
    #[serde(skip_serializing_if = "Option::is_none")]
    old_value: Option<Option<String>>,
}

impl<'a, 't> Listing<'a, 't> {
    pub(super) fn new(terminal: &'a mut Terminal<'t>, args: &'a HistoryArgs) -> Self {
        Self {
            terminal,
            args,
            count: 0,
            has_leases: false,
            lacks_times: false,
            has_cut_values: false,
            complete_after: Revision(0),
            previous: PreviousValues::default(),
            changed_keys: BTreeSet::new(),
            start_values: BTreeMap::new(),
            newest: VecDeque::new(),
            warnings: Vec::new(),
        }
    }

    pub(super) fn begin(&mut self, window: Window) {
        self.complete_after = window.after.unwrap_or_default();
        // The listing is in UTC, whereas a time of day is taken in this machine's zone.
        for (verb, moment) in [("starts", self.args.since), ("ends", self.args.at)] {
            if let Some(Moment::At(time_ms)) = moment {
                self.remark(&format!("the period {verb} at {}", time_of(time_ms)));
            }
        }
        if window.through.is_some_and(|through| through < self.complete_after) {
            self.warn("the period ends before it starts; swap its start and its end".to_owned());
        }
    }

    pub(super) fn add(&mut self, event: Event) -> Result<(), CliError> {
        match event {
            Event::Start(Revision(0 | 1)) => {}
            Event::Start(revision) => self.skip_to(revision),
            Event::Change { mut row, time_ms } => {
                self.count += 1;
                if self.args.keys_only {
                    row.value.clear();
                }
                let change = Change::new(row, time_ms);
                if self.args.diff {
                    if self.changed_keys.len() <= KEYS_MAX_COUNT {
                        self.changed_keys.insert(change.row.key.clone());
                    }
                    self.previous.add(change)?;
                } else {
                    self.print_or_hold(change)?;
                }
            }
        }
        Ok(())
    }

    fn skip_to(&mut self, revision: Revision) {
        self.complete_after = revision;
        let warning = if self.args.offline.backup.is_some() {
            format!(
                "the full backup of revision {revision} has only the last put of each key, and no times or deletes"
            )
        } else {
            format!(
                "the changes before revision {revision} are compacted; to read them from a backup chain, add --backup"
            )
        };
        self.warn(warning);
    }

    /// The revision whose keys [`Self::print_held`] needs, if it needs any.
    pub(super) fn start_of_diff(&self) -> Option<Revision> {
        (self.args.diff && self.count > 0 && self.complete_after > Revision(0)).then_some(self.complete_after)
    }

    /// Prints the changes that were held for `--diff` or `--limit`.
    pub(super) async fn print_held(&mut self, start: Option<Rows<'_>>) -> Result<(), CliError> {
        let previous = std::mem::take(&mut self.previous);
        previous.list(start, |change| self.print_or_hold(change)).await?;
        while let Some(change) = self.newest.pop_front() {
            self.print(&change)?;
        }
        Ok(())
    }

    fn print_or_hold(&mut self, mut change: Change) -> Result<(), CliError> {
        if change.is_previous_known
            && let Some(value) = self.start_values.remove(&change.row.key)
        {
            change.previous = Some(value);
        }
        let Some(limit) = self.args.limit else { return self.print(&change) };
        if self.newest.len() == limit.get() {
            self.newest.pop_front();
        }
        self.newest.push_back(change);
        Ok(())
    }

    fn print(&mut self, change: &Change) -> Result<(), CliError> {
        if self.terminal.is_json() {
            return self.print_json(change);
        }
        let row = &change.row;
        let time = change.time_ms.map_or_else(|| "-".to_owned(), time_of);
        let kind = if row.version == 0 { (BAD, "delete") } else { (GOOD, "put   ") };
        let has_cell = !self.args.diff && !row.value.is_empty();
        let value = if has_cell { format!("  {}", cell(&row.value)) } else { String::new() };
        self.has_cut_values |= value.ends_with('…');
        self.has_leases |= row.lease != 0;
        self.lacks_times |= change.time_ms.is_none();
        let rest = format!("  {}{value}", readable(&row.key));
        self.terminal.highlighted(&format!("{time:20}  {}  ", row.mod_revision), kind, &rest)?;
        if self.args.diff { self.print_diff(change) } else { Ok(()) }
    }

    fn print_diff(&mut self, change: &Change) -> Result<(), CliError> {
        let old = change.previous.as_deref();
        let new = (change.row.version != 0).then_some(&change.row.value[..]);
        if !change.is_previous_known {
            self.terminal.highlighted("", (FAINT, "@@ the previous value is not known"), "")?;
        } else if old == new {
            self.terminal.highlighted("", (FAINT, "@@ the same value"), "")?;
        }
        if old == new { Ok(()) } else { diff::print(self.terminal, old, new) }
    }

    fn print_json(&mut self, change: &Change) -> Result<(), CliError> {
        let form = Encoded::new(|encoding| {
            let previous = change.previous.as_ref().map(|it| encoding.encode(it, &"value")).transpose()?;
            Ok(ChangeForm {
                change: PastChangeForm::new(&change.row, change.time_ms, encoding)?,
                old_value: change.is_previous_known.then_some(previous),
            })
        })?;
        self.terminal.json(&Leased::new(form, change.row.lease.cast_unsigned()))
    }

    /// Ends a successful listing, and says what it lacks.
    pub(super) fn conclude(&mut self) {
        let count = self.count;
        if let Some(limit) = self.args.limit.filter(|limit| limit.get() < count) {
            self.warn(format!("--limit shows only the newest {limit} of {count} changes"));
        }
        if count == 0 {
            self.remark("no changes were found");
        }
        if self.has_cut_values {
            self.remark("long values are cut; add --diff to see what has changed in them");
        }
        if self.terminal.is_json() && !self.warnings.is_empty() {
            writeln!(self.terminal.stderr, "{}", serde_json::json!({ "warning": self.warnings.join("; ") }))
                .ok();
        }
    }

    fn warn(&mut self, text: String) {
        self.remark(&text);
        self.warnings.push(text);
    }

    pub(super) fn remark(&mut self, text: &str) {
        if !self.terminal.is_json() {
            // If this flush fails, the command's final flush reports the error.
            self.terminal.flush().ok();
            self.terminal.note(text);
        }
    }
}
