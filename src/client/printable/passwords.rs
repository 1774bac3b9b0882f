//! Hides the password in `scheme://user:password@host` and in `user:password@host:port`.
//!
//! No URL parser is used, because the addresses that errors quote are those that a parser has refused.

use std::ops::Range;

/// Colons of one word that are examined, which keeps the search linear. A list of 16 IPv6 URLs has 144.
const COLONS_MAX_COUNT: usize = 256;

/// A message with `***` for the passwords of its addresses. A key such as `user:ann@example.com` stays.
pub fn without_passwords(message: &str) -> String {
    let words = message.split_inclusive(char::is_whitespace);
    words.map(|word| hide(word, password_in_word(word).or_else(|| truncated_password(word)))).collect()
}

/// The same for a value that was given as an address, or as a list of them. Its password may have spaces too.
pub fn address_without_password(address: &str) -> String {
    hide(address, password(address))
}

fn hide(text: &str, password: Option<Range<usize>>) -> String {
    password.map_or_else(|| text.to_owned(), |at| format!("{}***{}", &text[..at.start], &text[at.end..]))
}

fn password_in_word(word: &str) -> Option<Range<usize>> {
    let found = password(word)?;
    let has_port = word[found.end..].split(':').skip(1).any(|rest| after_port(rest).is_some());
    (has_port || word[..found.end].contains("://")).then_some(found)
}

/// From the colon after the user's name to the last `@`.
fn password(address: &str) -> Option<Range<usize>> {
    // The tickets of that backend are `hiqlite:ID@ADDRESS@ADDRESS`.
    let end = address.rfind('@').filter(|_| !address.contains("hiqlite:"))?;
    let mut colons = address[..end].match_indices(':').map(|(at, _)| at).take(COLONS_MAX_COUNT);
    let colon = colons.find(|&at| separates_credentials(&address[..at], &address[at + 1..end]))?;
    Some(colon + 1..end)
}

/// Whether a colon between these belongs to no scheme, IPv6 address, port or path.
fn separates_credentials(before: &str, after: &str) -> bool {
    let is_of_ipv6 = |character: char| character.is_ascii_hexdigit() || character == ':';
    let is_in_ipv6 = before.trim_end_matches(is_of_ipv6).ends_with('[')
        && after.trim_start_matches(is_of_ipv6).starts_with(']');
    let is_port = after_port(after)
        .is_some_and(|rest| rest.starts_with('/') || rest.starts_with([',', '"']) && rest.contains(':'));
    let is_in_path = before.rsplit_once("://").is_some_and(|(_, rest)| rest.contains('/'));
    !(after.is_empty() || after.starts_with("//") || is_in_ipv6 || is_port || is_in_path)
}

/// The end of a quoted URL that has lost its `@`, because it was shortened, or split at a comma in its password.
fn truncated_password(word: &str) -> Option<Range<usize>> {
    let authority = word.find("://")? + "://".len();
    let end = authority + word[authority..].find(['\'', '"', '\\'])?;
    let (user, rest) = word[authority..end].split_once(':')?;
    let is_other = user.contains(['/', '[']) || rest.is_empty() || rest.contains(':');
    let is_port = after_port(rest).is_some() || rest.starts_with("PORT");
    (!is_other && !is_port).then_some(end - rest.len()..end)
}

/// What follows the number that `text` begins with.
fn after_port(text: &str) -> Option<&str> {
    let rest = text.trim_start_matches(|character: char| character.is_ascii_digit());
    (rest.len() < text.len() && !rest.starts_with(char::is_alphabetic)).then_some(rest)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn passwords_are_hidden_whatever_they_contain() {
        for message in [
            "invalid address 'http://root:***@a:1': no",
            "root:***@[::1]:2379",
            "s3://id:***@bucket/key",
            "proxy=http://ann@example.com:***@proxy",
            "http://[::1]:1,http://b:2/,https://:***@c:3",
        ] {
            for password in ["hunter2", "1234", "1,2", "a/b+c", "p@ss:w'o\"rd", "é#?]"] {
                assert_eq!(without_passwords(&message.replace("***", password)), message, "{password}");
            }
        }
        assert_eq!(without_passwords("'http://root:hunt…' is"), "'http://root:***' is");
        assert_eq!(address_without_password("root:two words@host"), "root:***@host");
    }

    #[test]
    fn other_text_stays() {
        for text in [
            "there is no key user:ann@example.com: check it",
            "'--addr <http://HOST:PORT>' 'http://a:99999' \"http://[::1]:1\" 'http://a:'",
            "http://a:9000/b/ann@example.com s3://b/12:30@home http://ann@a:1",
            "hiqlite:1@127.0.0.1:1@127.0.0.1:2",
        ] {
            assert_eq!(without_passwords(text), text);
        }
    }
}
