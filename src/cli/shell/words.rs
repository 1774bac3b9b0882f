//! Splits text typed in the interactive shell into words, and escapes keys so that they can be typed there.
//!
//! Quotes and backslashes work as in a POSIX shell. In addition, `\n`, `\r`, `\t` and `\xNN` denote bytes,
//! both outside quotes and, as in bash, inside `$'…'`. Pipes, redirections and variables are refused, so that
//! a pasted `put k "$X"` does not store the literal text `$X`.
//!
//! The `shlex` crate is not used, because it supports neither these escapes nor finding the start of an
//! unfinished word.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;

use aspen_client::printable::needs_escape;
use data_encoding::HEXLOWER_PERMISSIVE;

use crate::failure::Failure;

/// Typed text, split into commands and words. The last word may be unfinished, as it is during Tab
/// completion.
#[derive(Default)]
pub(super) struct Typed {
    /// The commands of earlier lines, if several were pasted.
    commands: Vec<Vec<OsString>>,
    /// The finished words of the last line.
    pub(super) words: Vec<OsString>,
    /// The possibly unfinished word at the end of the text: the byte offset at which it starts, and its
    /// unescaped bytes. `None` if the text ends between words.
    pub(super) last: Option<(usize, Vec<u8>)>,
    mistake: Option<&'static str>,
}

impl Typed {
    pub(super) fn scan(text: &str) -> Self {
        let mut typed = Self::default();
        let mut quote = None;
        let mut rest = text.as_bytes();
        while let Some(&byte) = rest.split_off_first() {
            let offset = text.len() - rest.len() - 1;
            match (quote, byte) {
                (None, b'\n') => typed.end_command(),
                (None, b' ' | b'\t' | b'\r') => typed.end_word(),
                (None, b'\\') if rest.starts_with(b"\n") => rest = &rest[1..],
                (None, b'$') if rest.starts_with(b"'") => {
                    (quote, rest) = (Some(b'$'), &rest[1..]);
                    typed.push(offset, None);
                }
                (Some(b'$'), b'\'') => quote = None,
                (Some(b'$'), b'\\') if rest.first().is_some_and(|next| !br#"nrtx\'""#.contains(next)) => {
                    typed.mistake = Some("this shell does not support that escape sequence");
                }
                (None | Some(b'$'), b'\\') => {
                    let byte = unescape(&mut rest);
                    match byte {
                        None => typed.mistake = Some("an escape sequence is incomplete"),
                        Some(0) => typed.mistake = Some("an argument cannot contain a zero byte"),
                        Some(_) => {}
                    }
                    typed.push(offset, byte);
                }
                (None, b'\'' | b'"') => {
                    quote = Some(byte);
                    typed.push(offset, None);
                }
                (Some(open @ (b'\'' | b'"')), _) if byte == open => quote = None,
                (Some(b'"'), b'\\') if matches!(rest, [b'"' | b'\\' | b'$' | b'`', ..]) => {
                    typed.push(offset, rest.split_off_first().copied());
                }
                (None, b'#') if typed.last.is_none() => {
                    rest = &rest[rest.iter().position(|byte| *byte == b'\n').unwrap_or(rest.len())..];
                }
                (None, b'<' | b'>' | b'|' | b';' | b'&') | (None | Some(b'"'), b'$' | b'`') => {
                    typed.mistake = Some("this shell has no pipes, redirections or variables");
                    typed.push(offset, Some(byte));
                }
                _ => typed.push(offset, Some(byte)),
            }
        }
        typed.mistake = typed.mistake.or(quote.map(|_| "a quote is not closed"));
        typed
    }

    fn push(&mut self, offset: usize, byte: Option<u8>) {
        self.last.get_or_insert((offset, Vec::new())).1.extend(byte);
    }

    fn end_word(&mut self) {
        // Drop `aspen` if it is the first word, because commands that are copied from documents and error
        // messages begin with it.
        let word = self.last.take().filter(|(_, word)| !self.words.is_empty() || word != b"aspen");
        self.words.extend(word.map(|(_, word)| OsString::from_vec(word)));
    }

    fn end_command(&mut self) {
        self.end_word();
        if !self.words.is_empty() {
            self.commands.push(std::mem::take(&mut self.words));
        }
    }
}

/// Removes the escape sequence after a backslash from `rest`, and returns its byte.
fn unescape(rest: &mut &[u8]) -> Option<u8> {
    match *rest.split_off_first()? {
        b'n' => Some(b'\n'),
        b'r' => Some(b'\r'),
        b't' => Some(b'\t'),
        b'x' => HEXLOWER_PERMISSIVE.decode(rest.split_off(..rest.len().min(2))?).ok()?.pop(),
        byte => Some(byte),
    }
}

/// Splits `text` into commands, one per non-empty line, and each command into words. Fails on invalid quoting
/// or unsupported shell syntax.
pub(super) fn commands(text: &str) -> Result<Vec<Vec<OsString>>, Failure> {
    let mut typed = Typed::scan(text);
    typed.end_command();
    let Some(mistake) = typed.mistake else { return Ok(typed.commands) };
    Err(Failure::usage(
        "bad_quoting",
        format!("{mistake}; nothing was run"),
        r"put a backslash before a special character, as in \' or \$, and write other bytes as \x01 to \xff",
    ))
}

/// Escapes `bytes` so that the interactive shell reads them back as a single word. The result contains no
/// control characters.
pub(super) fn escape(bytes: &[u8]) -> String {
    let mut word = String::new();
    for chunk in bytes.utf8_chunks() {
        for character in chunk.valid().chars() {
            match character {
                ' ' | '\'' | '"' | '\\' | '#' | '<' | '>' | '|' | ';' | '&' | '$' | '`' => {
                    word.extend(['\\', character]);
                }
                _ if needs_escape(character) => {
                    word.extend(character.to_string().as_bytes().escape_ascii().map(char::from));
                }
                _ => word.push(character),
            }
        }
        word.extend(chunk.invalid().escape_ascii().map(char::from));
    }
    word
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quotes_hold_blanks_and_line_ends() {
        let text = "aspen put 'a b\\n' \"c\\\"\nd\"\n\nput \\\n aspen ''";
        assert_eq!(commands(text).unwrap(), [["put", "a b\\n", "c\"\nd"], ["put", "aspen", ""]]);
    }

    #[test]
    fn syntax_of_other_shells_is_not_taken_for_data() {
        for text in ["put k \"$X\"", "put k `date`", "put k <file", "del a;b", "get k|jq"] {
            assert!(commands(text).is_err(), "{text}");
        }
        assert_eq!(commands("put a#b '$X' # it's kept\n# del a").unwrap(), [["put", "a#b", "$X"]]);
    }

    #[test]
    fn unfinished_word_can_be_completed_and_cannot_be_run() {
        for text in ["get 'a b", "get \"a b", r"get a\ b\", r"get a\ b\x", r"get a\ b\x1"] {
            assert_eq!(Typed::scan(text).last, Some((4, b"a b".to_vec())), "{text}");
            assert!(commands(text).is_err(), "{text}");
        }
    }

    #[test]
    fn escaped_key_has_no_control_characters_and_is_read_back() {
        for key in (1..=u8::MAX).flat_map(|first| (1..=u8::MAX).map(move |second| vec![first, second])) {
            let word = escape(&key);
            assert!(!word.contains(char::is_control), "{word:?}");
            assert_eq!(commands(&word).unwrap(), [[OsString::from_vec(key)]]);
        }
    }
}
