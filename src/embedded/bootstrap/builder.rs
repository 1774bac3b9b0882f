//! Collects the settings of an embedded node, and starts it.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use aspen_node::config::{Loaded, Origin, ProgramSettings};

use super::error::{Error, ErrorKind};
use super::handle::BootstrapHandle;
use super::life::Life;
use super::private_dir::{PrivateDir, RemoveOnDrop};

/// The settings of a node that is about to start.
///
/// They are the settings of `aspen-node`, which `docs/reference/configuration.md` lists. The node reads no
/// `ASPEN_*` variable and no systemd credential, and three defaults differ:
///
/// | setting | default |
/// |---|---|
/// | `http_addr` | none, so the node has no client port |
/// | `iroh_addr` | a free port of loopback, unless `initial_cluster`, `peers`, `bootstrap` or `join_ticket_file` asks for other members |
/// | `memory_limit_bytes` | 512 MiB |
///
/// `log_filter` and `log_format` have no effect, because the program owns logging.
#[derive(Clone, Debug)]
#[must_use]
pub struct Builder {
    settings: ProgramSettings,
    data_dir: Option<PathBuf>,
    /// The temporary directory in which `data_dir` lies, if any.
    pub(crate) within: Option<Arc<PrivateDir>>,
}

impl Builder {
    /// A node that keeps its data in the directory `dir`, which it creates if that is missing. A write that
    /// the node has acknowledged survives a kill of the program and a power cut.
    ///
    /// A member of a cluster of several records that under `$XDG_STATE_HOME` or `~/.local/state`. If it later
    /// finds `dir` empty, it joins its cluster or waits, and creates no second one.
    pub fn on_disk(dir: impl Into<PathBuf>) -> Self {
        Self { settings: ProgramSettings::default(), data_dir: Some(dir.into()), within: None }
            .set("storage", "redb")
    }

    /// A node that keeps its data in memory, and loses it when it stops.
    ///
    /// A lone node keeps its key and a few other files in a private temporary directory, which is removed
    /// with the node. A member of a cluster needs the setting `data_dir` for them, cannot use
    /// `initial_cluster`, and must join under a new ID after each stop.
    pub fn in_memory() -> Self {
        Self { settings: ProgramSettings::default(), data_dir: None, within: None }.set("storage", "memory")
    }

    /// Sets the setting `name`, such as `http_addr` or `kv.max_txn_ops`. [`Self::start`] checks it.
    ///
    /// `value` is written as in the setting's environment variable, so commas separate the items of a list. A
    /// list may also be a TOML array, as `peers` needs for its tables:
    /// `[{ node_id = 2, public_key = "7662…", addresses = ["rome:4601"] }]`. `users` and `roles` each take
    /// one inline table, as in `{ root = { password_file = "/etc/app/root" } }`.
    pub fn set(mut self, name: &str, value: impl ToString) -> Self {
        self.settings.values.push((name.to_owned(), value.to_string()));
        self
    }

    /// Gives the cluster secret as a value, such as that of an environment variable. `secret` is what
    /// `cluster_secret_file` would hold, and overrides that setting. It appears in no log, error, `Debug`
    /// output or support bundle, and is not stored.
    pub fn cluster_secret(mut self, secret: impl Into<String>) -> Self {
        self.settings.cluster_secret = Some(secret.into());
        self
    }

    /// Reads further settings from a configuration file of `aspen-node`. The builder's own settings, and its
    /// choice of a directory or memory, override the file. A second call replaces the first.
    pub fn config_file(mut self, path: impl Into<PathBuf>) -> Self {
        self.settings.file = Some(path.into());
        self
    }

    /// Makes the node serve the operator's commands, which the program runs with `Builder::run_command`.
    ///
    /// The node listens on the Unix socket `commands.sock` in its directory, whose path may have any length.
    /// Only the program's user and root can connect, and they have all permissions. A node in memory needs
    /// the setting `data_dir` for it. Until the node has a cluster, the commands only say what it waits for.
    /// A builder for [`BootstrapHandle::reload`] needs this call too.
    pub fn command_socket(mut self) -> Self {
        self.settings.has_command_socket = true;
        self
    }

    /// Starts the node. Returns once its ports are open, or once it has begun to wait for the other hosts of
    /// `initial_cluster`. So one task can start several members in turn. [`BootstrapHandle::ready`] waits
    /// until the node serves.
    ///
    /// If the program has stopped or dropped a node with the same directory, and that has not ended yet, this
    /// waits for it. Dropping the future stops the new node. A repair of the directory can take long, and is
    /// finished first.
    ///
    /// # Errors
    ///
    /// If a setting is invalid, the directory or a port is in use, or the node fails while it starts.
    pub async fn start(mut self) -> Result<BootstrapHandle, Error> {
        self.move_data_dir_to_settings()?;
        let mut settings = self.load()?;
        let mut own_dir = None;
        if settings.origin("data_dir") == Origin::Default {
            let dir = PrivateDir::create()?;
            self.set_data_dir_first(dir.path().to_owned())?;
            settings = self.load()?;
            self.within = Some(dir.clone());
            own_dir = Some(RemoveOnDrop(dir));
        }
        settings.config.is_disposable = self.within.is_some();
        for warning in settings.config.warnings() {
            tracing::warn!("{warning}");
        }
        let handle = BootstrapHandle::new(Life::begin(settings, self.within).await?, own_dir);
        handle.life.started().await?;
        Ok(handle)
    }

    /// Loads the settings for a reload of the node in `data_dir`. That is also the directory of a lone node
    /// in memory, for which the program names none.
    pub(super) fn load_again(mut self, data_dir: &Path) -> Result<Loaded, Error> {
        self.move_data_dir_to_settings()?;
        if self.load()?.origin("data_dir") == Origin::Default {
            self.set_data_dir_first(data_dir.to_owned())?;
        }
        self.load()
    }

    /// Returns the settings that the operator's commands use. It creates no temporary directory.
    #[cfg(feature = "commands")]
    pub(super) fn into_config(mut self) -> Result<aspen_node::config::Config, Error> {
        self.move_data_dir_to_settings()?;
        self.settings.load_for_command().map_err(|error| Error::new(ErrorKind::InvalidSettings, error))
    }

    /// Returns a builder that has only this one's directory, if the program has named that itself.
    #[cfg(feature = "commands")]
    pub(super) fn with_only_directory(&self) -> Option<Self> {
        let set = self.settings.values.iter().rfind(|(name, _)| name == "data_dir");
        set.map(|(_, dir)| PathBuf::from(dir)).or_else(|| self.data_dir.clone()).map(Self::on_disk)
    }

    fn move_data_dir_to_settings(&mut self) -> Result<(), Error> {
        self.data_dir.take().map_or(Ok(()), |dir| self.set_data_dir_first(dir))
    }

    fn set_data_dir_first(&mut self, dir: PathBuf) -> Result<(), Error> {
        let text = dir.into_os_string().into_string().map_err(|dir| {
            let message = format!("the path {} is not UTF-8. Choose another directory", dir.display());
            Error::new(ErrorKind::InvalidSettings, message)
        })?;
        self.settings.values.insert(0, ("data_dir".to_owned(), text));
        Ok(())
    }

    fn load(&self) -> Result<Loaded, Error> {
        self.settings.load().map_err(|error| Error::new(ErrorKind::InvalidSettings, error))
    }
}
