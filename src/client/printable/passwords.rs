//! Hides the password in `scheme://user:password@host` and in `user:password@host:port`.
//!
//! This module uses no URL parser, because error messages often quote addresses that a parser has rejected.
//!
//! Within a message, a password with spaces or commas cannot be distinguished from the surrounding text. So
//! code that prints a message about an input value passes both the message and the value to
//! [`without_passwords_of`].

use std::ops::Range;

/// Maximum number of colons examined when searching an address for the start of its password. The limit keeps
/// the search time linear. It is generous: a list of 16 IPv6 addresses has 128 colons.
const COLONS_MAX_COUNT: usize = 256;

const SCHEMES: [&str; 4] = ["http", "https", "s3", "unix"];

/// Replaces the password of each address in `message` with `***`. Text such as `user:ann@example.com` is left
/// unchanged, because it may be a key of the store.
pub fn without_passwords(message: &str) -> String {
    let words = message.split_inclusive(char::is_whitespace).flat_map(urls);
    words.map(|word| hide(word, password_in_word(word).or_else(|| truncated_password(word)))).collect()
}

/// Replaces the passwords in `address` with `***`. The input is known to be an address or a list of
/// addresses, so ambiguous text is hidden too.
pub fn address_without_password(address: &str) -> String {
    urls(address).map(|url| hide(url, password(url))).collect()
}

/// Finds the passwords in `given`, which is an address or a list of addresses, and hides them in `message`.
/// This works even if `message` quotes `given` in escaped form or only in part.
pub fn without_passwords_of(message: &str, given: &str) -> String {
    let mut message = message.to_owned();
    for url in urls(given) {
        let Some(at) = password(url) else { continue };
        let user = url[..at.start].rsplit(['/', '=', ',']).next().unwrap_or_default();
        let (plain, quoted) = (&url[at.clone()], format!("{:?}", &url[at]));
        let forms = [plain, &quoted[1..quoted.len() - 1], &plain.replace('\'', r"'\''")];
        message = hide_parts(&message, user, &forms);
    }
    message
}

/// Applies [`without_passwords_of`] to `message` for each address among this process's command-line
/// arguments. An argument such as `user:ann@example.com` is not hidden, because it may be a key of the store.
pub fn without_passwords_of_arguments(message: &str) -> String {
    let arguments = std::env::args_os().skip(1).map(|argument| argument.to_string_lossy().into_owned());
    let is_address = |argument: &String| argument.contains("://") || password_in_word(argument).is_some();
    arguments
        .filter(is_address)
        .fold(message.to_owned(), |message, given| without_passwords_of(&message, &given))
}

/// Hides the fragments of one password in `message`. `forms` holds the password's plain and escaped
/// spellings. These fragments are hidden:
///
/// - the start of the password, where it comes right after `user`;
/// - the end of the password, where it comes right before an `@`;
/// - any comma-separated part of the password that appears in quotes.
fn hide_parts(message: &str, user: &str, forms: &[&str]) -> String {
    let mut is_hidden = vec![false; message.len()];
    for form in forms {
        for start in message.match_indices(user).map(|(at, _)| at + user.len()) {
            let same = message[start..].bytes().zip(form.bytes()).take_while(|(a, b)| a == b).count();
            is_hidden[start..start + same].fill(true);
        }
        for (end, _) in message.match_indices('@') {
            let same =
                message[..end].bytes().rev().zip(form.bytes().rev()).take_while(|(a, b)| a == b).count();
            is_hidden[end - same..end].fill(true);
        }
        let parts = form.split(',').flat_map(|part| [part, part.trim()]);
        for quoted in parts.flat_map(|part| [format!("'{part}'"), format!("\"{part}\"")]) {
            message
                .match_indices(&quoted)
                .for_each(|(at, _)| is_hidden[at + 1..at + quoted.len() - 1].fill(true));
        }
    }
    let mut shown = String::with_capacity(message.len());
    for (at, character) in message.char_indices() {
        if !is_hidden[at] {
            shown.push(character);
        } else if !shown.ends_with("***") {
            shown += "***";
        }
    }
    shown
}

