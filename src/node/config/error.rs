//! `ConfigError`, which says why settings are invalid, and `Origin`, which says where a setting's value came
//! from.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;

use aspen_access::cluster_secret::InvalidClusterSecret;
use aspen_client::parse_error::ParseError;
use bytesize::ByteSize;

use super::secret_file::SecretFileError;
use super::{CONFIG_FILE_MAX_BYTES, NetworkProfile};

/// Where a setting's value came from, such as a flag or a file. Messages show it so that the operator can
/// find the value.
#[derive(Clone, Debug, PartialEq, Eq, derive_more::Display)]
pub enum Origin {
    /// The value is the built-in default.
    #[display("default")]
    Default,
    /// The value is the default for this `network_profile`.
    #[display("default of network_profile \"{_0}\"")]
    Profile(NetworkProfile),
    /// The environment variable with this name.
    #[display("environment variable {_0}")]
    Environment(String),
    /// The configuration file at this path.
    #[display("file {}", _0.display())]
    File(PathBuf),
    /// The command-line flag with this name, including its leading dashes.
    #[display("flag {_0}")]
    Flag(String),
    /// The systemd credential with this name.
    #[display("systemd credential {_0}")]
    Credential(&'static str),
    /// The program that embeds the node.
    #[display("the program that embeds the node")]
    Program,
}

/// Why settings are refused.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// The file cannot be read.
    #[error("cannot read the configuration file {}: {source}. Check the path and its permissions", path.display())]
    ReadFile { path: PathBuf, source: io::Error },
    /// The configuration file's bytes cannot be decoded as text.
    #[error("cannot read the configuration file {}: {source}", path.display())]
    Encoding { path: PathBuf, source: io::Error },
    /// The file exceeds the size limit for configuration files.
    #[error(
        "the configuration file {} is larger than {}. Check that the path names the right file",
        path.display(),
        ByteSize(CONFIG_FILE_MAX_BYTES)
    )]
    FileTooLong { path: PathBuf },
    /// The file is not valid TOML.
    #[error("the configuration file {} is not valid TOML: {source}", path.display())]
    SyntaxFile {
        path: PathBuf,
        /// The parser's error, with the position and the cause.
        source: ParseError,
    },
    /// The file is a configuration file of etcd.
    #[error(
        "{} looks like a configuration file of etcd, which Aspen does not read: write the settings as TOML, or pass them as flags (docs/etcd.md)",
        path.display()
    )]
    EtcdFile { path: PathBuf },
    /// One of the etcd-compatible flags that were given contradicts the node's other settings.
    #[error("{0}")]
    EtcdFlags(&'static str),
    /// A new node would start a single-node cluster, although `ETCD_INITIAL_CLUSTER` lists several members.
    /// Aspen does not use that variable.
    #[error(
        "ETCD_INITIAL_CLUSTER lists {count} members, but it has no effect here, and this new node would start a cluster of one. Pass --initial-cluster HOST,HOST,HOST and --cluster-secret-file to all nodes, or unset the variable"
    )]
    EtcdInitialCluster {
        /// The number of members that `ETCD_INITIAL_CLUSTER` lists.
        count: usize,
    },
    /// A setting needs the cluster secret, but there is none.
    #[error(
        "{needed_by} is set, but cluster_secret_file is not, and there is no systemd credential cluster-secret. Create the file with `(set -C; umask 077; head -c 32 /dev/urandom | base64 >FILE)`, and copy it to all nodes"
    )]
    ClusterSecretMissing {
        /// The setting.
        needed_by: &'static str,
    },
    /// The cluster secret is too short to resist guessing, or contains whitespace or non-ASCII characters.
    /// Those characters are refused because different editors may save them as different bytes.
    #[error(
        "the cluster secret in cluster_secret_file {} {source}. Generate one with `head -c 32 /dev/urandom | base64`, and copy it to all nodes",
        path.display()
    )]
    ClusterSecretUnfit {
        path: PathBuf,
        /// What a secret must look like.
        source: InvalidClusterSecret,
    },
    /// The cluster secret that a program has given is invalid.
    #[error(
        "the value of cluster_secret {0}. Generate one with `head -c 32 /dev/urandom | base64`, and give it to all nodes"
    )]
    GivenSecretUnfit(#[source] InvalidClusterSecret),
    /// A program has given a cluster secret that no setting uses.
    #[error(
        "cluster_secret is given, but initial_cluster is not set, and auto_tls is off. Set one of them, or give no secret"
    )]
    GivenSecretUnused,
    /// The configuration names a setting that does not exist.
    #[error("unknown key '{key}', set by {origin}.{} Valid keys: {allowed}", did_you_mean(nearest))]
    UnknownKey {
        /// The key as it was written, unless it may be a secret.
        key: String,
        /// Where the key was set.
        origin: Origin,
        /// A known key with a similar name, to suggest to the operator.
        nearest: Option<String>,
        /// All valid keys, separated by commas.
        allowed: String,
    },
    /// A top-level setting was written below the heading of a TOML table, and so became a key of that table.
    #[error(
        "'{key}' in {} is below the heading of the table {table}, so TOML reads it as a key of that table. Move it above the first table",
        path.display()
    )]
    BelowTable {
        /// The setting.
        key: String,
        /// The TOML table below whose heading the setting was written.
        table: String,
        path: PathBuf,
    },
    /// A key that belongs in a TOML table was written outside of that table.
    #[error("'{key}' in {} belongs to the table {table}. Move it below a line [{table}]", path.display())]
    OutsideTable {
        /// The key, without its table.
        key: &'static str,
        /// The table that the key belongs in.
        table: &'static str,
        path: PathBuf,
    },
    /// A setting's value is invalid: it has the wrong type, is out of range, or conflicts with another
    /// setting.
    #[error("{key}{}, set by {origin}, is invalid: {reason}. Allowed: {allowed}", assigned(value))]
    BadValue {
        key: &'static str,
        /// The invalid value, shortened for display. It is `None` if it cannot be parsed, or may be a secret.
        value: Option<String>,
        /// Where the value was set.
        origin: Origin,
        /// What is wrong with the value.
        reason: String,
        /// A description of the allowed values.
        allowed: Box<str>,
    },
    /// A name that must be a TOML table, such as `raft`, was given a value that is not a table.
    #[error(
        "'{table}', set by {origin}, must be a table. Write [{table}] on its own line, and its keys below it"
    )]
    NotATable {
        table: String,
        /// Where the value was set.
        origin: Origin,
    },
    /// An environment variable that is not valid UTF-8.
    #[error("environment variable {variable} is not valid UTF-8. Set it to text, or unset it")]
    NotUnicode {
        /// The variable's name.
        variable: String,
    },
    /// The HTTP address can be reached from other machines, but neither a token nor `client_ca` is
    /// configured. Anyone on the network could read and write.
    #[error(
        "http_addr = {http_addr}, set by {origin}, can be reached from other machines, and \
         http_token_file is not set, so anyone on the network could read and write. Set http_token_file to a \
         file with a bearer token, turn on auto_tls, require client certificates with client_ca, or set \
         http_addr to a loopback address such as 127.0.0.1:4600"
    )]
    TokenMissing {
        /// The address.
        http_addr: SocketAddr,
        /// Where `http_addr` was set.
        origin: Origin,
    },
    /// A secret cannot be read from its file.
    #[error("{key} cannot be used: {source}")]
    ReadSecret {
        /// The setting for the file.
        key: &'static str,
        /// What is wrong with the file.
        source: SecretFileError,
    },
    /// Like [`Self::ReadSecret`], but it also says where the file's path was set.
    #[error("{key}, set by {origin}, cannot be used: {source}")]
    SecretFile {
        /// The key that names the file.
        key: &'static str,
        /// Where the file's path was set.
        origin: Origin,
        /// What is wrong with the file.
        source: SecretFileError,
    },
    /// A user's password file that cannot be read.
    #[error("the password_file of the user {user} cannot be used: {source}")]
    PasswordFile {
        user: String,
        /// What is wrong with the file.
        source: SecretFileError,
    },
    /// A password file whose text is not a valid password.
    #[error("the password_file {} of the user {user} cannot be used: {source}", path.display())]
    Password {
        user: String,
        path: PathBuf,
        /// Why the file's text is not a valid password.
        source: aspen_access::declared::PasswordError,
    },
    /// The HTTP token file has more than two lines, or contains spaces or other characters that a bearer
    /// token in an HTTP header cannot have.
    #[error(
        "http_token_file = {}, set by {origin}, holds a token that no HTTP header can carry. The file must \
         have one line of visible ASCII characters without spaces, or two such lines during a rotation. \
         A comment needs a line of its own that begins with '#'",
        path.display()
    )]
    TokenNotVisible {
        path: PathBuf,
        /// Where the file's path was set.
        origin: Origin,
    },
    /// `control_backend` is `hiqlite`, but this binary was built without that backend.
    #[error(
        "control_backend = \"hiqlite\", set by {origin}, is not built into this program. Set it to \"raft\", \
         or use a build with the feature `hiqlite`"
    )]
    BackendNotBuiltIn {
        /// Where `control_backend` was set.
        origin: Origin,
    },
    /// A secret that Hiqlite needs is not configured.
    #[error(
        "{key} is not set, and there is no systemd credential {credential}. Set it to a file with mode 0600 that holds \
         the shared secret of the Hiqlite cluster"
    )]
    HiqliteSecretMissing {
        /// The setting that should name the secret's file.
        key: &'static str,
        /// The name of the systemd credential that could supply the secret instead.
        credential: &'static str,
    },
    /// A Hiqlite secret is too short, or has characters other than visible ASCII.
    #[error(
        "{key} = {} holds an invalid secret. It must be one line of {} or more visible ASCII characters without spaces",
        path.display(), HIQLITE_SECRET_MIN_BYTES
    )]
    HiqliteSecretUnfit {
        /// The setting that names the file.
        key: &'static str,
        path: PathBuf,
    },
}

fn assigned(value: &Option<String>) -> String {
    value.as_ref().map_or_else(String::new, |value| format!(" = {value}"))
}

fn did_you_mean(nearest: &Option<String>) -> String {
    nearest.as_ref().map_or_else(String::new, |name| format!(" Did you mean '{name}'?"))
}

/// Shortest secret that Hiqlite accepts.
pub(super) const HIQLITE_SECRET_MIN_BYTES: usize = 16;
