//! `ParseError`, which says where a parser has stopped and what it expected there.
//!
//! The errors of serde, and of the parsers for JSON and TOML, quote the input. The input can be a secret, or
//! have many megabytes, so such an error passes through this module before it is shown.
//!
//! # Invariants
//!
//! A message has no value of the input. It has the name of a field only if that is spelled like a name.

use std::fmt;

/// The longest reason that is kept. It is enough for the list of fields that any object expects.
const REASON_MAX_BYTES: usize = 1_024;

/// The longest name of a field that is shown. Every setting has a shorter one.
const NAME_MAX_BYTES: usize = 48;

/// The longest word in a name that is shown. Every token is longer.
const WORD_MAX_BYTES: usize = 15;

/// Why a text cannot be parsed, and where.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub struct ParseError {
    reason: String,
    /// The line, from 1. It is 0 if the parser gives no position.
    pub line: usize,
    /// The column, from 1.
    pub column: usize,
}

impl ParseError {
    /// The error of a parser that has stopped with `message` at the byte `offset` of `text`.
    pub fn at(text: &str, offset: usize, message: &str) -> Self {
        let before = &text[..text.floor_char_boundary(offset)];
        let column = before.chars().rev().take_while(|c| *c != '\n').count() + 1;
        Self { reason: without_input(message), line: before.split('\n').count(), column }
    }
}

impl From<serde_json::Error> for ParseError {
    fn from(error: serde_json::Error) -> Self {
        let (line, column, message) = (error.line(), error.column(), error.to_string());
        let message = message.strip_suffix(&format!(" at line {line} column {column}")).unwrap_or(&message);
        Self { reason: without_input(message), line, column }
    }
}

impl fmt::Display for ParseError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self { reason, line: 0, .. } => f.write_str(reason),
            Self { reason, line, column } => write!(f, "{reason} at line {line} column {column}"),
        }
    }
}

/// Removes the quoted input from a parser's message. serde offers only the finished message, in the form
/// `PROBLEM INPUT, expected …`. Aspen's own types refuse a text with `'INPUT' is not …`.
pub fn without_input(message: &str) -> String {
    // Search from the end, because the input may contain the same words.
    let end = message.rfind(", expected ").max(message.rfind(", there are no "));
    let (found, expected) = message.split_at(end.unwrap_or(message.len()));
    let mut reason = if let Some(name) = found.strip_prefix("unknown field `") {
        format!("unknown field `{}`{expected}", shown_name(name.strip_suffix('`').unwrap_or(name)))
    } else if ["invalid type: ", "invalid value: ", "unknown variant "].iter().any(|it| found.starts_with(it))
    {
        format!("{}{expected}", found.split(['`', '"']).next().unwrap_or_default().trim_end())
    } else if message.starts_with(['\'', '"']) {
        let end = message.rfind("' is not ").max(message.rfind("\" is not "));
        format!("the value{}", end.map_or(" is invalid", |quote| &message[quote + 1..]))
    } else {
        message.to_owned()
    };
    reason.truncate(reason.floor_char_boundary(REASON_MAX_BYTES));
    reason
}

/// Returns the name of an unknown field or setting if it consists of short words, and otherwise `…`. A file
/// that was passed by mistake can have a secret in the place of a name.
pub fn shown_name(name: &str) -> &str {
    let is_word = |word: &str| {
        let letters = word.strip_suffix(|c: char| c.is_ascii_digit()).unwrap_or(word);
        word.len() <= WORD_MAX_BYTES && letters.bytes().all(|byte| byte.is_ascii_alphabetic())
    };
    if name.len() <= NAME_MAX_BYTES && name.split(['_', '-', '.', ' ']).all(is_word) { name } else { "…" }
}

#[cfg(test)]
mod tests {
    use aspen_model::PublicKey;
    use serde::Deserialize;
    use serde_json::json;

    use super::*;

    const SECRET: &str = "Zk3m9QpLx7Vb2NcR8tYw4HsJ6dFg1AeU5iOo0KzXqWE=";

    #[derive(Debug, Deserialize)]
    #[serde(deny_unknown_fields, rename_all = "lowercase")]
    #[expect(dead_code, reason = "only the errors are read")]
    enum Body {
        Count(u8),
        Member { key: PublicKey },
        Range { from: u8 },
    }

    fn error(json: &str) -> String {
        ParseError::from(serde_json::from_str::<Body>(json).unwrap_err()).to_string()
    }

    #[test]
    fn a_json_error_says_what_was_expected_and_quotes_no_input() {
        let misleading = format!("a`\", expected {SECRET}' is not {SECRET} at line 9 column 9");
        for text in [SECRET, &misleading, &SECRET.repeat(100_000)] {
            for (json, reason) in [
                (json!({ "count": text }), "invalid type: string, expected u8"),
                (json!({ "count": 123_456 }), "invalid value: integer, expected u8"),
                (json!({ "count": 0.5 }), "invalid type: floating point, expected u8"),
                (
                    json!({ "member": { "key": text } }),
                    "the value is not a public key: it must be 64 hex digits",
                ),
                (json!({ "range": { text: 1 } }), "unknown field `…`, expected `from`"),
                (json!({ "range": { "form": text } }), "unknown field `form`, expected `from`"),
                (json!(text), "unknown variant, expected one of `count`, `member`, `range`"),
            ] {
                let error = error(&format!("\n{json}"));
                let column = error.strip_prefix(&format!("{reason} at line 2 column "));
                assert!(column.is_some_and(|column| column.parse::<usize>().is_ok()), "{error}");
            }
        }
        assert_eq!(error(&format!("\n  {SECRET}")), "expected value at line 2 column 3");
    }

    #[test]
    fn a_column_counts_characters() {
        let error = ParseError::at("a = 1\r\nä = = 2", 12, "expected a value");
        assert_eq!(error.to_string(), "expected a value at line 2 column 5");
    }

    #[test]
    fn only_a_name_that_consists_of_words_is_shown() {
        for name in ["putt", "modRevision", "storage_options.checkpoint_interval_m", "ipv6", "NODE_ID"] {
            assert_eq!(shown_name(name), name);
        }
        for secret in [SECRET, "7ab6271e-ca92-46c2-865a-39464a5ce2dd", "correcthorsebattery"] {
            assert_eq!(shown_name(secret), "…");
        }
    }
}
