//! Expands a leading `~` in the paths of the settings.
//!
//! `~/` means the home directory. Earlier releases did not expand it, and created a directory that is
//! literally named `~`. If such a directory has data, the node keeps using it.

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use aspen_client::home::is_in_use;

use super::{Config, ConfigError, Loaded};

/// Replaces a leading `~` with `$HOME` in every path setting. A path stays unchanged if, taken literally, it
/// names an existing file or a non-empty directory.
pub(super) fn expand(loaded: &mut Loaded, environment: &[(OsString, OsString)]) -> Result<(), ConfigError> {
    let home = environment.iter().find(|(name, value)| name == "HOME" && !value.is_empty());
    let mut config = loaded.config.clone();
    for (key, path) in config.paths_mut() {
        let Ok(rest) = path.strip_prefix("~") else { continue };
        if is_in_use(path) {
            continue;
        }
        let Some((_, home)) = home else {
            return Err(loaded.refused(key, "HOME is not set, so '~' has no meaning. Write the full path"));
        };
        *path = Path::new(home).join(rest);
    }
    loaded.config = config;
    Ok(())
}

/// Returns a warning for each path that still begins with `~` after expansion. Such a path is taken
/// literally, and is not in a home directory.
pub(super) fn warnings(config: &Config) -> Vec<String> {
    let mut config = config.clone();
    let literal =
        config.paths_mut().filter(|(_, path)| path.as_os_str().as_encoded_bytes().starts_with(b"~"));
    let warning = |(key, path): (&str, &mut PathBuf)| {
        let full = std::path::absolute(&path).unwrap_or_else(|_| path.clone());
        format!(
            "{key} = {} is {}, and is not in a home directory. Write the full path",
            path.display(),
            full.display()
        )
    };
    literal.map(warning).collect()
}
