//! Merges the layers into checked settings, and says which layer has set a value that cannot be read.

use std::ffi::OsString;

use aspen_client::parse_error::{shown_name, without_input};
use figment::Figment;
use figment::value::Value;

use super::etcd::variables::EtcdVariables;
use super::key::{self, Key};
use super::layers::{self, Layer};
use super::secret_file::Secret;
use super::{Config, ConfigError, Flags, KEYS, Loaded, Origin, credentials, home, schema, users, validate};

/// The inputs to `Config::load`: the command line, the environment, and a validator for the entries of
/// `peers`.
pub struct Sources<'a> {
    /// The command line.
    pub flags: &'a Flags,
    /// All environment variables. Settings are read from those that begin with `ASPEN_`.
    pub environment: Vec<(OsString, OsString)>,
    /// Validates a `peers` entry that is a ticket: a string with a node's ID, public key and addresses. The
    /// error says why the ticket is invalid.
    pub validate_peer: fn(&str) -> Result<(), String>,
}

impl Config {
    /// Loads the settings from the defaults, the environment, the configuration file and the flags, and
    /// validates the result.
    ///
    /// # Errors
    ///
    /// [`ConfigError`], which names the key or the file, the layer that set it, and what is allowed.
    pub fn load(sources: &Sources<'_>) -> Result<Loaded, ConfigError> {
        let environment = layers::environment(&sources.environment)?;
        let path = sources.flags.config.as_ref().or(environment.config_file.as_ref());
        let file = path.map(|path| layers::file(&aspen_client::home::expand(path.clone()))).transpose()?;
        Self::from_layers(environment, file, sources)
    }

    /// Like [`Self::load`], but takes the environment and the configuration file already parsed.
    pub(super) fn from_layers(
        environment: layers::Environment,
        file: Option<Layer>,
        sources: &Sources<'_>,
    ) -> Result<Loaded, ConfigError> {
        let figment = Figment::from(layers::defaults()).merge(environment.settings);
        let figment = file.into_iter().chain(layers::etcd_flags(sources.flags)).fold(figment, Figment::merge);
        let mut loaded = Loaded::extract(figment.merge(layers::flags(sources.flags)))?;
        let config = &mut loaded.config;
        config.credentials_dir = environment.credentials_dir;
        let path = sources.flags.config.as_ref().or(environment.config_file.as_ref());
        config.credential_store = credentials::store(sources.flags, path);
        config.join = sources.flags.settings.join.as_deref().and_then(Secret::new);
        if let Some(reason) = sources.flags.etcd.contradiction(config) {
            return Err(ConfigError::EtcdFlags(reason));
        }
        loaded.unknown_variables = environment.unknown;
        loaded.etcd_variables = EtcdVariables::of(&sources.environment);
        home::expand(&mut loaded, &sources.environment)?;
        validate::check(&loaded, sources.validate_peer)?;
        Ok(loaded)
    }
}

impl Loaded {
    /// Adds the defaults of the network profile to the merged layers, and reads the settings from them. Only
    /// their types are checked.
    pub(super) fn extract(figment: Figment) -> Result<Self, ConfigError> {
        let profile =
            figment.extract_inner("network_profile").map_err(|error| bad_value(&figment, &error))?;
        let figment = figment.join(layers::profile(profile));
        let config = figment.extract().map_err(|error| bad_value(&figment, &error))?;
        let values = KEYS.iter().filter_map(|key| Some((key.name, set_value(&figment, key)?))).collect();
        Ok(Self { config, values, unknown_variables: Vec::new(), etcd_variables: EtcdVariables::of(&[]) })
    }
}

/// Looks up the effective value of the setting `key`, and the source that set it. Returns `None` if the
/// setting has no value.
fn set_value(figment: &Figment, key: &Key) -> Option<(Value, Origin)> {
    let value = figment.find_value(key.name).ok()?;
    let metadata = figment.get_metadata(value.tag()).expect("every value comes from a layer");
    Some((value, Layer::origin(metadata, key)))
}

/// Converts figment's deserialization error to a `ConfigError` that names the setting, the source that set
/// it, and the allowed values. It leaves out the value, which may be a secret in the wrong place.
pub(super) fn bad_value(figment: &Figment, error: &figment::Error) -> ConfigError {
    let path = error.path.join(".");
    let Some(key) = schema::find_enclosing(&path) else {
        // No single setting matches the error's path. So the error must be about a table such as `raft`,
        // which was given a value that is not a table. `Layer::origin` needs a setting to describe the
        // source, so pass it the table's first setting.
        let table = error.path.first().cloned().unwrap_or_default();
        let keys = KEYS.iter().find(|key| key.name.starts_with(&format!("{table}.")));
        let key = keys.expect("unknown keys are refused layer by layer, before values are read");
        let origin = error.origins().first().map_or(Origin::Default, |it| Layer::origin(&it.metadata, key));
        return ConfigError::NotATable { table, origin };
    };
    let (value, origin) = set_value(figment, key).expect("a value that is refused was set");
    if let (figment::error::Kind::UnknownField(name, _), Origin::File(file)) = (&error.kind, &origin)
        && let Some(misplaced) = layers::misplaced(file, key.name, name)
    {
        return misplaced;
    }
    ConfigError::BadValue {
        key: key.name,
        value: None,
        origin,
        reason: match key.kind {
            key::Kind::Tables => users::reason(&path, &error.kind),
            key::Kind::List if value.as_str().is_some() => {
                r#"in a file, a list needs brackets, as in ["first", "second"]"#.to_owned()
            }
            key::Kind::Number(_) if value.as_str().is_some_and(|text| text.parse::<u64>().is_ok()) => {
                "a number without a unit must not be in quotes".to_owned()
            }
            _ if key.is_size() && value.as_str().is_some() => "it has no known unit".to_owned(),
            _ if key.time_unit().is_some() && value.as_str().is_some() => {
                "it has no known unit, or is more precise than this setting".to_owned()
            }
            _ => match error.path.iter().find_map(|part| part.parse::<usize>().ok()) {
                Some(index) => format!("in entry {}, {}", index + 1, reason(&error.kind)),
                None => reason(&error.kind),
            },
        },
        allowed: key.allowed().into(),
    }
}

/// Says what is wrong with a value, without quoting it or naming Rust types.
fn reason(kind: &figment::error::Kind) -> String {
    use figment::error::Kind;
    match kind {
        Kind::InvalidType(..) => "it has the wrong type".to_owned(),
        Kind::UnknownVariant(..) => "it is not one of the choices".to_owned(),
        Kind::UnknownField(name, known) => {
            format!("the field '{}' is not one of {}", shown_name(name), known.join(", "))
        }
        Kind::MissingField(_) | Kind::DuplicateField(_) => kind.to_string(),
        Kind::Message(message) => without_input(message),
        _ => "it is not an allowed value".to_owned(),
    }
}
