//! Makes untrusted text from users and servers safe to print, by escaping it and hiding passwords. This is
//! done where text is written to a terminal or a log, so code that builds a message need not do it.
//!
//! # Invariants
//!
//! - Escaped text cannot move the cursor, send a command to a terminal, or reorder the text around it.
//! - Escaping text a second time does not change it. Backslashes are not escaped, so the result is for people
//!   and not for parsers.

mod passwords;
mod paths;

pub use self::passwords::{
    address_without_password, without_passwords, without_passwords_of, without_passwords_of_arguments,
};
pub use self::paths::{may_be_secret, secret_path};

/// Maximum number of characters that an error message quotes from a server's response. It is enough for any
/// error of etcd or Aspen.
const EXCERPT_MAX_CHARS: usize = 1_000;

/// Whether `character` is unsafe to print: a control character, a Unicode line break, or an override of the
/// writing direction.
pub fn needs_escape(character: char) -> bool {
    character.is_control() || matches!(character, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Escapes text so that it prints on one line, with escapes such as `\n` and `\x1b`.
pub fn line(text: &str) -> String {
    escape(text, &[], byte_escapes)
}

/// Formats a key or a value as one line. Text keeps its letters in any language, and is escaped as by
/// [`line()`] if it has characters that are unsafe to print. Binary data is escaped to ASCII.
pub fn bytes(bytes: &[u8]) -> String {
    match str::from_utf8(bytes) {
        Ok(text) if !is_plain_ascii(bytes) && text.contains(needs_escape) => line(text),
        Ok(text) => text.to_owned(),
        Err(_) => bytes.escape_ascii().to_string(),
    }
}

/// Whether all bytes are visible ASCII characters or spaces. It never returns early, so that the compiler can
/// check many bytes at once.
fn is_plain_ascii(bytes: &[u8]) -> bool {
    bytes.iter().fold(true, |is_plain, byte| is_plain & matches!(byte, b' '..=b'~'))
}

/// Like [`line()`], but leaves line feeds and tabs unescaped, and turns `\r\n` into `\n`.
pub fn lines(text: &str) -> String {
    escape(&text.replace("\r\n", "\n"), &['\n', '\t'], byte_escapes)
}

/// Replaces the characters in JSON text that are unsafe to print with `\u` escapes, which keeps the JSON's
/// meaning. JSON serializers escape only the unsafe characters below U+0020.
pub fn json(text: &str) -> String {
    escape(text, &['\n'], |character| format!("\\u{:04x}", u32::from(character)))
}

/// Prepares an error or a log message for printing: escapes it to one line, and hides its passwords.
pub fn message(text: &str) -> String {
    line(&without_passwords(text))
}

/// Prepares a JSON error or log record for printing: hides the passwords in its strings, and escapes unsafe
/// characters.
pub fn json_message(text: &str) -> String {
    let mut is_escaped = false;
    let parts = text.split(|character| {
        let is_quote = character == '"' && !is_escaped;
        is_escaped = character == '\\' && !is_escaped;
        is_quote
    });
    json(&parts.map(without_passwords).collect::<Vec<_>>().join("\""))
}

/// Returns the start of a server's response, for quoting in an error message. The full response may be an
/// entire error page.
pub fn excerpt(response: &[u8]) -> String {
    let text = without_passwords(String::from_utf8_lossy(response).trim());
    match text.char_indices().nth(EXCERPT_MAX_CHARS) {
        Some((end, _)) => format!("{}… ({} bytes)", &text[..end], response.len()),
        None => text,
    }
}

fn escape(text: &str, kept: &[char], escaped: fn(char) -> String) -> String {
    let mut shown = String::with_capacity(text.len());
    for character in text.chars() {
        if needs_escape(character) && !kept.contains(&character) {
            shown += &escaped(character);
        } else {
            shown.push(character);
        }
    }
    shown
}

fn byte_escapes(character: char) -> String {
    character.to_string().as_bytes().escape_ascii().to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_a_terminal_would_obey_is_escaped() {
        let text = "é\\\r\x1b\x7f\u{9b}\u{202e}\t\r\n";
        assert_eq!(line(text), r"é\\r\x1b\x7f\xc2\x9b\xe2\x80\xae\t\r\n");
        assert_eq!(line(&line(text)), line(text));
        assert_eq!(lines("a\r\n\tb\rc\n"), "a\n\tb\\rc\n");
    }

    #[test]
    fn text_with_a_line_end_keeps_its_letters() {
        assert_eq!(bytes("\"Grüße\"\t東京\n".as_bytes()), r#""Grüße"\t東京\n"#);
        assert_eq!(bytes("a\u{202e}b".as_bytes()), r"a\xe2\x80\xaeb");
        assert_eq!(bytes(b"a\xff\n"), r"a\xff\n");
    }

    #[test]
    fn json_keeps_its_structure() {
        let record = r#"{"a":"http://h:1\\","b":"x@y:1","c":"\"http://u:p\"w@h\""}"#;
        assert_eq!(json_message(record), record.replace(r#"p\"w"#, "***"));
        assert_eq!(json("\"\u{9b}\u{2028}\"\n"), "\"\\u009b\\u2028\"\n");
    }

    #[test]
    fn a_long_page_is_cut() {
        assert_eq!(excerpt(b" short\n"), "short");
        assert_eq!(excerpt("é".repeat(5_000).as_bytes()), "é".repeat(EXCERPT_MAX_CHARS) + "… (10000 bytes)");
    }
}
