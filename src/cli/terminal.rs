//! The standard streams of a command, and the formatting of results, errors and raw bytes for them.
//!
//! # Invariants
//!
//! - Results are escaped here if they go to a terminal. A pipe gets them unchanged, and never a shortened
//!   value.
//! - Errors and notes are always escaped, because the standard error often ends up in a log. Passwords in
//!   them are hidden, except by `note_with_keys`.

pub(crate) mod colour;
pub(crate) mod diff;
pub(crate) mod private_output;
pub(crate) mod process;
pub(crate) mod signals;

use std::borrow::Cow;
use std::fs::File;
use std::io::{Read, Write};
use std::path::Path;

use anstyle::Style;
use aspen_client::printable;
use aspen_model::json::{Encoding, ErrorBody, ErrorForm, FormError, KeyValueForm};
use aspen_model::{KeyValue, NodeId, NodeState};
use bytesize::ByteSize;
use serde::Serialize;
use unicode_width::UnicodeWidthStr;

use self::colour::{BAD, Colours, STRONG};
use crate::failure::Failure;
use crate::host;
pub(crate) use aspen_client::printable::bytes as readable;

/// Maximum number of a value's characters that a terminal shows in a listing. A longer value is truncated.
const CELL_MAX_CHARS: usize = 60;

/// A table with a longer cell is not aligned, because every row would be padded to that length.
const ALIGNED_MAX_BYTES: usize = 1_000;

