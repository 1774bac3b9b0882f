//! The flags that every command takes. The modules have the arguments and the checks that several commands
//! share.

pub(crate) mod duration;
pub(crate) mod lease_id;
pub(crate) mod mistakes;
pub(crate) mod selection;
pub(crate) mod source;
mod typed;

use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use aspen_client::Address;
use aspen_client::environment;
use aspen_model::ClusterId;
use bytes::Bytes;
use clap::Parser;
use clap::builder::{NonEmptyStringValueParser, PathBufValueParser, TypedValueParser};

/// Longest name of a context. The name is part of the shell's prompt and of suggested commands.
const CONTEXT_NAME_MAX_BYTES: usize = 64;

/// The flags that every command takes, as they were parsed. Without a command, they start the shell.
#[derive(Clone, Debug, Parser)]
#[command(next_help_heading = "Global options")]
pub(crate) struct Globals {
    // This field comes first, because parsing a field removes its argument from the matches.
    #[command(flatten)]
    pub(crate) typed: typed::TypedFlags,

    /// Connect as `aspen context add` has saved under this name; none uses no context [default: the current
    /// context]
    #[arg(long, global = true, env = environment::CONTEXT, value_name = "NAME", value_parser = context_name)]
    pub context: Option<String>,

    /// Comma-separated client addresses of members (port 4600 if omitted), or `unix:///PATH`; if one fails,
    /// the next is tried. With a credential, an address without a scheme means https://, unless it is
    /// loopback and --ca-cert is not given [default: those of the context, or that of the node in
    /// ASPEN_CONFIG or /etc/aspen/aspen.toml, or http://127.0.0.1:4600]
    #[arg(
        long,
        global = true,
        env = environment::ADDR,
        hide_env_values = true,
        value_name = "http://HOST:PORT",
        value_delimiter = ','
    )]
    pub addr: Vec<Address>,

    /// Accept responses only from this cluster, and remember it [default: the cluster last seen at --addr]
    #[arg(long, global = true, env = environment::CLUSTER_ID, value_name = "ID")]
    pub cluster_id: Option<ClusterId>,

    /// File that contains the bearer token [default: for the local node, its own token if that is readable
    /// and --cert is not given]
    #[arg(long, global = true, env = environment::TOKEN_FILE, value_name = "FILE", value_parser = home_path())]
    pub token_file: Option<PathBuf>,

    /// Log in as this user instead of sending a token [default: without a token file, ASPEN_USER]
    #[arg(long, global = true, value_name = "NAME", value_parser = NonEmptyStringValueParser::new())]
    pub user: Option<String>,

    /// File of mode 0600 with the password of --user [default: ASPEN_PASSWORD_FILE, the text of
    /// ASPEN_PASSWORD, or a prompt]
    #[arg(long, global = true, value_name = "FILE", value_parser = home_path())]
    pub password_file: Option<PathBuf>,

    /// PEM file with the CA certificates for the https:// addresses in --addr [default: on a member with
    /// auto_tls, the cluster's CA; otherwise the local node's certificate for that node, and the system's CAs
    /// for others]
    #[arg(long, global = true, env = environment::CA_CERT, value_name = "FILE", alias = "cacert", value_parser = home_path())]
    pub ca_cert: Option<PathBuf>,

    /// PEM file with a client certificate, for nodes that require one
    #[arg(long, global = true, env = environment::CERT, value_name = "FILE", value_parser = home_path())]
    pub cert: Option<PathBuf>,

    /// PEM file with the private key of --cert [default: the file of --cert]
    #[arg(long, global = true, env = environment::CERT_KEY, value_name = "FILE", value_parser = home_path())]
    pub cert_key: Option<PathBuf>,

    /// Print results and errors as JSON
    #[arg(long, global = true)]
    pub json: bool,

    /// Total time for retries, such as 5s or 2m [default: 20s; 45s for membership changes; less if no node is
    /// reachable or there is no quorum]
    #[arg(long, global = true, value_name = "TIME", value_parser = duration::wait)]
    pub timeout: Option<Duration>,

    /// Whether the CA and the client certificate may be meant only for the source of an import. They then do
    /// not make the cluster's addresses mean TLS.
    #[arg(skip)]
    pub shares_certificates: bool,
}

/// Returns a parser for a path argument that expands a leading `~/` to the home directory.
pub(crate) fn home_path() -> impl TypedValueParser<Value = PathBuf> {
    PathBufValueParser::new().map(aspen_client::home::expand)
}

/// Parses the name of a context.
pub(crate) fn context_name(text: &str) -> Result<String, String> {
    let is_name = text.len() <= CONTEXT_NAME_MAX_BYTES
        && text.starts_with(|first: char| first.is_ascii_alphanumeric())
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.@".contains(&byte));
    if !is_name {
        return Err(format!(
            "a context's name starts with a letter or a digit, and has at most {CONTEXT_NAME_MAX_BYTES} letters, digits and '-_.@'"
        ));
    }
    Ok(text.to_owned())
}

/// Returns the bytes of an argument that is a key or a value.
pub(crate) fn bytes(text: OsString) -> Bytes {
    text.into_encoded_bytes().into()
}
