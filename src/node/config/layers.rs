//! Reads each source of settings (defaults, environment, file and flags) into a layer. All layers have the
//! same type, and each is checked separately for unknown keys.

use std::ffi::{OsStr, OsString};
use std::io;
use std::path::{Path, PathBuf};

use aspen_client::parse_error::{ParseError, shown_name};
use aspen_client::text;
use aspen_raft::consensus::start::{
    ELECTION_LAN_TIMEOUT_MS, ELECTION_WAN_TIMEOUT_MS, HEARTBEAT_LAN_INTERVAL_MS, HEARTBEAT_WAN_INTERVAL_MS,
};
use figment::value::{Dict, Map, Value};
use figment::{Metadata, Profile, Provider};

use super::error::{ConfigError, Origin};
use super::etcd::advice;
use super::flags::Flags;
use super::key::{Default, Key, Kind};
use super::keys::KEYS;
use super::{CONFIG_FILE_MAX_BYTES, NetworkProfile, schema};

/// The prefix of all environment variables that hold Aspen's settings.
const PREFIX: &str = "ASPEN_";

const DEFAULTS: &str = "defaults";
const PROFILE_LAN: &str = "profile lan";
const PROFILE_WAN: &str = "profile wan";
const ENVIRONMENT: &str = "environment";
const FILE: &str = "file";
const FLAGS: &str = "flags";
const PROGRAM: &str = "program";

/// The settings that come from one source, such as the environment or the configuration file.
pub(super) struct Layer {
    name: &'static str,
    path: Option<PathBuf>,
    values: Dict,
}

impl Layer {
    fn new(name: &'static str) -> Self {
        Self { name, path: None, values: Dict::new() }
    }

    /// Sets a value in this layer. `name` is a top-level key, or has the form `table.key`.
    pub fn set(&mut self, name: &str, value: impl Into<Value>) {
        let nested = figment::util::nest(name, value.into());
        let (key, value) =
            nested.into_dict().and_then(|dict| dict.into_iter().next()).expect("nest makes a dict");
        match (self.values.get_mut(&key), value) {
            (Some(Value::Dict(_, table)), Value::Dict(_, keys)) => table.extend(keys),
            (_, value) => {
                self.values.insert(key, value);
            }
        }
    }

    /// Returns where the setting `key` got its value, such as a flag or a file. `metadata` is figment's
    /// description of the layer that supplied the value.
    pub fn origin(metadata: &Metadata, key: &Key) -> Origin {
        match (metadata.name.as_ref(), &metadata.source) {
            (PROFILE_LAN, _) => Origin::Profile(NetworkProfile::Lan),
            (PROFILE_WAN, _) => Origin::Profile(NetworkProfile::Wan),
            (ENVIRONMENT, _) => Origin::Environment(key.variable()),
            (FILE, Some(figment::Source::File(path))) => Origin::File(path.clone()),
            (FLAGS, _) => Origin::Flag(key.flag_names().join(" or ")),
            (PROGRAM, _) => Origin::Program,
            (flag, _) if flag.starts_with("--") => Origin::Flag(flag.to_owned()),
            _ => Origin::Default,
        }
    }
}

impl Provider for Layer {
    fn metadata(&self) -> Metadata {
        match &self.path {
            Some(path) => Metadata::from(self.name, path.as_path()),
            None => Metadata::named(self.name),
        }
    }

    fn data(&self) -> Result<Map<Profile, Dict>, figment::Error> {
        Ok(Profile::Default.collect(self.values.clone()))
    }
}

/// Returns the layer with the built-in defaults, except for those that depend on `network_profile`.
pub(super) fn defaults() -> Layer {
    let mut layer = Layer::new(DEFAULTS);
    for key in KEYS {
        match key.default {
            Default::Unset { .. } | Default::Profile => {}
            Default::Text(text) => layer.set(key.name, text),
            Default::Number(number) => layer.set(key.name, number),
            Default::No => layer.set(key.name, false),
            Default::EmptyList => layer.set(key.name, Vec::<String>::new()),
        }
    }
    layer
}

/// Returns the layer with the default Raft timings for this network profile.
pub(super) fn profile(profile: NetworkProfile) -> Layer {
    let (name, heartbeat_ms, election_ms) = match profile {
        NetworkProfile::Lan => (PROFILE_LAN, HEARTBEAT_LAN_INTERVAL_MS, ELECTION_LAN_TIMEOUT_MS),
        NetworkProfile::Wan => (PROFILE_WAN, HEARTBEAT_WAN_INTERVAL_MS, ELECTION_WAN_TIMEOUT_MS),
    };
    let mut layer = Layer::new(name);
    layer.set("raft.heartbeat_interval_ms", heartbeat_ms);
    layer.set("raft.election_timeout_min_ms", election_ms.0);
    layer.set("raft.election_timeout_max_ms", election_ms.1);
    layer
}

