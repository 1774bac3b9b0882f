//! Contexts: named connections to clusters, which `aspen context add` saves. This module reads their file,
//! and combines a context with the settings that the user gives beside it.
//!
//! ```text
//! ~/.config/aspen/contexts.json
//! {
//!   "current": "home",
//!   "contexts": {
//!     "home": {"addr": ["https://berlin:4600"], "token_file": "/home/ann/admin/token"}
//!   }
//! }
//! ```
//!
//! # Invariants
//!
//! - The file holds paths, and no secret.
//! - No setting of a context is combined with an address that the context does not list.
//! - A context with a credential is saved with `https://` wherever that is meant. Releases up to 0.1.9 saved
//!   no scheme for plain HTTP, so such an address keeps that meaning unless there is a CA.
//! - A context is parsed only when it is used, so a field of a later release spoils only its own context.
//!   Such a field survives a rewrite.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use aspen_model::ClusterId;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::{Map, Value};

use crate::parse_error::{ParseError, shown_name};
use crate::{Address, ParseAddressError, home, text};

/// The reserved name that selects no context.
pub const NONE: &str = "none";

/// Maximum size of the file of contexts. It is enough for thousands of them.
const FILE_MAX_BYTES: u64 = 4 * 1024 * 1024;

/// Why a context cannot be loaded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ContextError {
    /// The file of contexts cannot be read, or is malformed.
    #[error("cannot read the contexts in {}: {reason}", path.display())]
    #[non_exhaustive]
    File {
        /// The file.
        path: PathBuf,
        /// What is wrong with it.
        reason: String,
    },
    /// This user has no context with this name.
    #[error("there is no context {name}")]
    #[non_exhaustive]
    Unknown {
        /// The name.
        name: String,
    },
    /// A context was named together with an address that is not among its own.
    #[error("{address} is not an address of the context {name}, so it gets none of its credentials")]
    #[non_exhaustive]
    ForeignAddress {
        /// The context's name.
        name: String,
        /// The address.
        address: Address,
    },
    /// The context has an unknown or malformed setting, a file that it names cannot be used, or its user has
    /// no password.
    #[error("cannot use the context {name}: {reason}")]
    #[non_exhaustive]
    Unusable {
        /// The context's name.
        name: String,
        /// What is wrong with it.
        reason: String,
    },
}

impl ContextError {
    #[doc(hidden)]
    pub fn unknown(name: &str) -> Self {
        Self::Unknown { name: name.to_owned() }
    }
}

/// The settings with which a client connects. Each field is named after its flag of `aspen`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Connection {
    #[serde(serialize_with = "write_addresses", deserialize_with = "read_addresses")]
    pub addr: Vec<Address>,
    pub cluster_id: Option<ClusterId>,
    pub token_file: Option<PathBuf>,
    pub user: Option<String>,
    pub password_file: Option<PathBuf>,
    pub ca_cert: Option<PathBuf>,
    pub cert: Option<PathBuf>,
    pub cert_key: Option<PathBuf>,
}

impl Connection {
    /// Fills the gaps in these settings from the context `name`, as [`Self::replacing`] does.
    ///
    /// # Errors
    /// [`ContextError::ForeignAddress`].
    pub fn over(self, name: &str, mut context: Self) -> Result<Self, ContextError> {
        let has_ca = self.ca_cert.is_some() || context.ca_cert.is_some();
        if context.has_credential() && !has_ca {
            context.addr.iter_mut().for_each(Address::keep_scheme);
        }
        let mut merged = self.replacing(context.clone());
        if merged.has_credential() {
            context.addr.iter_mut().for_each(|address| address.protect_credential(merged.ca_cert.as_deref()));
        }
        // An address that the context lists without TLS may be named without its scheme.
        if merged.has_credential() && !has_ca {
            let listed = merged.addr.iter_mut().filter(|address| context.addr.contains(address));
            listed.for_each(Address::keep_scheme);
        }
        merged.protect_credential();
        match merged.addr.iter().find(|address| !context.addr.contains(address)) {
            Some(address) => {
                Err(ContextError::ForeignAddress { name: name.to_owned(), address: address.clone() })
            }
            None => Ok(merged),
        }
    }

    /// Takes each setting that these lack from `other`.
    #[must_use]
    pub fn or(self, other: Self) -> Self {
        Self {
            addr: if self.addr.is_empty() { other.addr } else { self.addr },
            cluster_id: self.cluster_id.or(other.cluster_id),
            token_file: self.token_file.or(other.token_file),
            user: self.user.or(other.user),
            password_file: self.password_file.or(other.password_file),
            ca_cert: self.ca_cert.or(other.ca_cert),
            cert: self.cert.or(other.cert),
            cert_key: self.cert_key.or(other.cert_key),
        }
    }

