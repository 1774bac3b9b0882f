//! The environment variables that configure a client. The command `aspen` uses the same names and rules, so a
//! program reaches the same cluster with the same identity.
//!
//! # Invariants
//!
//! No error contains a password or a token.

pub mod context;
mod layers;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fmt::Display;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::str::FromStr;

use self::context::{Connection, ContextError, Contexts};
pub use self::layers::Layers;
use crate::secret_file::{self, SecretFileError};
use crate::tls::TlsFiles;
use crate::token::HttpToken;
use crate::{BuildError, KnownClusters, KvClient, KvClientBuilder, Login, home, printable};

pub const CONTEXT: &str = "ASPEN_CONTEXT";
pub const ADDR: &str = "ASPEN_ADDR";
pub const CLUSTER_ID: &str = "ASPEN_CLUSTER_ID";
pub const TOKEN_FILE: &str = "ASPEN_TOKEN_FILE";
pub const CA_CERT: &str = "ASPEN_CA_CERT";
pub const CERT: &str = "ASPEN_CERT";
pub const CERT_KEY: &str = "ASPEN_CERT_KEY";
pub const CONFIG: &str = "ASPEN_CONFIG";
pub const USER: &str = "ASPEN_USER";
pub const PASSWORD_FILE: &str = "ASPEN_PASSWORD_FILE";
pub const PASSWORD: &str = "ASPEN_PASSWORD";

/// The address on which a node listens for clients if its settings have no `http_addr`.
pub const DEFAULT_ADDR: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 4600);

/// Path of the node's settings file when systemd runs the node as `aspen.service`.
pub const SETTINGS_FILE: &str = "/etc/aspen/aspen.toml";

