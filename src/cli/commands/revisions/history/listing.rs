//! Prints the changes that `aspen history` has found.
//!
//! # Invariants
//!
//! A listing that lacks some of the requested changes says so on the standard error, also with `--json`.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use aspen_backup::Error;
use aspen_backup::history::{ByAuthor, Change, Count, Event, PreviousValues, Queue, Window};
use aspen_backup::moment::{Moment, time_of};
use aspen_backup::rows::Rows;
use aspen_backup::undo::Revisions;
use aspen_model::json::PastChangeForm;
use aspen_model::{Author, AuthorKind, Revision};
use bytes::Bytes;
use chrono::{DateTime, Local, SecondsFormat};
use serde::Serialize;

use super::HistoryArgs;
use super::start_values::KEYS_MAX_COUNT;
use super::summary::Summary;
use crate::authors::{self, Origin};
use crate::failure::Failure;
use crate::terminal::colour::{BAD, FAINT, GOOD};
use crate::terminal::{Encoded, Leased, Terminal, diff, readable};

pub(super) struct Listing<'a, 't> {
    pub(super) terminal: &'a mut Terminal<'t>,
    pub(super) args: &'a HistoryArgs,
    /// The selected changes, including those that `--limit` leaves out.
    pub(super) count: Count,
    pub(super) by: Option<ByAuthor>,
    pub(super) origin: Origin,
    /// The selected changes whose author is unknown.
    unknown: Count,
    has_hidden_authors: bool,
    summary: Option<Summary>,
    /// With `--by`, the changes are held here, because a later one may show that the name is ambiguous.
    of_author: Queue,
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
    /// Creates the listing of the key or the prefix `selected`.
    pub(super) fn new(terminal: &'a mut Terminal<'t>, args: &'a HistoryArgs, selected: &[u8]) -> Self {
        Self {
            terminal,
            args,
            count: Count::default(),
            by: args.by.clone().map(ByAuthor::new),
            origin: Origin::Cluster,
            unknown: Count::default(),
            has_hidden_authors: false,
            summary: args.summary.then(|| Summary::below(selected)),
            of_author: Queue::default(),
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

    pub(super) fn begin(&mut self, window: Window) -> Result<(), Failure> {
        self.complete_after = window.after.unwrap_or_default();
        // A time of day is taken in this machine's zone, which may not be the one that the user has in mind.
        for (verb, moment) in [("starts", self.args.since), ("ends", self.args.at)] {
            if let Some(Moment::At(time_ms)) = moment {
                self.remark(&format!("the period {verb} at {}", self.time(time_ms)));
            }
        }
        if window.through.is_some_and(|through| through < self.complete_after) {
            return Err(Failure::bad_input("the period ends before it starts", "swap its start and its end"));
        }
        Ok(())
    }

    pub(super) fn add(&mut self, event: Event) -> Result<(), Failure> {
        match event {
            Event::Start(Revision(0 | 1)) => {}
            Event::Start(revision) => self.skip_to(revision),
            Event::Change { mut row, time_ms, author } => {
                if self.args.keys_only {
                    row.value.clear();
                }
                self.add_change(Change::new(row, time_ms, author.as_ref()), author)?;
            }
        }
        Ok(())
    }

    fn add_change(&mut self, change: Change, author: Option<Author>) -> Result<(), Failure> {
        let revision = Revision::from(change.row.mod_revision);
        if self.by.as_mut().is_some_and(|by| !by.add(revision, author.as_ref())) {
            // The change may have written the value that a selected change has replaced.
            return if self.args.diff { Ok(self.previous.add(change)?) } else { Ok(()) };
        }
        self.count.add(revision);
        match &author {
            Some(author) => self.has_hidden_authors |= author.kind == AuthorKind::Hidden,
            None => self.unknown.add(revision),
        }
        if let Some(summary) = &mut self.summary {
            summary.add(&change.row, author);
        } else if self.args.diff {
            if self.changed_keys.len() <= KEYS_MAX_COUNT {
                self.changed_keys.insert(change.row.key.clone());
            }
            self.previous.add(change)?;
        } else if self.by.is_some() {
            self.of_author.push(&change)?;
        } else {
            self.print_or_hold(change)?;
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
        (self.args.diff && self.count.changes > 0 && self.complete_after > Revision(0))
            .then_some(self.complete_after)
    }

    /// Prints the changes that were held for `--by`, `--diff` or `--limit`, or their summary.
    pub(super) async fn print_held(&mut self, start: Option<Rows<'_>>) -> Result<(), Failure> {
        if let Some(by) = &self.by {
            by.author().map_err(Error::Author)?;
        }
        if let Some(summary) = &self.summary {
            return summary.print(self.terminal);
        }
        std::mem::take(&mut self.of_author).list(|change| self.print_or_hold(change))?;
        let previous = std::mem::take(&mut self.previous);
        previous.list(start, |change| self.print_or_hold(change)).await?;
        while let Some(change) = self.newest.pop_front() {
            self.print(&change)?;
        }
        Ok(())
    }

    fn print_or_hold(&mut self, mut change: Change) -> Result<(), Failure> {
        if change.is_previous_known
            && let Some(value) = self.start_values.remove(&change.row.key)
        {
            change.previous = Some(value);
        }
        if self.args.by.as_ref().is_some_and(|name| !change.author().is_some_and(|it| name.matches(&it))) {
            return Ok(());
        }
        let Some(limit) = self.args.limit else { return self.print(&change) };
        if self.newest.len() == limit.get() {
            self.newest.pop_front();
        }
        self.newest.push_back(change);
        Ok(())
    }

    fn print(&mut self, change: &Change) -> Result<(), Failure> {
        if self.terminal.is_json() {
            return self.print_json(change);
        }
        let row = &change.row;
        let time = change.time_ms.map_or_else(|| "-".to_owned(), |time_ms| self.time(time_ms));
        let kind = if row.version == 0 { (BAD, "delete") } else { (GOOD, "put   ") };
        let has_cell = !self.args.diff && !row.value.is_empty();
        let value = if has_cell { format!("  {}", self.terminal.listed(&row.value)) } else { String::new() };
        self.has_cut_values |= self.terminal.is_interactive && value.ends_with('…');
        self.has_leases |= row.lease != 0;
        self.lacks_times |= change.time_ms.is_none();
        let rest = format!("  {}{value}", readable(&row.key));
        let author = authors::shown(change.author().as_ref());
        let start = format!("{time:20}  {}  {author:18}  ", row.mod_revision);
        self.terminal.highlighted(&start, kind, &rest)?;
        if self.args.diff { self.print_diff(change) } else { Ok(()) }
    }

    /// A terminal shows a time in the zone in which a time of day is read, and a pipe in UTC.
    fn time(&self, time_ms: u64) -> String {
        match i64::try_from(time_ms).ok().and_then(DateTime::from_timestamp_millis) {
            Some(time) if self.terminal.is_interactive => {
                time.with_timezone(&Local).to_rfc3339_opts(SecondsFormat::Secs, true)
            }
            _ => time_of(time_ms),
        }
    }

    fn print_diff(&mut self, change: &Change) -> Result<(), Failure> {
        let old = change.previous.as_deref();
        let new = (change.row.version != 0).then_some(&change.row.value[..]);
        if !change.is_previous_known {
            self.terminal.highlighted("", (FAINT, "@@ the previous value is not known"), "")?;
        } else if old == new {
            self.terminal.highlighted("", (FAINT, "@@ the same value"), "")?;
        }
        let print = if self.args.fields { diff::print_fields } else { diff::print };
        if old == new { Ok(()) } else { print(self.terminal, old, new) }
    }

    fn print_json(&mut self, change: &Change) -> Result<(), Failure> {
        let form = Encoded::new(|encoding| {
            let previous = change.previous.as_ref().map(|it| encoding.encode(it, &"value")).transpose()?;
            let mut form = PastChangeForm::new(&change.row, change.time_ms, encoding)?;
            form.author = change.author();
            Ok(ChangeForm { change: form, old_value: change.is_previous_known.then_some(previous) })
        })?;
        self.terminal.json(&Leased::new(form, change.row.lease.cast_unsigned()))
    }

    /// Ends a successful listing, and says what it lacks.
    pub(super) fn conclude(&mut self) {
        let count = self.count.changes;
        if let Some(limit) = self.args.limit.filter(|limit| (limit.get() as u64) < count) {
            self.warn(format!("--limit shows only the newest {limit} of {count} changes"));
        }
        if let Some(unknown) = self.by.as_ref().map(|by| by.unknown).filter(|it| it.changes > 0) {
            self.warn(format!("--by may miss changes: {}", authors::explain_unknown(unknown, self.origin)));
        }
        let note = self.missing_authors();
        if let Some(note) = &note {
            self.remark(note);
        }
        if count == 0 {
            self.remark("no changes were found");
            self.explain_revisions_as_key();
        }
        if self.has_cut_values {
            self.remark("long values are cut; add --diff to see what has changed in them");
        }
        // All remarks share one object, because scripts parse the whole standard error.
        let warning = (!self.warnings.is_empty()).then(|| self.warnings.join("; "));
        let fields = [("warning", warning), ("note", note)].into_iter();
        let remarks: BTreeMap<_, _> = fields.filter_map(|(name, text)| Some((name, text?))).collect();
        if self.terminal.is_json() && !remarks.is_empty() {
            writeln!(self.terminal.stderr, "{}", serde_json::json!(remarks)).ok();
        }
    }

    /// `aspen undo` takes revisions where this command takes a key, and `--summary` prints them in that form.
    /// A user who has passed a period means the key.
    fn explain_revisions_as_key(&mut self) {
        let HistoryArgs { key, prefix, from, since, rev, at, .. } = self.args;
        let has_period = from.is_some() || since.is_some() || rev.is_some() || at.is_some();
        let key = key.as_ref().filter(|_| !prefix && !has_period).and_then(|key| key.to_str());
        if let Some(revisions) = key.and_then(|key| key.parse::<Revisions>().ok()) {
            let flags = format!("--from {} --rev {}", revisions.before().next(), revisions.last);
            self.warn(format!(
                "{revisions} was taken as a key; to list {}, pass {flags}",
                revisions.describe()
            ));
        }
    }

    /// Says why some of the printed changes have no name.
    fn missing_authors(&self) -> Option<String> {
        let unknown = (self.unknown.changes > 0).then(|| authors::explain_unknown(self.unknown, self.origin));
        let hidden = "the names of other authors are hidden, because you may not read the audit log";
        let reasons =
            Vec::from_iter(unknown.into_iter().chain(self.has_hidden_authors.then(|| hidden.to_owned())));
        (!reasons.is_empty()).then(|| reasons.join("; "))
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
