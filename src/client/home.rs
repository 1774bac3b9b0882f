//! Expands a leading `~` in a path to the home directory. A shell expands `~` at the start of an argument,
//! but not inside a file or after `--flag=`.
//!
//! It also creates files for the home directory. They stay its user's, even if root writes them under `sudo`.

use std::ffi::OsString;
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};

use crate::system::{self, HOME_VARIABLE};

/// Whether the path, with its `~` taken literally, names a file or a non-empty directory. Such a path is
/// never expanded, because the data stored there would then seem to be lost. A path that cannot be inspected
/// counts as in use.
pub fn is_in_use(path: &Path) -> bool {
    match path.read_dir() {
        Ok(mut entries) => entries.next().is_some(),
        Err(_) => !matches!(path.try_exists(), Ok(false)),
    }
}

/// Replaces a leading `~` with `$HOME`, unless the path [`is_in_use`] or the variable is not set. On Windows,
/// the variable is `USERPROFILE`.
pub fn expand(path: PathBuf) -> PathBuf {
    let home = std::env::var_os(HOME_VARIABLE).filter(|home| !home.is_empty());
    match (path.strip_prefix("~"), home) {
        (Ok(rest), Some(home)) if !is_in_use(&path) => Path::new(&home).join(rest),
        _ => path,
    }
}

/// Returns an XDG base directory: `named`, which is the value of its variable, or else `default` in `home`.
/// A value counts only if it is an absolute path.
pub(crate) fn xdg_dir(named: Option<OsString>, home: Option<OsString>, default: &str) -> Option<PathBuf> {
    let absolute = |path: OsString| Some(PathBuf::from(path)).filter(|path| path.is_absolute());
    named.and_then(absolute).or_else(|| Some(home.and_then(absolute)?.join(default)))
}

/// Creates the missing directories of `path` with mode 0700. Each gets the owner of its parent, if this user
/// may give it away.
#[doc(hidden)]
pub fn create_private_dir(path: &Path) -> io::Result<()> {
    let Some(parent) = path.parent().filter(|_| !path.is_dir()) else { return Ok(()) };
    create_private_dir(parent)?;
    match system::create_private_dir(path) {
        Ok(()) => Ok(()),
        // Another process has created it meanwhile.
        Err(_) if path.is_dir() => Ok(()),
        Err(error) => Err(error),
    }
}

/// Gives a new `file`, which is meant for `path`, the owner of the file at that path, or else of its
/// directory. It does nothing if this user may not give a file away.
#[doc(hidden)]
pub fn keep_owner(file: &File, path: &Path) {
    if let Some(owner) = path.ancestors().find_map(|path| path.metadata().ok()) {
        system::give_away(file, &owner);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_directory_follows_the_environment() {
        let of = |named: Option<&str>, home: Option<&str>| {
            xdg_dir(named.map(OsString::from), home.map(OsString::from), ".local/state")
        };
        assert_eq!(of(Some("/state"), Some("/home/a")), Some("/state".into()));
        for unusable in [None, Some(""), Some("relative")] {
            let below_home = Some("/home/a/.local/state".into());
            assert_eq!(of(unusable, Some("/home/a")), below_home, "{unusable:?}");
        }
        assert_eq!(of(None, None), None);
    }
}
