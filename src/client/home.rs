//! Paths that begin with `~`. A shell expands them in a word of its own, but not in a file or after `--flag=`.

use std::path::{Path, PathBuf};

/// Whether a path that begins with `~` names a file or a directory with content, as it is written. Such a path is never
/// expanded, because the data would seem to be lost. One that cannot be inspected counts too.
pub fn is_in_use(path: &Path) -> bool {
    match path.read_dir() {
        Ok(mut entries) => entries.next().is_some(),
        Err(_) => !matches!(path.try_exists(), Ok(false)),
    }
}

/// Replaces a leading `~` with `$HOME`, unless the path [`is_in_use`] or the variable is not set.
pub fn expand(path: PathBuf) -> PathBuf {
    let home = std::env::var_os("HOME").filter(|home| !home.is_empty());
    match (path.strip_prefix("~"), home) {
        (Ok(rest), Some(home)) if !is_in_use(&path) => Path::new(&home).join(rest),
        _ => path,
    }
}