/// Splits a list of addresses at each comma that is followed by a URL. Any other comma may belong to a
/// password.
fn urls(list: &str) -> impl Iterator<Item = &str> {
    let begins_url = move |&at: &usize| {
        let next = list[at..].trim_start_matches([' ', '"']);
        SCHEMES.iter().any(|scheme| next.strip_prefix(scheme).is_some_and(|rest| rest.starts_with("://")))
    };
    let ends = list.match_indices(',').map(|(at, _)| at + 1).filter(begins_url).chain([list.len()]);
    ends.scan(0, move |start, end| Some(&list[std::mem::replace(start, end)..end]))
}

fn hide(text: &str, password: Option<Range<usize>>) -> String {
    password.map_or_else(|| text.to_owned(), |at| format!("{}***{}", &text[..at.start], &text[at.end..]))
}

/// Returns the byte range of the password in `word`, if the word looks like an address. A word looks like an
/// address if a port follows its `@`, or if it is a URL whose `@` comes before the path.
fn password_in_word(word: &str) -> Option<Range<usize>> {
    let found = password(word)?;
    let has_port = word[found.end..].split(':').skip(1).any(|rest| after_port(rest).is_some());
    let is_in_authority = word[..found.start].rsplit_once("://").is_some_and(|(scheme, user)| {
        let is_port = after_port(&word[found.clone()]).is_some_and(|rest| rest.starts_with('/'));
        !user.contains('/') && (!is_port || scheme.ends_with("s3"))
    });
    (has_port || is_in_authority).then_some(found)
}

/// Finds the password of an address: the text between the colon after the user's name and the last `@`.
fn password(address: &str) -> Option<Range<usize>> {
    let end = address.rfind('@').filter(|_| !is_hiqlite_ticket(address))?;
    let mut colons = address[..end].match_indices(':').map(|(at, _)| at).take(COLONS_MAX_COUNT);
    let colon = colons.find(|&at| separates_credentials(&address[..at], &address[at + 1..end]))?;
    Some(colon + 1..end)
}

/// Whether the text is a ticket of the hiqlite backend, `hiqlite:ID@ADDRESS@ADDRESS`, which has no password.
fn is_hiqlite_ticket(text: &str) -> bool {
    text.split_once("hiqlite:")
        .is_some_and(|(before, rest)| !before.contains("://") && rest.matches('@').count() > 1)
}

/// Whether the colon between `before` and `after` can separate a user name from a password. It cannot if it
/// belongs to a URL scheme or an IPv6 address, or if `after` is empty.
fn separates_credentials(before: &str, after: &str) -> bool {
    let is_of_ipv6 = |character: char| character.is_ascii_hexdigit() || character == ':';
    let is_in_ipv6 = before.trim_end_matches(is_of_ipv6).ends_with('[')
        && after.trim_start_matches(is_of_ipv6).starts_with(']');
    let is_scheme = after.starts_with("//")
        && !before.contains("://")
        && (after.contains(':') || SCHEMES.iter().any(|scheme| before.ends_with(scheme)));
    !(after.is_empty() || is_scheme || is_in_ipv6)
}

/// Returns the byte range of the password in a quoted URL that was cut off before its `@`, such as
/// `"http://user:pass"`. That happens when a URL is shortened, or split at a comma.
fn truncated_password(word: &str) -> Option<Range<usize>> {
    let authority = word.find("://")? + "://".len();
    let end = authority + word[authority..].find(['\'', '"', '\\'])?;
    let (user, rest) = word[authority..end].split_once(':')?;
    let is_other = user.contains(['/', '[']) || rest.is_empty() || rest.contains(':');
    let is_port = after_port(rest).is_some() || rest.starts_with("PORT");
    (!is_other && !is_port).then_some(end - rest.len()..end)
}

/// If `text` begins with a number that could be a port, returns the text after that number.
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
    fn parts_of_a_given_password_are_hidden() {
        let hidden = without_passwords_of(r#"'u:1 \"é', 'b' and 'c@h' are bad"#, "u:1 \"é,b,c@h");
        assert_eq!(hidden, "'u:***', '***' and '***@h' are bad");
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