/// The settings and paths that come from environment variables.
pub(super) struct Environment {
    pub settings: Layer,
    /// The variables that begin with `ASPEN_` but that Aspen does not know. Each comes with the known
    /// variable that was probably meant, if there is a similar one.
    pub unknown: Vec<(String, Option<String>)>,
    pub config_file: Option<PathBuf>,
    pub credentials_dir: Option<PathBuf>,
}

/// Reads the settings from the `ASPEN_*` environment variables, along with the paths of the configuration
/// file and the systemd credentials.
///
/// An unknown `ASPEN_*` variable is recorded for a warning, because it may be a typo. It is not an error,
/// because Kubernetes sets variables such as `ASPEN_SERVICE_HOST` in every container if a service is called
/// `aspen`.
pub(super) fn environment(variables: &[(OsString, OsString)]) -> Result<Environment, ConfigError> {
    let mut environment = Environment {
        settings: Layer::new(ENVIRONMENT),
        unknown: Vec::new(),
        config_file: None,
        credentials_dir: None,
    };
    for (name, value) in variables {
        if name == "ASPEN_CONFIG" {
            environment.config_file = Some(PathBuf::from(value));
        } else if name == "CREDENTIALS_DIRECTORY" {
            environment.credentials_dir = Some(PathBuf::from(value));
        } else if name.as_encoded_bytes().starts_with(PREFIX.as_bytes()) && !is_other(name) {
            let variable = name.to_string_lossy().into_owned();
            let Some(key) = KEYS.iter().find(|key| key.variable() == variable) else {
                let nearest = nearest_variable(&variable);
                environment.unknown.push((variable, nearest));
                continue;
            };
            let text = value.to_str().ok_or(ConfigError::NotUnicode { variable })?;
            environment.settings.set(key.name, typed(key, text));
        }
    }
    Ok(environment)
}

fn is_other(name: &OsStr) -> bool {
    schema::OTHER_VARIABLES.iter().any(|other| name == *other)
}

/// Returns the known environment variable whose name is most similar to the unknown `variable`, if one is
/// close enough to suggest.
fn nearest_variable(variable: &str) -> Option<String> {
    // Compare the names without `ASPEN_`, because the shared prefix would make all of them look similar.
    let own = |name: &str| name.trim_start_matches(PREFIX).to_owned();
    let others = schema::OTHER_VARIABLES.iter().map(|&name| own(name));
    let known: Vec<String> = KEYS.iter().map(|key| own(&key.variable())).chain(others).collect();
    schema::nearest(&own(variable), &known).map(|name| format!("{PREFIX}{name}"))
}

/// Converts the text of a flag or an environment variable to the type of the setting `key`. Text that does
/// not parse is returned as a string, so that validation refuses it later.
fn typed(key: &Key, text: &str) -> Value {
    match key.kind {
        Kind::Text => Value::from(text),
        Kind::Number(_) => {
            let number = text.parse::<u64>().ok().or_else(|| key.parse_with_unit(text));
            number.map_or_else(|| Value::from(text), Value::from)
        }
        Kind::Bool => text.parse::<bool>().map_or_else(|_| Value::from(text), Value::from),
        Kind::Tables => inline_toml(text).unwrap_or_else(|| Value::from(text)),
        Kind::List => {
            let items = text.split(',').map(str::trim).filter(|item| !item.is_empty());
            Value::from(items.map(Value::from).collect::<Vec<_>>())
        }
    }
}

fn inline_toml(text: &str) -> Option<Value> {
    Value::serialize(text.trim().parse::<toml::Value>().ok()?).ok()
}

/// Returns a layer with the settings that a program has given to its embedded node. Their values are written
/// as in environment variables, but a list may also be a TOML array.
pub(super) fn program(values: &[(String, String)]) -> Result<Layer, ConfigError> {
    let mut layer = Layer::new(PROGRAM);
    for (name, text) in values {
        let key = schema::find(name).ok_or_else(|| unknown(Origin::Program, name))?;
        let array = inline_toml(text).filter(|value| key.kind == Kind::List && value.as_array().is_some());
        layer.set(key.name, array.unwrap_or_else(|| typed(key, text)));
    }
    Ok(layer)
}

/// Reads and parses the TOML configuration file at `path`.
pub(super) fn file(path: &Path) -> Result<Layer, ConfigError> {
    let text = text::read(path, CONFIG_FILE_MAX_BYTES).map_err(|source| match source.kind() {
        io::ErrorKind::FileTooLarge => ConfigError::FileTooLong { path: path.to_owned() },
        io::ErrorKind::InvalidData => ConfigError::Encoding { path: path.to_owned(), source },
        _ => ConfigError::ReadFile { path: path.to_owned(), source },
    })?;
    parse(path, &text)
}

