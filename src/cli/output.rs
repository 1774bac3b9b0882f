//! The standard streams of a command, and the formatting of results, errors and raw bytes for them.
//!
//! # Invariants
//!
//! - Results are escaped here if they go to a terminal. A pipe gets them unchanged, and never a shortened
//!   value.
//! - Errors and notes are always escaped, because the standard error often ends up in a log. Passwords in
//!   them are hidden, except by `note_with_keys`.

use std::borrow::Cow;
use std::io::{self, Read, Write};

use anstyle::Style;
use aspen_client::printable;
pub(super) use aspen_client::printable::bytes as readable;
use aspen_model::KeyValue;
use aspen_model::json::{Encoding, ErrorForm, FormError, KeyValueForm};
use chrono::{DateTime, SecondsFormat, Utc};
use serde::Serialize;
use unicode_width::UnicodeWidthStr;

use super::colour::{BAD, Colours, STRONG};
use super::error::CliError;
use crate::hints::Reach;
use crate::host;

/// Maximum number of a value's characters that a terminal shows in a listing. A longer value is truncated.
const CELL_MAX_CHARS: usize = 60;

/// A table with a longer cell is not aligned, because every row would be padded to that length.
const ALIGNED_MAX_BYTES: usize = 1_000;

/// The three standard streams.
pub struct Terminal<'a> {
    /// Where input comes from.
    pub stdin: &'a mut dyn Read,
    /// Where results go.
    pub stdout: &'a mut dyn Write,
    /// Where errors go.
    pub stderr: &'a mut dyn Write,
    /// Whether the standard output is a terminal.
    pub is_interactive: bool,
    /// Which streams show colours.
    pub colours: Colours,
    /// Whether the results are a report, which has advice, and neither keys nor values.
    pub shows_report: bool,
}

impl Terminal<'_> {
    /// Whether results and errors are printed as JSON.
    pub(super) fn is_json(&self) -> bool {
        self.colours.is_json
    }

    /// Prints a result as JSON or as one line of text.
    pub(super) fn result(&mut self, json: &impl Serialize, text: &str) -> Result<(), CliError> {
        self.json_or(json, |terminal| terminal.line(text))
    }

    /// Prints a result as JSON, or lets `print` show it as text.
    pub(super) fn json_or(
        &mut self,
        json: &impl Serialize,
        print: impl FnOnce(&mut Self) -> Result<(), CliError>,
    ) -> Result<(), CliError> {
        if self.is_json() { self.json(json) } else { print(self) }
    }

    pub(super) fn line(&mut self, text: &str) -> Result<(), CliError> {
        self.highlighted(text, (Style::new(), ""), "")
    }

    /// Prints `before`, `text` and `after` as one line on the standard output, with `text` in the given
    /// style.
    pub(super) fn highlighted(
        &mut self,
        before: &str,
        (style, text): (Style, &str),
        after: &str,
    ) -> Result<(), CliError> {
        let [before, text, after] = [before, text, after].map(|part| self.shown(part));
        Ok(writeln!(self.stdout, "{before}{}{after}", self.colours.out(style, &text))?)
    }

    fn shown(&self, text: &str) -> String {
        let text = if self.shows_report { host::reword(text) } else { text.to_owned() };
        if self.is_interactive { printable::line(&text) } else { text }
    }

    /// Prints a note to the standard error, with any passwords hidden. With `--json`, the note is a line of
    /// JSON.
    pub(super) fn note(&mut self, text: &str) {
        self.note_with_keys(&host::reword(&printable::without_passwords(text)));
    }

    /// Like `note`, but does not hide passwords. Use it for a note that suggests a command to paste, in which
    /// keys must stay unchanged even if they look like credentials.
    pub(super) fn note_with_keys(&mut self, text: &str) {
        let line = if self.is_json() {
            printable::json(&serde_json::json!({ "note": text }).to_string())
        } else {
            format!("{}: {}", host::command_name(), printable::line(text))
        };
        writeln!(self.stderr, "{line}").ok();
    }

    /// Prints a value. A pipe or a file gets exactly its bytes. A terminal gets control characters escaped,
    /// and a final line end.
    pub(super) fn bare(&mut self, bytes: &[u8]) -> Result<(), CliError> {
        if !self.is_interactive {
            return Ok(self.stdout.write_all(bytes)?);
        }
        let text = str::from_utf8(bytes).map_or_else(|_| readable(bytes), printable::lines);
        Ok(writeln!(self.stdout, "{}", text.strip_suffix('\n').unwrap_or(&text))?)
    }

    /// Formats a value for one line of a listing. Only a terminal gets it truncated.
    pub(super) fn listed(&self, value: &[u8]) -> String {
        if self.is_interactive { cell(value) } else { readable(value) }
    }

    pub(super) fn json(&mut self, value: &impl Serialize) -> Result<(), CliError> {
        self.json_element(value)?;
        self.line("")
    }

    /// Prints JSON without a line end.
    pub(super) fn json_element(&mut self, value: &impl Serialize) -> Result<(), CliError> {
        let text = serde_json::to_string(value).expect("what is printed is JSON");
        let text = if self.shows_report { host::reword_json(&text) } else { text };
        let text = if self.is_interactive { printable::json(&text) } else { text };
        Ok(self.stdout.write_all(text.as_bytes())?)
    }

    pub(super) fn table(
        &mut self,
        header: &[&str],
        rows: impl IntoIterator<Item = Vec<String>>,
    ) -> Result<(), CliError> {
        let mut rows = Vec::from_iter(rows);
        if self.shows_report || self.is_interactive {
            rows.iter_mut().flatten().for_each(|cell| *cell = self.shown(cell));
        }
        if rows.iter().flatten().any(|cell| cell.len() > ALIGNED_MAX_BYTES) {
            self.highlighted("", (STRONG, &header.join("  ")), "")?;
            return rows.iter().try_for_each(|row| Ok(writeln!(self.stdout, "{}", row.join("  "))?));
        }
        let mut widths: Vec<usize> = header.iter().map(|name| width(name)).collect();
        for row in &rows {
            widths.iter_mut().zip(row).for_each(|(widest, cell)| *widest = width(cell).max(*widest));
        }
        self.highlighted("", (STRONG, &aligned(header, &widths, |_, name| name.into())), "")?;
        for row in &rows {
            let line = aligned(row, &widths, |column, cell| self.colours.cell(header[column], cell));
            writeln!(self.stdout, "{line}")?;
        }
        Ok(())
    }

    pub(super) fn flush(&mut self) -> Result<(), CliError> {
        Ok(self.stdout.flush()?)
    }

    /// Prints an error and its advice to the standard error. A failure to print is ignored, because it cannot
    /// be reported.
    pub(super) fn print_error(&mut self, error: &CliError, reach: &Reach) {
        let mut body = error.body();
        let shown =
            |text: &str| host::reword(&printable::without_passwords_of_arguments(&reach.complete(text)));
        (body.message, body.action) = (shown(&body.message), shown(&body.action));
        if self.is_json() {
            let text = serde_json::to_string(&ErrorForm { error: body }).expect("an error is JSON");
            writeln!(self.stderr, "{}", printable::json_message(&text)).ok();
        } else {
            let message = printable::message(&shown(&error.to_string()));
            let message = self.colours.err(BAD, &format!("{}: {message}", host::command_name()));
            writeln!(self.stderr, "{message}\n  {}", printable::message(&body.action)).ok();
        }
    }
}

