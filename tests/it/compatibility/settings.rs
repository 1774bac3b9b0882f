//! A settings file of any release still opens.

use std::fs;
use std::path::Path;

use aspen_node::config::{Config, ConfigError, Flags, Loaded, Sources};

use crate::support::releases::{fixture, versions};

fn load(file: &Path) -> Result<Loaded, ConfigError> {
    let flags = Flags { config: Some(file.to_owned()), ..Flags::default() };
    Config::load(&Sources { flags: &flags, environment: Vec::new(), validate_peer: |_| Ok(()) })
}

#[test]
fn printed_settings_of_each_release_load() {
    for release in versions() {
        load(&fixture(&format!("{release}/settings.toml")))
            .unwrap_or_else(|error| panic!("{release}: {error}"));
    }
}

#[test]
fn a_log_filter_may_name_modules_that_no_longer_exist() {
    let filter = "warn,aspen::storage=debug,aspen_node::api::guard=off";
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, format!("log_filter = '{filter}'")).unwrap();
    assert_eq!(load(file.path()).unwrap().config.log_filter, filter);
}
