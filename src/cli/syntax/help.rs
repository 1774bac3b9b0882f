//! Wraps the help for a terminal. clap's own wrapping would break the examples, and leave the paragraphs
//! ragged.

use crate::host;

/// The width of a terminal that has not been resized.
const WIDTH_COLUMNS: usize = 80;

/// A description that would begin right of this column has too little space, and moves below its flag.
const INDENT_MAX_COLUMNS: usize = 44;

/// The indentation of a description below its flag, as in clap's long help.
const BELOW_FLAG_COLUMNS: usize = 10;

/// Wraps the help that clap has rendered. Examples continue after a backslash, so that they can be pasted.
pub(crate) fn fit(help: &str) -> Vec<String> {
    let is_prose = |line: &str| !line.is_empty() && !line.starts_with(' ');
    let mut fitted = Vec::new();
    let mut lines = help.lines().peekable();
    while let Some(line) = lines.next() {
        let is_example = [host::command_name(), "aspen-node"]
            .iter()
            .any(|program| !is_prose(line) && line.trim_start().starts_with(&format!("{program} ")));
        if line.starts_with("    \"") || width(line) <= WIDTH_COLUMNS {
            fitted.push(line.to_owned());
        } else if is_example {
            fitted.extend(wrap_example(line));
        } else if is_prose(line) {
            let mut paragraph = vec![line];
            while let Some(next) = lines.next_if(|next| is_prose(next)) {
                paragraph.push(next);
            }
            fitted.extend(wrap("", &paragraph.join(" ")));
        } else {
            fitted.extend(wrap_row(line));
        }
    }
    fitted
}

/// Breaks a shell command before its flags.
fn wrap_example(example: &str) -> Vec<String> {
    let mut parts = example.split(" --");
    let mut lines = Vec::new();
    let mut line = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        if width(&format!("{line} --{part} \\")) > WIDTH_COLUMNS {
            lines.push(format!("{line} \\"));
            line = " ".repeat(3);
        }
        line.push_str(" --");
        line.push_str(part);
    }
    lines.push(line);
    lines
}

/// Wraps an indented line. If it has a name and a description, two or more spaces separate them.
fn wrap_row(line: &str) -> Vec<String> {
    let row = line.trim_start();
    let description = row.split_once("  ").map_or(row, |(_, rest)| rest.trim_start());
    let name = &line[..line.len() - description.len()];
    if width(name) <= INDENT_MAX_COLUMNS {
        return wrap(name, description);
    }
    let mut lines = vec![name.trim_end().to_owned()];
    lines.extend(wrap(&" ".repeat(BELOW_FLAG_COLUMNS), description));
    lines
}

/// Wraps `text` after `start`, and indents the further lines by the width of `start`.
fn wrap(start: &str, text: &str) -> Vec<String> {
    let mut words = text.split_whitespace();
    let mut lines = Vec::new();
    let mut line = format!("{start}{}", words.next().unwrap_or_default());
    for word in words {
        if width(&line) + 1 + width(word) > WIDTH_COLUMNS {
            lines.push(line);
            line = " ".repeat(width(start));
        } else {
            line.push(' ');
        }
        line.push_str(word);
    }
    lines.push(line);
    lines
}

fn width(text: &str) -> usize {
    text.chars().count()
}