/// The cell of a table that has no value.
pub(crate) const NONE: &str = "-";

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
    pub(crate) fn is_json(&self) -> bool {
        self.colours.is_json
    }

    /// Prints a result as JSON or as one line of text.
    pub(crate) fn result(&mut self, json: &impl Serialize, text: &str) -> Result<(), Failure> {
        self.json_or(json, |terminal| terminal.line(text))
    }

    /// Prints a result as JSON, or lets `print` show it as text.
    pub(crate) fn json_or(
        &mut self,
        json: &impl Serialize,
        print: impl FnOnce(&mut Self) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        if self.is_json() { self.json(json) } else { print(self) }
    }

    pub(crate) fn line(&mut self, text: &str) -> Result<(), Failure> {
        self.highlighted(text, (Style::new(), ""), "")
    }

    /// Prints `before`, `text` and `after` as one line on the standard output, with `text` in the given
    /// style.
    pub(crate) fn highlighted(
        &mut self,
        before: &str,
        (style, text): (Style, &str),
        after: &str,
    ) -> Result<(), Failure> {
        let [before, text, after] = [before, text, after].map(|part| self.shown(part));
        Ok(writeln!(self.stdout, "{before}{}{after}", self.colours.out(style, &text))?)
    }

    /// Prints a node's state in its colour, with the node's own `detail`.
    pub(crate) fn node_state(&mut self, id: NodeId, state: NodeState, detail: &str) -> Result<(), Failure> {
        self.highlighted(&format!("node {id}: "), colour::state(state.as_str()), &format!(" ({detail})"))
    }

    fn shown(&self, text: &str) -> String {
        let text = if self.shows_report { host::reword(text) } else { text.to_owned() };
        if self.is_interactive { printable::line(&text) } else { text }
    }

    /// Prints a note to the standard error, with any passwords hidden and its advice reworded for a host.
    /// With `--json`, the note is a line of JSON.
    pub(crate) fn note(&mut self, text: &str) {
        self.note_with_keys(&host::reword(&printable::without_passwords(text)));
    }

    /// Like `note`, for a remark that `--json` leaves out.
    pub(crate) fn remark(&mut self, text: &str) {
        if !self.is_json() {
            self.note(text);
        }
    }

    /// Like `note`, for a note with users' text, which must not be reworded for a host.
    pub(crate) fn note_with_names(&mut self, text: &str) {
        self.note_with_keys(&printable::without_passwords(text));
    }

    /// Like `note_with_names`, but does not hide passwords. Use it for a note that suggests a command to
    /// paste, in which keys must stay unchanged even if they look like credentials.
    pub(crate) fn note_with_keys(&mut self, text: &str) {
        let line = if self.is_json() {
            printable::json(&serde_json::json!({ "note": text }).to_string())
        } else {
            format!("{}: {}", host::command_name(), printable::line(text))
        };
        writeln!(self.stderr, "{line}").ok();
    }

    /// Prints a value. A pipe or a file gets exactly its bytes. A terminal gets control characters escaped,
    /// and a final line end.
    pub(crate) fn bare(&mut self, bytes: &[u8]) -> Result<(), Failure> {
        if !self.is_interactive {
            return Ok(self.stdout.write_all(bytes)?);
        }
        let text = str::from_utf8(bytes).map_or_else(|_| readable(bytes), printable::lines);
        Ok(writeln!(self.stdout, "{}", text.strip_suffix('\n').unwrap_or(&text))?)
    }

    /// Formats a value for one line of a listing. Only a terminal gets it truncated.
    pub(crate) fn listed(&self, value: &[u8]) -> String {
        if self.is_interactive { cell(value) } else { readable(value) }
    }

    pub(crate) fn json(&mut self, value: &impl Serialize) -> Result<(), Failure> {
        self.json_element(value)?;
        self.line("")
    }

    /// Prints JSON without a line end.
    pub(crate) fn json_element(&mut self, value: &impl Serialize) -> Result<(), Failure> {
        let text = serde_json::to_string(value).expect("what is printed is JSON");
        let text = if self.shows_report { host::reword_json(&text) } else { text };
        let text = if self.is_interactive { printable::json(&text) } else { text };
        Ok(self.stdout.write_all(text.as_bytes())?)
    }

    pub(crate) fn table(
        &mut self,
        header: &[&str],
        rows: impl IntoIterator<Item = Vec<String>>,
    ) -> Result<(), Failure> {
        self.page_of_table(header, rows, true)
    }

    /// Prints some rows of a table that is printed as it arrives. Only the first page gets the header, so
    /// that a script can skip it as the first line.
    pub(crate) fn page_of_table(
        &mut self,
        header: &[&str],
        rows: impl IntoIterator<Item = Vec<String>>,
        is_first: bool,
    ) -> Result<(), Failure> {
        let mut rows = Vec::from_iter(rows);
        if self.shows_report || self.is_interactive {
            rows.iter_mut().flatten().for_each(|cell| *cell = self.shown(cell));
        }
        if rows.iter().flatten().any(|cell| cell.len() > ALIGNED_MAX_BYTES) {
            if is_first {
                self.highlighted("", (STRONG, &header.join("  ")), "")?;
            }
            return rows.iter().try_for_each(|row| Ok(writeln!(self.stdout, "{}", row.join("  "))?));
        }
        let mut widths: Vec<usize> = header.iter().map(|name| width(name)).collect();
        for row in &rows {
            widths.iter_mut().zip(row).for_each(|(widest, cell)| *widest = width(cell).max(*widest));
        }
        if is_first {
            self.highlighted("", (STRONG, &aligned(header, &widths, |_, name| name.into())), "")?;
        }
        for row in &rows {
            let line = aligned(row, &widths, |column, cell| self.colours.cell(header[column], cell));
            writeln!(self.stdout, "{line}")?;
        }
        Ok(())
    }

    pub(crate) fn flush(&mut self) -> Result<(), Failure> {
        Ok(self.stdout.flush()?)
    }

    /// Returns a callback for a library, which prints each of its notes.
    pub(crate) fn notes(&mut self) -> impl FnMut(&str) {
        |text| self.note(text)
    }

    /// Prints an error and its advice to the standard error. A failure to print is ignored, because it cannot
    /// be reported.
    pub(crate) fn error(&mut self, mut body: ErrorBody) {
        body.message = printable::without_passwords_of_arguments(&body.message);
        body.action = printable::without_passwords_of_arguments(&body.action);
        if self.is_json() {
            let text = serde_json::to_string(&ErrorForm { error: body }).expect("an error is JSON");
            writeln!(self.stderr, "{}", printable::json_message(&text)).ok();
        } else {
            let message = format!("{}: {}", host::command_name(), printable::message(&body.message));
            let message = self.colours.err(BAD, &message);
            writeln!(self.stderr, "{message}\n  {}", printable::message(&body.action)).ok();
        }
    }

    /// Reads the file at `path`, or the standard input for `-`. Fails if it has more than `max_bytes`.
    pub(crate) fn read_input(&mut self, path: &Path, max_bytes: usize) -> Result<Vec<u8>, Failure> {
        let mut bytes = Vec::new();
        let mut read = |input: &mut dyn Read| input.take(max_bytes as u64 + 1).read_to_end(&mut bytes);
        let (name, size) = if path == "-" {
            ("standard input".to_owned(), read(self.stdin))
        } else {
            (path.display().to_string(), File::open(path).and_then(|mut file| read(&mut file)))
        };
        match size {
            Err(error) => Err(Failure::bad_input(
                format!("cannot read {name}: {error}"),
                "pass a readable file, or - for standard input",
            )),
            Ok(size) if size > max_bytes => Err(Failure::usage(
                "input_too_large",
                format!("{name} is larger than the limit of {}", ByteSize(max_bytes as u64)),
                "split it over several keys or writes",
            )),
            Ok(_) => Ok(bytes),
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
pub(crate) struct Encoded<T> {
    #[serde(flatten)]
    pub(crate) form: T,
    pub(crate) encoding: Encoding,
}

impl<T> Encoded<T> {
    /// Encodes the keys and values as text if all of them are valid UTF-8, and otherwise as base64.
    pub(crate) fn new(form: impl Fn(Encoding) -> Result<T, FormError>) -> Result<Self, FormError> {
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
pub(crate) struct Leased<T> {
    #[serde(flatten)]
    form: T,
    #[serde(skip_serializing_if = "Option::is_none")]
    lease_hex: Option<String>,
}

impl<T> Leased<T> {
    pub(crate) fn new(form: T, lease: u64) -> Self {
        Self { form, lease_hex: (lease != 0).then(|| format!("{lease:x}")) }
    }
}

pub(crate) fn encoded_kv(kv: &KeyValue) -> Result<Leased<Encoded<KeyValueForm>>, FormError> {
    let form = Encoded::new(|encoding| KeyValueForm::new(kv, encoding, &"kv"))?;
    Ok(Leased::new(form, kv.lease.cast_unsigned()))
}

/// Like [`readable`], but truncates the text after `CELL_MAX_CHARS` characters.
pub(crate) fn cell(bytes: &[u8]) -> String {
    let text = readable(bytes);
    match text.char_indices().nth(CELL_MAX_CHARS) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text,
    }
}