    /// Like [`Self::or`], but a token or a user replaces the whole login of `other`, and a certificate also
    /// replaces its key.
    #[must_use]
    pub fn replacing(self, mut other: Self) -> Self {
        let is_other_caller = match &self.user {
            Some(_) => self.user != other.user,
            None => self.token_file.is_some(),
        };
        if is_other_caller {
            (other.token_file, other.user, other.password_file) = (None, None, None);
        }
        if self.cert.is_some() {
            other.cert_key = None;
        }
        self.or(other)
    }

    /// Whether there is a token, a user or a client certificate.
    pub fn has_credential(&self) -> bool {
        self.token_file.is_some() || self.user.is_some() || self.cert.is_some()
    }

    /// If there is a credential, chooses the scheme of each address that was written without one.
    pub fn protect_credential(&mut self) {
        if self.has_credential() {
            self.addr.iter_mut().for_each(|address| address.protect_credential(self.ca_cert.as_deref()));
        }
    }

    /// The paths of all files.
    pub fn paths(&mut self) -> impl Iterator<Item = &mut PathBuf> {
        let Self { token_file, password_file, ca_cert, cert, cert_key, .. } = self;
        [token_file, password_file, ca_cert, cert, cert_key].into_iter().flatten()
    }
}

fn write_addresses<S: Serializer>(addresses: &[Address], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_seq(addresses.iter().map(ToString::to_string))
}

fn read_addresses<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<Address>, D::Error> {
    let addresses = Vec::<String>::deserialize(deserializer)?;
    // Without an address, the context's credentials would go to the default one.
    if addresses.is_empty() {
        return Err(D::Error::custom("a context needs an address"));
    }
    let invalid =
        |error: ParseAddressError| D::Error::custom(format!("invalid node address: {}", error.problem));
    addresses.iter().map(|address| address.parse().map_err(invalid)).collect()
}

/// The contents of a user's file of contexts. The format must stay stable.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Contexts {
    /// The context that `aspen` uses if nothing else names a cluster.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub current: Option<String>,
    /// Each context as it is stored.
    pub contexts: BTreeMap<String, Value>,
    /// The fields of later releases.
    #[serde(flatten)]
    unknown: Map<String, Value>,
}

impl Contexts {
    /// Reads the file at `path`. A user who cannot see such a file has no contexts. That includes a service
    /// that has inherited another user's `HOME`.
    ///
    /// # Errors
    /// [`ContextError::File`].
    pub fn read(path: &Path) -> Result<Self, ContextError> {
        if path.symlink_metadata().is_err() {
            return Ok(Self::default());
        }
        let unusable = |reason| ContextError::File { path: path.to_owned(), reason };
        let saved = text::read(path, FILE_MAX_BYTES).map_err(|error| unusable(error.to_string()))?;
        if saved.trim().is_empty() {
            return Ok(Self::default());
        }
        serde_json::from_str(&saved).map_err(|error| unusable(ParseError::from(error).to_string()))
    }

    /// Parses the context with this name.
    ///
    /// # Errors
    /// [`ContextError::Unknown`] or [`ContextError::Unusable`].
    pub fn get(&self, name: &str) -> Result<Connection, ContextError> {
        let stored = self.contexts.get(name).ok_or_else(|| ContextError::unknown(name))?;
        let mut context: Connection = serde_path_to_error::deserialize(without_nulls(stored.clone()))
            .map_err(|error| {
                let field = error
                    .path()
                    .iter()
                    .next()
                    .map(|field| format!(", in the field {}", shown_name(&field.to_string())));
                let reason = format!("{}{}", ParseError::from(error.into_inner()), field.unwrap_or_default());
                ContextError::Unusable { name: name.to_owned(), reason }
            })?;
        context.paths().for_each(|path| *path = home::expand(path.clone()));
        if context.ca_cert.is_some() {
            context.protect_credential();
        }
        Ok(context)
    }

    /// Stores a context, and returns whether it has replaced another.
    ///
    /// # Panics
    /// If a path is not UTF-8.
    pub fn insert(&mut self, name: &str, context: &Connection) -> bool {
        let mut stored = without_nulls(serde_json::to_value(context).expect("the paths are UTF-8"));
        // An address stays without a scheme, so that it means TLS if a later command is given a CA or a
        // credential.
        let spelled = |address: &Address| {
            if address.has_scheme() || address.has_tls() {
                address.to_string()
            } else {
                address.authority().to_owned()
            }
        };
        stored["addr"] = context.addr.iter().map(spelled).collect();
        self.contexts.insert(name.to_owned(), stored).is_some()
    }
}

fn without_nulls(mut context: Value) -> Value {
    if let Some(fields) = context.as_object_mut() {
        fields.retain(|_, value| !value.is_null());
    }
    context
}