/// Returns one line of a table. `paint` gets each cell with the number of its column.
fn aligned(
    cells: &[impl AsRef<str>],
    widths: &[usize],
    paint: impl Fn(usize, &str) -> Cow<'_, str>,
) -> String {
    let mut line = String::with_capacity(widths.iter().map(|widest| widest + 2).sum::<usize>() + 1) + " ";
    for (column, (cell, widest)) in cells.iter().map(AsRef::as_ref).zip(widths).enumerate() {
        line += &paint(column, cell);
        line.extend(std::iter::repeat_n(' ', widest - width(cell) + 2));
    }
    line.truncate(line.trim_end().len());
    line
}

/// The columns that `text` takes. Looking up each character would take half the time of a long list.
fn width(text: &str) -> usize {
    if text.is_ascii() { text.len() } else { text.width() }
}

/// JSON that contains keys or values, with a field that names their encoding.
#[derive(Debug, Serialize)]
pub(super) struct Encoded<T> {
    #[serde(flatten)]
    pub(super) form: T,
    pub(super) encoding: Encoding,
}

impl<T> Encoded<T> {
    /// Encodes the keys and values as text if all of them are valid UTF-8, and otherwise as base64.
    pub(super) fn new(form: impl Fn(Encoding) -> Result<T, FormError>) -> Result<Self, FormError> {
        match form(Encoding::Utf8) {
            Err(FormError::NotUtf8 { .. }) => {
                Ok(Self { form: form(Encoding::Base64)?, encoding: Encoding::Base64 })
            }
            form => Ok(Self { form: form?, encoding: Encoding::Utf8 }),
        }
    }
}

/// JSON output that contains a decimal lease ID. It adds the same ID in hexadecimal as `lease_hex`, because
/// command-line arguments take lease IDs in hexadecimal.
#[derive(Debug, Serialize)]
pub(super) struct Leased<T> {
    #[serde(flatten)]
    form: T,
    #[serde(skip_serializing_if = "Option::is_none")]
    lease_hex: Option<String>,
}

impl<T> Leased<T> {
    pub(super) fn new(form: T, lease: u64) -> Self {
        Self { form, lease_hex: (lease != 0).then(|| format!("{lease:x}")) }
    }
}

pub(super) fn encoded_kv(kv: &KeyValue) -> Result<Leased<Encoded<KeyValueForm>>, FormError> {
    let form = Encoded::new(|encoding| KeyValueForm::new(kv, encoding, &"kv"))?;
    Ok(Leased::new(form, kv.lease.cast_unsigned()))
}

/// Like [`readable`], but truncates the text after `CELL_MAX_CHARS` characters.
pub(super) fn cell(bytes: &[u8]) -> String {
    let text = readable(bytes);
    match text.char_indices().nth(CELL_MAX_CHARS) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text,
    }
}

/// Reads an input up to `max_bytes` and one more byte, so that the caller can detect an input that is too
/// large.
pub(super) fn read_up_to(input: &mut dyn Read, max_bytes: usize) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    input.take(max_bytes as u64 + 1).read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// Formats a date and time in UTC, to the second.
pub(super) fn time_of(since_epoch_ms: u64) -> String {
    let time = i64::try_from(since_epoch_ms).ok().and_then(DateTime::<Utc>::from_timestamp_millis);
    time.map_or("-".to_owned(), |time| time.to_rfc3339_opts(SecondsFormat::Secs, true))
}
