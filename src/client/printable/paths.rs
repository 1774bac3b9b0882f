//! Hides a secret that was given in place of the path of its file, as in `--token-file "$TOKEN"`.
//!
//! Only the spelling distinguishes such a secret from a mistyped path. A short password of lowercase letters
//! looks like a file's name, and is shown.

use std::path::Path;

/// A name of this length without a directory or an extension may be a token or a passphrase. No token is
/// shorter.
const BARE_SECRET_MIN_BYTES: usize = 16;

/// Shortest secret that is recognized although it has a slash or follows a directory. Generated secrets are
/// at least this long.
const NESTED_SECRET_MIN_BYTES: usize = 32;

/// Longest extension of a file's name, such as `password`.
const EXTENSION_MAX_BYTES: usize = 8;

/// Formats the path of a file that should hold a secret, unless the path [`may_be_secret`] itself.
pub fn secret_path(path: &Path) -> String {
    if may_be_secret(path) {
        "*** (hidden, because it may be a secret and not a path)".to_owned()
    } else {
        path.display().to_string()
    }
}

/// Whether `path` names no file, and is not spelled like the name of one.
pub fn may_be_secret(path: &Path) -> bool {
    let existing = path.ancestors().find(|start| start.symlink_metadata().is_ok());
    let missing = existing.and_then(|start| path.strip_prefix(start).ok()).unwrap_or(path).to_string_lossy();
    let name = missing.trim_end_matches('/').rsplit('/').next().unwrap_or_default();
    let has_extension = name.rsplit_once('.').is_some_and(|(_, extension)| {
        (1..=EXTENSION_MAX_BYTES).contains(&extension.len())
            && extension.chars().all(|letter| letter.is_ascii_lowercase())
    });
    let is_words = name.chars().all(|letter| letter.is_ascii_lowercase() || "-_. ".contains(letter));
    match (has_extension, path.as_os_str() == name) {
        (true, _) => false,
        (false, true) => !is_words || name.len() >= BARE_SECRET_MIN_BYTES,
        (false, false) => !is_words && missing.len() >= NESTED_SECRET_MIN_BYTES,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_are_hidden_and_mistyped_paths_are_shown() {
        let dir = tempfile::tempdir().unwrap();
        let hex = "0f".repeat(32);
        let inside = |name: &str| dir.path().join(name).to_str().unwrap().to_owned();
        for secret in [
            &format!("aspentoken{hex}"),
            &inside(&hex),
            "hunter2",
            "correct-horse-battery-staple",
            "/kQ3x/Zr8m1T+uVb0aYc7dEf2gHi4jKl5mNo6pQr9sT=",
            "-----BEGIN PRIVATE KEY-----\nMIGH/AgEA\n-----END PRIVATE KEY-----",
        ] {
            assert!(may_be_secret(Path::new(secret)), "{secret}");
        }
        std::fs::write(inside(&"A1".repeat(20)), "").unwrap();
        for path in [
            "",
            "token",
            "node1.token",
            "app2/token",
            "/run/credentials/aspen-backup.service/http-token",
            &inside("token2"),
            &inside(&"A1".repeat(20)),
        ] {
            assert_eq!(secret_path(Path::new(path)), path);
        }
    }
}
