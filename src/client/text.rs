//! Decodes and cleans up text files as editors, mail programs and Windows save them, for example in UTF-16 or
//! with a byte order mark.
//!
//! Every text file from an operator is read through this module. The result is the same as for plain UTF-8,
//! or an error that names the cause. Keys and values of the store are bytes, and must never pass through this
//! module.
//!
//! # Invariants
//!
//! No error quotes the text, which may be a secret.

use std::borrow::Cow;
use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use serde::de::{DeserializeOwned, Error as _};

#[cfg(test)]
mod tests;

/// The opening and closing quotes that may surround a pasted secret, including the curly quotes of word
/// processors.
const QUOTES: [(char, char); 5] = [('"', '"'), ('\'', '\''), ('`', '`'), ('“', '”'), ('‘', '’')];

/// Why bytes cannot be decoded as text.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum EncodingError {
    /// The bytes are not valid UTF-8. They may be in a legacy encoding such as Latin-1, or be binary data.
    #[error("line {line} is not valid UTF-8, and may be Latin-1; save it as UTF-8")]
    NotUtf8 {
        /// The number of the first line that is not valid UTF-8, counted from 1.
        line: usize,
    },
    /// The bytes begin as UTF-16, but are truncated or continue in another encoding.
    #[error("it begins as UTF-16, but is not valid UTF-16; save it as UTF-8")]
    NotUtf16,
    /// The bytes are UTF-32, which is not supported.
    #[error("it is encoded as UTF-32; save it as UTF-8")]
    Utf32,
}

/// Reads a text file, which may be a pipe, and decodes it as [`decode`] does.
///
/// # Errors
/// The system's error; `FileTooLarge` above `max_bytes`; or `InvalidData` with an [`EncodingError`].
pub fn read(path: &Path, max_bytes: u64) -> io::Result<String> {
    let bytes = read_bytes(path, max_bytes)?;
    decode(&bytes).map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))
}

pub(crate) fn read_bytes(path: &Path, max_bytes: u64) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    if File::open(path)?.take(max_bytes.saturating_add(1)).read_to_end(&mut bytes)? as u64 > max_bytes {
        let reason = format!("it is larger than {max_bytes} bytes");
        return Err(io::Error::new(io::ErrorKind::FileTooLarge, reason));
    }
    Ok(bytes)
}

/// Decodes UTF-8 or UTF-16, with or without a byte order mark.
///
/// # Errors
/// The bytes are in another encoding.
pub fn decode(bytes: &[u8]) -> Result<String, EncodingError> {
    validate(&to_utf8(bytes)?).map(str::to_owned)
}

fn validate(bytes: &[u8]) -> Result<&str, EncodingError> {
    str::from_utf8(bytes).map_err(|error| EncodingError::NotUtf8 {
        line: bytes[..error.valid_up_to()].split(|byte| *byte == b'\n').count(),
    })
}

/// Converts UTF-16 to UTF-8, and removes any byte order mark. Input that is neither UTF-16 nor UTF-32 is
/// borrowed, without a check that it is valid UTF-8.
///
/// # Errors
///
/// The bytes are UTF-32, or invalid UTF-16.
pub fn to_utf8(bytes: &[u8]) -> Result<Cow<'_, [u8]>, EncodingError> {
    // If there is no byte order mark, detect the encoding from the zero bytes that pad a leading ASCII
    // character in UTF-16 and UTF-32. UTF-8 text has no zero bytes.
    match bytes {
        [0xef, 0xbb, 0xbf, rest @ ..] => Ok(rest.into()),
        [0xff, 0xfe, 0, 0, ..]
        | [0, 0, 0xfe, 0xff, ..]
        | [1..=0x7f, 0, 0, 0, ..]
        | [0, 0, 0, 1..=0x7f, ..] => Err(EncodingError::Utf32),
        [0xff, 0xfe, rest @ ..] => from_utf16(rest, u16::from_le_bytes),
        [0xfe, 0xff, rest @ ..] => from_utf16(rest, u16::from_be_bytes),
        [1..=0x7f, 0, ..] => from_utf16(bytes, u16::from_le_bytes),
        [0, 1..=0x7f, ..] => from_utf16(bytes, u16::from_be_bytes),
        _ => Ok(bytes.into()),
    }
}

fn from_utf16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> Result<Cow<'static, [u8]>, EncodingError> {
    let (pairs, []) = bytes.as_chunks() else { return Err(EncodingError::NotUtf16) };
    let text: Result<String, _> = char::decode_utf16(pairs.iter().copied().map(unit)).collect();
    text.map(|text| text.into_bytes().into()).map_err(|_| EncodingError::NotUtf16)
}

fn is_blank(c: char) -> bool {
    c.is_whitespace() || matches!(c, '\u{200b}'..='\u{200f}' | '\u{2060}' | '\u{feff}')
}