/// Why the environment does not describe a client.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum EnvError {
    /// A variable, or the file that it names, cannot be used.
    #[error("cannot use {variable}: {reason}")]
    #[non_exhaustive]
    Invalid {
        /// The variable's name.
        variable: &'static str,
        /// What is wrong with it.
        reason: String,
    },
    /// `ASPEN_USER` is set, but its password is not.
    #[error("ASPEN_USER needs a password; set ASPEN_PASSWORD_FILE or ASPEN_PASSWORD")]
    NoPassword,
    /// `ASPEN_ADDR` is not set, and this machine has a node with settings, which may listen at any address.
    #[error(
        "ASPEN_ADDR is not set, and a program does not read the settings of this machine's node; set the variables that `aspen client add NAME --token --out DIR` prints"
    )]
    NoAddress,
    /// The context in `ASPEN_CONTEXT` cannot be loaded.
    #[error(transparent)]
    Context(#[from] ContextError),
    /// The client cannot be built from these settings.
    #[error(transparent)]
    Build(#[from] BuildError),
}

/// Why a password file is refused.
#[derive(Debug, thiserror::Error)]
pub enum PasswordFileError {
    #[error(transparent)]
    File(#[from] SecretFileError),
    #[error("the file has several lines. Write only the password, on one line")]
    NotOneLine,
}

impl KvClientBuilder {
    /// Returns a builder with the settings of the environment variables that the command `aspen` reads.
    /// `aspen client add NAME --token --out DIR` writes the files for a program, and prints these variables.
    ///
    /// | variable | meaning |
    /// |---|---|
    /// | `ASPEN_ADDR` | the members' addresses, separated by commas; by default `http://127.0.0.1:4600`. With a credential, an address without a scheme [usually means `https://`](crate::Address) |
    /// | `ASPEN_TOKEN_FILE` | the file with the bearer token |
    /// | `ASPEN_USER` | the user to log in as, unless a token file is set |
    /// | `ASPEN_PASSWORD_FILE`, or else `ASPEN_PASSWORD` | that user's password; the file must have mode 0600 |
    /// | `ASPEN_CA_CERT` | the PEM file with the CAs for `https://` addresses; by default the system's CAs. |
    /// | `ASPEN_CERT`, `ASPEN_CERT_KEY` | the PEM files with a client certificate and its key; by default one file has both |
    /// | `ASPEN_CLUSTER_ID` | the only cluster to accept; by default the one that this user last saw at the addresses ([`KnownClusters::of_user`]) |
    /// | `ASPEN_CONTEXT` | a [context](Self::from_context) that supplies what the other variables leave out |
    ///
    /// Unlike `aspen`, a program never prompts for a password, and never reads the settings or secrets of a
    /// node on its machine. So if that node has a settings file, `ASPEN_ADDR` or a context must be set. It
    /// also ignores the current context, so that `aspen context use` sends no program to another cluster.
    ///
    /// ```no_run
    /// # fn main() -> Result<(), aspen_client::EnvError> {
    /// use std::time::Duration;
    ///
    /// let client = aspen_client::KvClientBuilder::from_env()?.timeout(Duration::from_secs(60)).build()?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`EnvError`].
    pub fn from_env() -> Result<Self, EnvError> {
        let builder = Environment::of_process().builder()?;
        Ok(Self { known_clusters: KnownClusters::of_user(), ..builder })
    }

    /// Returns a builder with the settings that `aspen context add NAME` has saved for this user. Like
    /// `aspen --context NAME`, it ignores the variables of [`Self::from_env`], except for a password that the
    /// context lacks. The client contacts no address that the context does not list, not even the leader's.
    ///
    /// ```no_run
    /// # fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// let client = aspen_client::KvClientBuilder::from_context("home")?.build()?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`ContextError`].
    pub fn from_context(name: &str) -> Result<Self, ContextError> {
        let builder = Environment::of_process().builder_of_context(name)?;
        Ok(Self { known_clusters: KnownClusters::of_user(), ..builder })
    }
}

impl KvClient {
    /// Builds a client from the environment variables that [`KvClientBuilder::from_env`] lists. Nothing is
    /// sent yet.
    ///
    /// # Errors
    /// [`EnvError`].
    pub fn from_env() -> Result<Self, EnvError> {
        Ok(KvClientBuilder::from_env()?.build()?)
    }
}

/// The variables of a process.
pub struct Environment(BTreeMap<OsString, OsString>);

impl Environment {
    pub fn of_process() -> Self {
        Self(std::env::vars_os().collect())
    }

    /// Has none of the process's variables but the directory of its systemd credentials. So it names no user,
    /// no password and no context.
    pub fn without_settings() -> Self {
        Self(std::env::vars_os().filter(|(name, _)| name == "CREDENTIALS_DIRECTORY").collect())
    }

    pub fn password_file(&self) -> Option<PathBuf> {
        Some(home::expand(self.text(PASSWORD_FILE)?.into()))
    }

    /// Reads the password in `file`, which may be a pipe. Without a file, returns that of the variable.
    ///
    /// # Errors
    /// [`PasswordFileError`].
    pub fn password(&self, file: Option<&Path>) -> Result<Option<String>, PasswordFileError> {
        file.map_or_else(|| Ok(self.text(PASSWORD)), |path| self.read_password(path).map(Some))
    }

    /// Reads a password by the rules with which a node reads a user's `password_file`.
    ///
    /// # Errors
    /// [`PasswordFileError`].
    pub fn read_password(&self, path: &Path) -> Result<String, PasswordFileError> {
        let password = secret_file::read_once(path, self.get("CREDENTIALS_DIRECTORY").map(Path::new))?;
        if password.contains('\n') { Err(PasswordFileError::NotOneLine) } else { Ok(password) }
    }

    /// The path of the settings of this machine's node. The file need not exist.
    pub fn settings_file(&self) -> PathBuf {
        let named = self.get(CONFIG).filter(|path| !path.is_empty());
        home::expand(named.map_or_else(|| SETTINGS_FILE.into(), PathBuf::from))
    }

    /// Whether `ASPEN_CONFIG` names a node. Like an address, that wins over the current context.
    pub fn names_settings_file(&self) -> bool {
        self.get(CONFIG).is_some_and(|path| !path.is_empty())
    }

    /// The path of the user's contexts, or `None` if there is no home directory. The file need not exist.
    pub fn contexts_file(&self) -> Option<PathBuf> {
        let (named, home) = (self.get("XDG_CONFIG_HOME"), self.get(crate::system::HOME_VARIABLE));
        Some(home::xdg_dir(named.cloned(), home.cloned(), ".config")?.join("aspen/contexts.json"))
    }

    /// Reads the user's contexts.
    ///
    /// # Errors
    /// [`ContextError::File`].
    pub fn contexts(&self) -> Result<Contexts, ContextError> {
        self.contexts_file().map_or_else(|| Ok(Contexts::default()), |path| Contexts::read(&path))
    }

    /// The variables that are set, and replace the current context or a part of it.
    pub fn overriding_variables(&self) -> Vec<&'static str> {
        let all = [CONTEXT, CONFIG, ADDR, CLUSTER_ID, TOKEN_FILE, USER, CA_CERT, CERT, CERT_KEY];
        all.into_iter().filter(|variable| self.text(variable).is_some()).collect()
    }

    fn builder(&self) -> Result<KvClientBuilder, EnvError> {
        let layers = Layers::new(Connection::default(), self, |_| true)?;
        let mut given = layers.given();
        match self.get(CONTEXT).map(|name| name.to_string_lossy()) {
            Some(name) if name.is_empty() => {
                Err(invalid(CONTEXT, "it is empty; name a context, or unset it"))
            }
            Some(name) if name != context::NONE => {
                Ok(self.builder_in_context(&name, layers.over_context(self, &name)?)?)
            }
            _ if !given.addr.is_empty() => self.builder_of(given),
            _ if matches!(self.settings_file().try_exists(), Ok(false)) => {
                given.addr.push(format!("http://{DEFAULT_ADDR}").parse().expect("it has a host and a port"));
                self.builder_of(given)
            }
            _ => Err(EnvError::NoAddress),
        }
    }

    fn builder_of_context(&self, name: &str) -> Result<KvClientBuilder, ContextError> {
        self.builder_in_context(name, Layers::default().over_context(self, name)?)
    }

    /// Like [`Self::builder_of`], but the client stays with its addresses, and errors name the context
    /// instead of a variable.
    fn builder_in_context(&self, name: &str, settings: Connection) -> Result<KvClientBuilder, ContextError> {
        self.builder_of(settings).map(KvClientBuilder::only_given_addresses).map_err(|error| {
            let reason = match error {
                EnvError::Invalid { reason, .. } => reason,
                _ => format!("its user needs a password; set {PASSWORD_FILE} or {PASSWORD}"),
            };
            ContextError::Unusable { name: name.to_owned(), reason }
        })
    }

    fn builder_of(&self, settings: Connection) -> Result<KvClientBuilder, EnvError> {
        let Connection { addr, cluster_id, token_file, user, password_file, ca_cert, cert, cert_key } =
            settings;
        let token = token_file.as_deref().map(HttpToken::read).transpose();
        Ok(KvClientBuilder {
            addresses: addr,
            cluster_id,
            token: token.map_err(|error| invalid(TOKEN_FILE, error))?,
            login: user.map(|user| self.login(user, password_file)).transpose()?,
            tls: tls_files(ca_cert, cert, cert_key),
            ..KvClientBuilder::default()
        })
    }

    fn login(&self, user: String, password_file: Option<PathBuf>) -> Result<Login, EnvError> {
        let password = self.password(password_file.or_else(|| self.password_file()).as_deref());
        Ok(Login::new(
            user,
            password.map_err(|error| invalid(PASSWORD_FILE, error))?.ok_or(EnvError::NoPassword)?,
        ))
    }

    fn path(&self, variable: &'static str) -> Result<PathBuf, EnvError> {
        let path = self.get(variable).filter(|path| !path.is_empty());
        Ok(home::expand(
            path.ok_or_else(|| invalid(variable, "it is empty; name a file, or unset it"))?.into(),
        ))
    }

    /// The value of a variable, unless it is empty or is not UTF-8.
    pub fn text(&self, variable: &str) -> Option<String> {
        self.get(variable)?.to_str().filter(|text| !text.is_empty()).map(str::to_owned)
    }

    fn get(&self, variable: &str) -> Option<&OsString> {
        self.0.get(std::ffi::OsStr::new(variable))
    }
}

/// Combines the files for TLS. Without a file of its own, the key is in the certificate's file.
pub fn tls_files(ca_cert: Option<PathBuf>, cert: Option<PathBuf>, cert_key: Option<PathBuf>) -> TlsFiles {
    TlsFiles { authorities: ca_cert, identity: cert.map(|cert| (cert.clone(), cert_key.unwrap_or(cert))) }
}

/// Parses `item`, a part of the variable's `value`. The item may be a fragment of a password, which only the
/// whole value reveals.
fn parse<T: FromStr<Err: Display>>(variable: &'static str, item: &str, value: &str) -> Result<T, EnvError> {
    item.parse().map_err(|error: T::Err| {
        invalid(variable, printable::without_passwords_of(&error.to_string(), value))
    })
}

fn invalid(variable: &'static str, reason: impl Display) -> EnvError {
    EnvError::Invalid { variable, reason: reason.to_string() }
}
