//! Loads the settings of a node that a program embeds. They are those of `aspen-node`, but come from the
//! program instead of flags and the environment, and a few have other defaults.

use std::path::PathBuf;

use figment::Figment;

use super::layers::{self, Layer};
use super::{Config, ConfigError, ControlBackend, Loaded, Origin, Storage, home, validate, validate_peer};

/// The default of `memory_limit_bytes`. The rest of the process's memory is the program's.
const MEMORY_LIMIT_BYTES: u64 = 512 * 1024 * 1024;

/// The default of `iroh_addr` for a node that is alone: a free port of loopback.
const LONE_PEER_ADDR: &str = "127.0.0.1:0";

/// The settings that a program has given.
#[derive(Clone, derive_more::Debug, Default)]
pub struct ProgramSettings {
    /// A configuration file of `aspen-node`.
    pub file: Option<PathBuf>,
    /// Settings by their names, with values as text. They override the file, and a later one overrides an
    /// earlier one.
    pub values: Vec<(String, String)>,
    /// The text of the cluster secret, which replaces `cluster_secret_file`. It is not among the values,
    /// because errors and support bundles quote those.
    #[debug(skip)]
    pub cluster_secret: Option<String>,
    /// Whether the node serves the commands that the program lends out.
    pub has_command_socket: bool,
}

impl ProgramSettings {
    /// Loads and validates the settings. The node has a client port only if they set `http_addr`.
    ///
    /// # Errors
    ///
    /// [`ConfigError`], which names the setting or the file, and what is allowed.
    pub fn load(&self) -> Result<Loaded, ConfigError> {
        let mut loaded = self.merge()?;
        if let Some(text) = &self.cluster_secret {
            loaded.give_cluster_secret(text)?;
        }
        validate::check(&loaded, validate_peer)?;
        make_paths_absolute(&mut loaded.config);
        // Forget the settings that have no effect, so that no reload compares them and no bundle shows them.
        let unused = loaded.config.lacks_client_port.then_some("http_addr");
        for name in unused.into_iter().chain(["log_filter", "log_format"]) {
            loaded.values.remove(name);
        }
        Ok(loaded)
    }

    /// Loads the settings for one of the operator's commands. It reads no secret and validates little,
    /// because `recover` must also run if a secret is out of reach, and `keygen` before its file exists.
    ///
    /// # Errors
    ///
    /// [`ConfigError`], if the settings cannot be parsed, or name no directory.
    pub fn load_for_command(&self) -> Result<Config, ConfigError> {
        let mut loaded = self.merge()?;
        if let Some(text) = &self.cluster_secret {
            // A command that needs the secret says that it has found none.
            loaded.give_cluster_secret(text).ok();
        }
        make_paths_absolute(&mut loaded.config);
        Ok(loaded.config)
    }

    fn merge(&self) -> Result<Loaded, ConfigError> {
        let file = self.file.as_deref().map(layers::file).transpose()?;
        let program = layers::program(&self.values)?;
        let over = |defaults: &Layer| {
            Loaded::extract(file.iter().fold(Figment::from(defaults), Figment::merge).merge(&program))
        };
        let mut defaults = layers::defaults();
        defaults.set("memory_limit_bytes", MEMORY_LIMIT_BYTES);
        let is_alone = over(&defaults)?.config.is_alone();
        if is_alone {
            defaults.set("iroh_addr", LONE_PEER_ADDR);
        }
        let mut loaded = over(&defaults)?;
        loaded.config.lacks_client_port = loaded.origin("http_addr") == Origin::Default;
        loaded.config.has_lone_peer_addr = is_alone && loaded.origin("iroh_addr") == Origin::Default;
        if loaded.config.control_backend != ControlBackend::Raft {
            return Err(loaded.refused("control_backend", "a program can embed only a node on raft"));
        }
        let may_lack_directory = is_alone && loaded.config.storage == Storage::Memory;
        if loaded.origin("data_dir") == Origin::Default && !may_lack_directory {
            let reason = "only a lone node in memory can do without data_dir. A member of a cluster keeps its key and its former IDs there";
            return Err(loaded.refused("storage", reason));
        }
        loaded.config.has_command_socket = self.has_command_socket;
        if loaded.origin("data_dir") == Origin::Default && self.has_command_socket {
            let reason =
                "the operator's commands find the node by a socket in its directory, so set data_dir";
            return Err(loaded.refused("storage", reason));
        }
        let home = std::env::var_os("HOME").map(|home| ("HOME".into(), home));
        home::expand(&mut loaded, home.as_slice())?;
        Ok(loaded)
    }
}

/// The program may change its working directory while the node runs.
fn make_paths_absolute(config: &mut Config) {
    for (_, path) in config.paths_mut() {
        *path = std::path::absolute(&path).unwrap_or_else(|_| path.clone());
    }
}

impl Config {
    fn is_alone(&self) -> bool {
        self.starts_alone() && self.join_ticket_file.is_none()
    }
}
