//! Finds the files of systemd credentials.
//!
//! systemd copies them from its credential store into a directory that only the unit knows. A check of the
//! unit's settings runs outside the unit, so it reads the store, as the next start will. A running node never
//! does.

use std::path::{Path, PathBuf};

use super::{Config, Flags};
use crate::identity::SECRET_KEY_FILE_NAME;

/// The directory with the settings of the systemd unit.
pub(crate) const UNIT_SETTINGS_DIR: &str = "/etc/aspen";

const STORE_DIR: &str = "/etc/credstore";

/// The prefix of Aspen's files in the store. The names of passwords have it inside the unit too.
const STORE_PREFIX: &str = "aspen.";

/// Returns the credential store, if this process only checks or prints settings of the unit, which are in
/// `file`.
pub(super) fn store(flags: &Flags, file: Option<&PathBuf>) -> Option<PathBuf> {
    let is_of_unit = std::path::absolute(file?).ok()?.starts_with(UNIT_SETTINGS_DIR);
    (is_of_unit && (flags.check_config || flags.print_config)).then(|| STORE_DIR.into())
}

impl Config {
    /// Returns the path of the systemd credential with this name, if the unit has it.
    pub(super) fn credential(&self, name: &str) -> Option<PathBuf> {
        let path = match &self.credentials_dir {
            Some(dir) => dir.join(name),
            None => in_store(self.credential_store.as_ref()?, name),
        };
        path.exists().then_some(path)
    }

    /// Returns the path of the node's secret key: the configured file, or else a systemd credential.
    pub(crate) fn secret_key_path(&self) -> Option<PathBuf> {
        self.secret_key_file.clone().or_else(|| self.credential(SECRET_KEY_FILE_NAME))
    }
}

fn in_store(store: &Path, name: &str) -> PathBuf {
    store.join(format!("{STORE_PREFIX}{}", name.strip_prefix(STORE_PREFIX).unwrap_or(name)))
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[test]
    fn only_a_check_of_the_units_settings_reads_the_store() {
        for (flag, file, reads) in [
            ("--check-config", "/etc/aspen/aspen.toml", true),
            ("--print-config", "/etc/aspen/draft.toml", true),
            ("--check-config", "/home/aspen.toml", false),
            ("--auto-tls", "/etc/aspen/aspen.toml", false),
        ] {
            let flags = Flags::parse_from(["aspen-node", flag]);
            assert_eq!(store(&flags, Some(&PathBuf::from(file))).is_some(), reads, "{flag} {file}");
        }
    }

    #[test]
    fn the_store_has_each_credential_where_the_unit_loads_it_from() {
        let unit = include_str!("../../../nixos/units/aspen.service");
        let loaded = unit.lines().filter_map(|line| line.strip_prefix("LoadCredential=")?.split_once(':'));
        assert!(loaded.clone().count() >= 4);
        for (name, file) in loaded.chain([("aspen.password.app", "aspen.password.app")]) {
            assert_eq!(in_store(Path::new(""), name), Path::new(file));
        }
    }
}
