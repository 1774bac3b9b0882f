//! Quotes the words of the commands that messages suggest.

use std::ffi::OsStr;

/// Printed in place of text that cannot be quoted for every shell, such as a key with control characters.
pub const PLACEHOLDER: &str = "UNPRINTABLE_TEXT";

/// Quotes a path or other text as one word for sh, bash, zsh and fish. Returns the [`PLACEHOLDER`] if the
/// text is not UTF-8 or has control characters.
pub fn quoted(word: impl AsRef<OsStr>) -> String {
    let text = word.as_ref().to_str().filter(|text| !text.contains(char::is_control)).unwrap_or(PLACEHOLDER);
    let is_plain = |character: char| character.is_ascii_alphanumeric() || "/._-+:,@".contains(character);
    if !text.is_empty() && text.chars().all(is_plain) {
        return text.to_owned();
    }
    // For a single quote, a backslash or a backquote, close the quotes, escape the character, and reopen
    // them. fish reads a backslash as an escape even inside quotes, and Aspen's messages use backquotes to
    // enclose commands.
    let escaped = |it: char| if r"'\`".contains(it) { format!(r"'\{it}'") } else { it.to_string() };
    format!("'{}'", text.chars().map(escaped).collect::<String>())
}
