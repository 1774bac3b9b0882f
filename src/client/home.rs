//! Expands a leading `~` in a path to the home directory. A shell expands `~` at the start of an argument,
//! but not inside a file or after `--flag=`.

use std::path::{Path, PathBuf};

/// Whether the path, with its `~` taken literally, names a file or a non-empty directory. Such a path is
/// never expanded, because the data stored there would then seem to be lost. A path that cannot be inspected
/// counts as in use.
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
