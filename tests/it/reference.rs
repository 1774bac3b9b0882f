//! Generates the pages in `docs/reference/` and `aspen.example.toml` from the code, and fails if one is
//! stale.
//!
//! ```text
//! ASPEN_WRITE_REFERENCE=1 cargo test --test it reference::
//! ```
//!
//! That command rewrites them. The prose of a page is in its template, beside its module. A placeholder in
//! double braces is either a part that the module generates, or an expression of constants such as
//! `{{REQUEST_MAX_BYTES}}`.

mod cli;
mod configuration;
mod constants;
mod errors;
mod findings;
mod metrics;
mod snapshots;
mod source;

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

const ROOT: &str = env!("CARGO_MANIFEST_DIR");

/// Compares a file with its generated text, or rewrites it on request.
#[track_caller]
fn assert_current(name: &str, generated: &str) {
    let path = Path::new(ROOT).join(name);
    if std::env::var_os("ASPEN_WRITE_REFERENCE").is_some_and(|value| value == "1") {
        fs::write(&path, generated).unwrap();
    }
    let stored = fs::read_to_string(&path).unwrap_or_default();
    let line = stored.lines().zip(generated.lines()).take_while(|(a, b)| a == b).count();
    assert!(
        stored == generated,
        "{name} is stale from line {} on. Run `ASPEN_WRITE_REFERENCE=1 cargo test --test it reference::`\n\
         stored:    {}\ngenerated: {}",
        line + 1,
        stored.lines().nth(line).unwrap_or_default(),
        generated.lines().nth(line).unwrap_or_default(),
    );
}

/// Fills the placeholders of a template, and compares the result with the page of that name.
#[track_caller]
fn assert_page(name: &str, template: &str, parts: &[(&str, String)]) {
    let mut page = format!(
        "<!-- Generated from the code and tests/it/reference/{name}. To update it, run\n     \
         ASPEN_WRITE_REFERENCE=1 cargo test --test it reference:: -->\n\n"
    );
    let mut rest = template;
    while let Some((before, after)) = rest.split_once("{{") {
        let (placeholder, after) = after.split_once("}}").expect("a placeholder is closed");
        page += before;
        match parts.iter().find(|(part, _)| *part == placeholder) {
            Some((_, text)) => page += text.trim_end(),
            None => page += &constants::show(placeholder),
        }
        rest = after;
    }
    assert_current(&format!("docs/reference/{name}"), &(page + rest));
}

/// Fails unless a page describes exactly what the code has.
#[track_caller]
fn assert_complete(what: &str, described: &BTreeSet<String>, in_code: &BTreeSet<String>) {
    let missing: Vec<_> = in_code.difference(described).collect();
    let gone: Vec<_> = described.difference(in_code).collect();
    assert!(missing.is_empty(), "{what} without a description: {missing:?}");
    assert!(gone.is_empty(), "{what} that are described, but not in the code: {gone:?}");
}

/// Words as a list of code spans.
fn spans(words: impl IntoIterator<Item = impl AsRef<str>>) -> String {
    words.into_iter().map(|word| format!("`{}`", word.as_ref())).collect::<Vec<_>>().join(", ")
}

/// The code spans in the first cell of a table's row. Other lines have none.
fn row_names(line: &str) -> impl Iterator<Item = String> {
    let cell = line.strip_prefix("| ").and_then(|cells| cells.split(" | ").next()).unwrap_or_default();
    cell.split('`').skip(1).step_by(2).map(str::to_owned)
}

#[test]
fn limits_page_is_current() {
    assert_page("limits.md", include_str!("reference/limits.md"), &[]);
}