/// The lines that are not empty, without the white space and invisible characters around them.
pub fn lines(text: &str) -> impl Iterator<Item = &str> + Clone {
    text.split(['\r', '\n']).map(|line| line.trim_matches(is_blank)).filter(|line| !line.is_empty())
}

/// Like [`lines`], but without comments, which are lines that begin with `#`.
pub fn content_lines(text: &str) -> impl Iterator<Item = &str> + Clone {
    lines(text).filter(|line| !line.starts_with('#'))
}

/// Returns the secrets in a file with one secret on each line, such as a file of tokens. A secret may contain
/// any character.
///
/// Lines that begin with `#` are normally skipped as comments. But a generated secret can begin with `#`, so
/// if every line begins with `#` and looks like a generated secret, all lines are returned.
pub fn secret_lines(text: &str) -> Vec<&str> {
    if lines(text).all(|line| line.starts_with('#') && looks_generated(line)) {
        return lines(text).collect();
    }
    content_lines(text).collect()
}

/// Whether a line looks like a generated secret. It must have no space. When it is split at `-`, `_` and `.`,
/// some part must be at least 10 bytes long and contain a digit.
fn looks_generated(line: &str) -> bool {
    let is_no_word = |part: &str| part.len() >= 10 && part.contains(|c: char| c.is_ascii_digit());
    !line.contains(is_blank) && line.split(['-', '_', '.']).any(is_no_word)
}

/// Whether the text is in a pair of quotes.
pub fn is_quoted(text: &str) -> bool {
    unquoted(text).is_some()
}

fn unquoted(text: &str) -> Option<&str> {
    QUOTES.iter().find_map(|&(open, close)| text.strip_prefix(open)?.strip_suffix(close))
}

/// Cleans up a pasted cryptographic key or join ticket in hex or base32, so that it reads as Aspen printed
/// it. Removes comment lines, line breaks, spaces and surrounding quotes, and converts it to lower case.
pub fn encoded_word(text: &str) -> String {
    let word: String = content_lines(text).flat_map(str::chars).filter(|c| !is_blank(*c)).collect();
    unquoted(&word).unwrap_or(&word).to_ascii_lowercase()
}

/// Finds the first non-ASCII character in `text` that is invisible or looks like an ASCII character. Returns
/// a message that names the character and says how to fix it.
pub fn lookalike(text: &str) -> Option<String> {
    text.chars().find_map(describe_lookalike)
}

fn describe_lookalike(c: char) -> Option<String> {
    let (name, action) = match c {
        _ if c.is_ascii() => return None,
        '\u{a0}' | '\u{2007}' | '\u{202f}' => ("a no-break space", "replace it with a plain space"),
        _ if c.is_whitespace() => ("a typographic space", "replace it with a plain space"),
        '\u{feff}' => ("a byte order mark", "delete it"),
        _ if is_blank(c) || c == '\u{ad}' => ("an invisible character", "delete it"),
        '\u{2018}'..='\u{201f}' | '«' | '»' => ("a typographic quote", "replace it with a straight quote"),
        '\u{2010}'..='\u{2015}' | '\u{2212}' => ("a typographic dash", "replace it with a hyphen"),
        _ => return None,
    };
    Some(format!("{name} (U+{:04X}); {action}", u32::from(c)))
}

/// Parses JSON in any encoding that [`to_utf8`] takes.
///
/// # Errors
/// The parser's error, as [`explain_json`] returns it.
pub fn from_json<T: DeserializeOwned>(bytes: &[u8]) -> serde_json::Result<T> {
    // If the bytes cannot be converted to UTF-8, parse them unchanged. The JSON parser then fails with an
    // error that includes the position.
    let json = to_utf8(bytes).unwrap_or(Cow::Borrowed(bytes));
    serde_json::from_slice(&json).map_err(|error| explain_json(&json, error))
}

/// Adds an explanation to a syntax error in `json`, if the error was caused by the text's encoding or by a
/// [`lookalike`] character.
pub fn explain_json(json: &[u8], error: serde_json::Error) -> serde_json::Error {
    if !error.is_syntax() {
        return error;
    }
    let cause = match to_utf8(json).and_then(|_| validate(json)) {
        Err(encoding) => Some(encoding.to_string()),
        // Look at the character where the parser stopped. The error's line and column start at 1, and the
        // column counts bytes.
        Ok(text) => (text.split('\n').nth(error.line().saturating_sub(1)))
            .and_then(|line| line.get(error.column().checked_sub(1)?..)?.chars().next())
            .and_then(describe_lookalike)
            .map(|found| format!("found {found}")),
    };
    match cause {
        // `custom` parses the line and column from the end of the message, so the parser's error must come
        // last.
        Some(cause) => serde_json::Error::custom(format!("{cause}. The parser reports: {error}")),
        None => error,
    }
}