/// Parses the text of a configuration file.
pub(super) fn parse(path: &Path, text: &str) -> Result<Layer, ConfigError> {
    let values: Dict = toml::from_str(text).map_err(|source| syntax_error(path, text, &source))?;
    refuse_unknown(path, &values)?;
    let written = Value::from(values.clone());
    let mut layer = Layer { name: FILE, path: Some(path.to_owned()), values };
    for key in KEYS {
        if let Some(number) =
            written.find_ref(key.name).and_then(|value| key.parse_with_unit(value.as_str()?))
        {
            layer.set(key.name, number);
        }
    }
    Ok(layer)
}

/// Converts the TOML parser's error, which quotes the faulty line, to a `ConfigError` that does not.
fn syntax_error(path: &Path, text: &str, error: &toml::de::Error) -> ConfigError {
    let path = path.to_owned();
    if advice::is_configuration(text) {
        return ConfigError::EtcdFile { path };
    }
    let source = ParseError::at(text, error.span().unwrap_or_default().start, error.message());
    ConfigError::SyntaxFile { path, source }
}

fn refuse_unknown(path: &Path, values: &Dict) -> Result<(), ConfigError> {
    for (name, value) in values {
        match value {
            Value::Dict(_, table) if schema::is_table(name) => {
                for key in table.keys() {
                    let full = format!("{name}.{key}");
                    if schema::find(&full).is_none() {
                        return Err(
                            misplaced(path, name, key).unwrap_or_else(|| unknown_in_file(path, &full))
                        );
                    }
                }
            }
            // Accept a known top-level key, but not a quoted name with a dot, such as `"kv.max_txn_ops"`.
            // TOML does not read that as a key inside the table `kv`, so the last match arm refuses it.
            _ if schema::find(name).is_some() && !name.contains('.') => {}
            // This is the name of a settings table, such as `raft`, but its value is not a table. Let it pass
            // here: it is refused later, when the settings are deserialized.
            _ if schema::is_table(name) => {}
            _ => {
                return Err(outside_its_table(path, name).unwrap_or_else(|| unknown_in_file(path, name)));
            }
        }
    }
    Ok(())
}

/// Returns an error that says where the setting `name` belongs, if it was written under the wrong TOML
/// heading `table`. It may belong in another table or at the top level. Returns `None` if no such place is
/// known for `name`.
pub(super) fn misplaced(path: &Path, table: &str, name: &str) -> Option<ConfigError> {
    outside_its_table(path, name).or_else(|| {
        let is_general = schema::find(name).is_some() || schema::is_table(name);
        is_general.then(|| ConfigError::BelowTable {
            key: name.to_owned(),
            table: table.to_owned(),
            path: path.to_owned(),
        })
    })
}

fn outside_its_table(path: &Path, name: &str) -> Option<ConfigError> {
    // Never suggest that a bare key belongs in the table `hiqlite`. That table's keys are common words, such
    // as `tls` and `nodes`, so the operator probably meant something else.
    let is_meant = |&(table, key): &(&str, &str)| {
        (key == name && table != "hiqlite") || name == format!("{table}.{key}")
    };
    let (table, key) = KEYS.iter().filter_map(|key| key.name.split_once('.')).find(is_meant)?;
    Some(ConfigError::OutsideTable { key, table, path: path.to_owned() })
}

fn unknown_in_file(path: &Path, key: &str) -> ConfigError {
    unknown(Origin::File(path.to_owned()), key)
}

fn unknown(origin: Origin, key: &str) -> ConfigError {
    let known: Vec<String> = KEYS.iter().map(|key| key.name.to_owned()).collect();
    let nearest = schema::nearest(key, &known);
    ConfigError::UnknownKey { key: shown_name(key).to_owned(), nearest, origin, allowed: known.join(", ") }
}

/// Returns one layer for each setting that the given etcd flags set. Each layer is named after its flag, so
/// that errors can name the flag.
pub(super) fn etcd_flags(flags: &Flags) -> impl Iterator<Item = Layer> {
    flags.etcd.settings().map(|(flag, name, text)| {
        let mut layer = Layer::new(flag);
        layer.set(name, typed(schema::find(name).expect("every flag sets a key"), &text));
        layer
    })
}

/// Returns a layer with the settings from Aspen's own command-line flags, as opposed to etcd's.
pub(super) fn flags(flags: &Flags) -> Layer {
    let mut layer = Layer::new(FLAGS);
    for (key, values) in &flags.settings.values {
        let items: Vec<_> = values.iter().map(|item| item.trim()).filter(|item| !item.is_empty()).collect();
        match (&key.kind, values.first()) {
            (Kind::List, _) if !items.is_empty() => layer.set(key.name, items),
            (Kind::List, _) | (_, None) => {}
            (_, Some(text)) => layer.set(key.name, typed(key, text)),
        }
    }
    layer
}
