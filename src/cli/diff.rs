//! Prints the difference between two values, for `--diff`.
//!
//! # Invariants
//!
//! A printed line of a value cannot be mistaken for a line that names a key, because it begins with a diff
//! marker such as `+` or `-` and its text is escaped. The text is escaped even if the output is a pipe,
//! because piped output often ends up in a log.

use std::time::{Duration, Instant};

use anstyle::Style;
use aspen_client::printable;
use similar::{Algorithm, ChangeTag};

use crate::colour::{BAD, FAINT, GOOD};
use crate::error::CliError;
use crate::output::Terminal;

/// Unchanged lines that are shown on each side of a change, as by `diff -u`.
const CONTEXT_COUNT: usize = 3;

/// Time limit for finding the shortest diff. After it, the remaining old lines are shown as removed and the
/// remaining new lines as added. That diff is still correct, only longer.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(1);

/// Prints the difference between two values. `None` means that the key does not exist on that side.
pub(crate) fn print(
    terminal: &mut Terminal<'_>,
    old: Option<&[u8]>,
    new: Option<&[u8]>,
) -> Result<(), CliError> {
    rows(old, new).iter().try_for_each(|(style, text)| terminal.highlighted("", (*style, text), ""))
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
            let style = match change.tag() {
                ChangeTag::Equal => Style::new(),
                ChangeTag::Delete => BAD,
                ChangeTag::Insert => GOOD,
            };
            let line = change.value();
            let text = str::from_utf8(line).map_or_else(|_| line.escape_ascii().to_string(), printable::line);
            rows.push((style, format!("{}{text}", change.tag())));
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
