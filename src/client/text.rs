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

use encoding_rs::{Encoding, UTF_8};
use serde::de::DeserializeOwned;

use crate::parse_error::ParseError;

#[cfg(test)]
mod tests;

/// The opening and closing quotes that may surround a pasted secret, including the curly quotes of word
/// processors.
const QUOTES: [(char, char); 5] = [('"', '"'), ('\'', '\''), ('`', '`'), ('“', '”'), ('‘', '’')];

/// Reads a text file, which may be a pipe, and decodes it as [`decode`] does.
///
/// # Errors
/// The system's error; `FileTooLarge` above `max_bytes`; or `InvalidData` with a [`ParseError`].
pub fn read(path: &Path, max_bytes: u64) -> io::Result<String> {
    let mut bytes = Vec::new();
    if File::open(path)?.take(max_bytes.saturating_add(1)).read_to_end(&mut bytes)? as u64 > max_bytes {
        let reason = format!("it is larger than {max_bytes} bytes");
        return Err(io::Error::new(io::ErrorKind::FileTooLarge, reason));
    }
    decode(&bytes).map(Cow::into_owned).map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))
}

/// Decodes UTF-8, or UTF-16 that begins with a byte order mark, and removes such a mark.
///
/// # Errors
/// The bytes are invalid, or have a NUL character. UTF-16 without a mark has those, and so has UTF-32.
pub fn decode(bytes: &[u8]) -> Result<Cow<'_, str>, ParseError> {
    let (encoding, mark_bytes) = Encoding::for_bom(bytes).unwrap_or((UTF_8, 0));
    let bytes = &bytes[mark_bytes..];
    // Stop before invalid UTF-8, because its replacement characters would take three times its memory.
    let end = if encoding == UTF_8 { Encoding::utf8_valid_up_to(bytes) } else { bytes.len() };
    let (text, is_malformed) = encoding.decode_without_bom_handling(&bytes[..end]);
    let reason = "it must be saved as UTF-8, or as UTF-16 with a byte order mark, but has other bytes";
    let invalid = if is_malformed { text.find(['\0', char::REPLACEMENT_CHARACTER]) } else { text.find('\0') };
    match invalid.or((end < bytes.len()).then_some(text.len())) {
        Some(offset) => Err(ParseError::at(&text, offset, reason)),
        None => Ok(text),
    }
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

/// Parses the JSON in a file's bytes, which are decoded as [`decode`] does.
///
/// # Errors
/// The bytes are not text, or not the JSON of a `T`.
pub fn from_json<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, ParseError> {
    Ok(serde_json::from_str(&decode(bytes)?)?)
}
