//! Prints the difference between two values, for `--diff`.
//!
//! # Invariants
//!
//! A printed line of a value cannot be mistaken for a line that names a key, because it begins with a diff
//! marker such as `+` or `-` and its text is escaped. The text is escaped even if the output is a pipe,
//! because piped output often ends up in a log.

mod fields;

use std::time::{Duration, Instant};

use anstyle::Style;
use aspen_client::printable;
use similar::{Algorithm, ChangeTag};

use crate::failure::Failure;
use crate::terminal::Terminal;
use crate::terminal::colour::{BAD, FAINT, GOOD};

/// Unchanged lines that are shown on each side of a change, as by `diff -u`.
const CONTEXT_COUNT: usize = 3;

/// Time limit for finding the shortest diff. After it, the remaining old lines are shown as removed and the
/// remaining new lines as added. That diff is still correct, only longer.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(1);

/// Prints the difference between two values. `None` means that the key does not exist on that side. A pipe
/// gets the changed lines even of JSON, because scripts read them.
pub(crate) fn print(
    terminal: &mut Terminal<'_>,
    old: Option<&[u8]>,
    new: Option<&[u8]>,
) -> Result<(), Failure> {
    if terminal.is_interactive {
        print_fields(terminal, old, new)
    } else {
        print_rows(terminal, &rows(old, new))
    }
}

/// Prints the changed fields if both values are JSON, and otherwise the changed lines.
pub(crate) fn print_fields(
    terminal: &mut Terminal<'_>,
    old: Option<&[u8]>,
    new: Option<&[u8]>,
) -> Result<(), Failure> {
    let fields = old.zip(new).map(|(old, new)| fields::changed(old, new)).unwrap_or_default();
    if fields.is_empty() {
        return print_rows(terminal, &rows(old, new));
    }
    print_rows(terminal, &Vec::from_iter(fields.iter().map(|(tag, text)| row(*tag, text.as_bytes()))))
}

fn print_rows(terminal: &mut Terminal<'_>, rows: &[(Style, String)]) -> Result<(), Failure> {
    rows.iter().try_for_each(|(style, text)| terminal.highlighted("", (*style, text), ""))
}

fn row(tag: ChangeTag, line: &[u8]) -> (Style, String) {
    let style = match tag {
        ChangeTag::Equal => Style::new(),
        ChangeTag::Delete => BAD,
        ChangeTag::Insert => GOOD,
    };
    let text = str::from_utf8(line).map_or_else(|_| line.escape_ascii().to_string(), printable::line);
    (style, format!("{tag}{text}"))
}

fn rows(old: Option<&[u8]>, new: Option<&[u8]>) -> Vec<(Style, String)> {
    if old == new {
        return vec![(FAINT, "@@ the same value, with another lease".to_owned())];
    }
    let [old, new] = [old, new].map(|value| value.map(lines).unwrap_or_default());
    let deadline = Instant::now() + SEARCH_TIMEOUT;
    let edits = similar::capture_diff_slices_deadline(Algorithm::Myers, &old, &new, Some(deadline));
    let mut rows = Vec::new();
    for hunk in similar::group_diff_ops(edits, CONTEXT_COUNT) {
        let skipped = hunk[0].old_range().start;
        rows.extend((skipped > 0).then(|| (FAINT, format!("@@ line {}", skipped + 1))));
        for change in hunk.iter().flat_map(|edit| edit.iter_changes(&old, &new)) {
            rows.push(row(change.tag(), change.value()));
        }
    }
    rows
}

/// Splits a value into lines. A binary value is one line. Text that ends with a line feed gets an empty last
/// line, so that the line feed shows in the difference.
fn lines(value: &[u8]) -> Vec<&[u8]> {
    if str::from_utf8(value).is_ok() { value.split(|byte| *byte == b'\n').collect() } else { vec![value] }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shown(old: Option<&[u8]>, new: Option<&[u8]>) -> Vec<String> {
        rows(old, new).into_iter().map(|(_, text)| text).collect()
    }

    #[test]
    fn changed_lines_come_with_their_neighbours() {
        let old: String = (1..=20).map(|number| format!("{number}\n")).collect();
        let new = old.replace("\n6\n", "\nsix\n");
        assert_eq!(
            shown(Some(old.as_bytes()), Some(new.trim_end().as_bytes())).join("|"),
            "@@ line 3| 3| 4| 5|-6|+six| 7| 8| 9|@@ line 18| 18| 19| 20|-"
        );
    }

    #[test]
    fn absent_empty_and_equal_values_are_distinguished() {
        assert_eq!(shown(None, Some(b"")), ["+"]);
        assert_eq!(shown(Some(b"a\nb"), None), ["-a", "-b"]);
        assert_eq!(shown(Some(b"a"), Some(b"a")), ["@@ the same value, with another lease"]);
    }

    #[test]
    fn bytes_and_control_characters_stay_text() {
        let text = "é\x1b[2J\r\n\u{202e}";
        assert_eq!(
            shown(Some(b"\xff\n\0"), Some(text.as_bytes())),
            [r"-\xff\n\x00", r"+é\x1b[2J\r", r"+\xe2\x80\xae"]
        );
    }
}
