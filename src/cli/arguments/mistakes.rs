//! Refuses keys and prefixes that are valid, but probably not what the user meant.

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt;

use crate::failure::Failure;
use crate::terminal::readable;

/// Refuses prefixes with a `*`, which the user probably takes for a wildcard.
pub(crate) fn refuse_star(prefixes: impl IntoIterator<Item: AsRef<OsStr>>) -> Result<(), Failure> {
    if prefixes.into_iter().any(needs_literal) {
        return Err(Failure::bad_input(
            "a * in a prefix is no wildcard, and matches only itself; the command was not run",
            "end the prefix before the *. If the keys contain a *, add --literal",
        ));
    }
    Ok(())
}

/// Whether a command with this prefix runs only with `--literal`.
pub(crate) fn needs_literal(prefix: impl AsRef<OsStr>) -> bool {
    prefix.as_ref().as_bytes().contains(&b'*')
}

/// Refuses a single key that looks like a prefix.
pub(crate) fn refuse_prefix_as_key(key: Option<&OsString>) -> Result<(), Failure> {
    if key.is_some_and(|key| matches!(key.as_bytes(), [.., b'/' | b'*'])) {
        return Err(Failure::bad_input(
            "a key that ends with / or * names exactly one key; the command was not run",
            "for all keys below it, use --prefix without a *. If you mean this one key, add --literal",
        ));
    }
    Ok(())
}

/// The failure of a change whose prefix ends inside the name of `key`.
pub(crate) fn longer_name(key: &[u8]) -> Failure {
    Failure::bad_input(
        format!("the prefix also matches longer names, such as {}; nothing was changed", readable(key)),
        "end the prefix with its separator, such as /. To change those keys too, add --include-longer-names",
    )
}
