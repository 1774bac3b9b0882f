//! Where a command connects, and as whom. [`Target::resolve`] decides that once, and keeps the [`Layers`] of
//! settings, so that a message can say where a value comes from. In a job of `lock` or `watch`, the parent's
//! context takes the place of the current one.
//!
//! # Invariants
//!
//! If an address is not the context's, the command uses nothing of the context. It fails if the context and
//! the address have the same rank, because either may be the cluster that the user means.

mod client;
mod explain;
mod inheritance;
pub(crate) mod local_node;
pub(crate) mod parent;
pub(crate) mod password;
pub(crate) mod readiness;
pub(crate) mod sources;
pub(crate) mod token_file;

use std::path::PathBuf;
use std::time::Duration;

use aspen_client::environment::context::{Connection, NONE};
use aspen_client::environment::{CONTEXT, Layers};
use aspen_client::{Address, ContextError, Login};
use aspen_model::ClusterId;

use self::parent::{PARENT_CONTEXT, Parent};
use crate::arguments::Globals;
use crate::failure::Failure;
use crate::host;

#[derive(Clone, Debug, derive_more::Deref)]
pub(crate) struct Target {
    /// The settings that apply.
    #[deref]
    connection: Connection,
    layers: Layers,
    /// The flags as they were typed, for a command that saves them.
    pub typed: Connection,
    /// The context that `--context` names, which may be `none`.
    pub typed_context: Option<String>,
    /// The context that applies, and the flag, variable or command that has chosen it.
    pub context: Option<(String, &'static str)>,
    /// The variables that are set, and that `--context` has overridden for this command or for its parent.
    pub ignored_variables: Vec<&'static str>,
    /// What applies to this command of the `lock`, `watch` or shell above it.
    pub parent: Option<Box<Parent>>,
    /// The user's name and password, once the password has been read.
    pub login: Option<Login>,
    pub timeout: Option<Duration>,
}

impl Target {
    /// Resolves the connection of a command. If its context or a variable cannot be used, it also returns the
    /// failure, and a target without that part, from which the advice is built.
    pub(crate) fn resolve(globals: &Globals) -> (Self, Result<(), Failure>) {
        let typed_context = globals.context.clone().filter(|_| globals.typed.has("context"));
        let inherited = inheritance::of_parent(globals);
        let named = globals.context.clone().filter(|_| !inherited.overrides_context());
        let ignores_all = typed_context.as_ref().is_some_and(|name| name != NONE);
        let typed = typed_flags(globals);
        let layers = inherited.layers(typed.clone(), ignores_all);
        let mut target = Self {
            connection: Connection::default(),
            layers: layers.clone().unwrap_or_default(),
            typed,
            typed_context,
            context: None,
            ignored_variables: if ignores_all {
                host::environment().overriding_variables()
            } else {
                inherited.ignored
            },
            parent: inherited.parent.map(Box::new),
            login: None,
            timeout: globals.timeout,
        };
        let applied = target.apply_context(named.clone());
        target.inherit_addresses(named.is_some());
        if target.context.is_none() {
            target.connection = target.layers.given();
        }
        let has_secret = target.given().token_file.is_some() || target.user.is_some();
        // The local node's TLS is used anyway, and is checked against the node's own files.
        if (has_secret || !globals.shares_certificates) && !target.is_for_local_node_with_tls() {
            target.connection.protect_credential();
        }
        (target, layers.map_err(Failure::from).and(applied.map_err(Failure::from)))
    }

    /// Chooses the context, and takes from it what the layers lack. `named` comes from the flag or its
    /// variable.
    fn apply_context(&mut self, named: Option<String>) -> Result<(), ContextError> {
        let address_wins = match named {
            Some(_) => !self.typed.addr.is_empty() && self.typed_context.is_none(),
            None => !self.layers.given().addr.is_empty(),
        };
        let chosen = choose_context(named, self.typed_context.is_some(), self.parent.as_deref());
        let applied = chosen.and_then(|chosen| {
            if let Some((name, _)) = &chosen {
                self.connection = self.layers.over_context(&host::environment(), name)?;
            }
            self.context = chosen;
            Ok(())
        });
        // If the command does not depend on the context, a broken file of contexts must not stop it.
        if address_wins { Ok(()) } else { applied }
    }

    /// The name of the context that the command uses.
    pub(crate) fn context_name(&self) -> Option<&str> {
        self.context.as_ref().map(|(name, _)| name.as_str())
    }

    /// Returns the settings without those of the context. Suggested commands repeat them, so the addresses
    /// have the scheme that applies.
    pub(crate) fn given(&self) -> Connection {
        let given = self.layers.given();
        if given.addr.is_empty() { given } else { Connection { addr: self.addr.clone(), ..given } }
    }

    /// The only cluster that the command accepts, if the user or the job's parent has named one.
    pub(crate) fn pinned_cluster(&self) -> Option<ClusterId> {
        self.parents_cluster().or(self.cluster_id)
    }

    /// Returns a copy that accepts only this cluster.
    pub(crate) fn of_cluster(&self, cluster_id: Option<ClusterId>) -> Self {
        Self { connection: Connection { cluster_id, ..self.connection.clone() }, ..self.clone() }
    }

    /// Returns a copy with no address except `address`.
    pub(crate) fn only(&self, address: &Address) -> Self {
        let addr = self.addr.iter().filter(|given| *given == address).cloned().collect();
        Self { connection: Connection { addr, ..self.connection.clone() }, ..self.clone() }
    }

    #[must_use]
    pub(crate) fn with_timeout(self, timeout: Duration) -> Self {
        Self { timeout: Some(timeout), ..self }
    }
}

/// Returns the context that a command is to use, with what has chosen it. `named` comes from the flag or its
/// variable.
fn choose_context(
    named: Option<String>,
    is_typed: bool,
    parent: Option<&Parent>,
) -> Result<Option<(String, &'static str)>, ContextError> {
    let environment = host::environment();
    let (name, chosen_by) = match (named, parent.and_then(|parent| parent.context.clone())) {
        (Some(name), _) => (Some(name), if is_typed { "--context" } else { CONTEXT }),
        (None, Some(name)) => (Some(name), PARENT_CONTEXT),
        (None, None) if environment.names_settings_file() => return Ok(None),
        (None, None) => (environment.contexts()?.current, "aspen context use"),
    };
    Ok(name.filter(|name| name != NONE).map(|name| (name, chosen_by)))
}

/// Returns the settings that `globals` has from the command line, and not from variables.
fn typed_flags(globals: &Globals) -> Connection {
    let path = |id, path: &Option<PathBuf>| path.clone().filter(|_| globals.typed.has(id));
    Connection {
        addr: if globals.typed.has("addr") { globals.addr.clone() } else { Vec::new() },
        cluster_id: globals.cluster_id.filter(|_| globals.typed.has("cluster_id")),
        token_file: path("token_file", &globals.token_file),
        user: globals.user.clone(),
        password_file: globals.password_file.clone(),
        ca_cert: path("ca_cert", &globals.ca_cert),
        cert: path("cert", &globals.cert),
        cert_key: path("cert_key", &globals.cert_key),
    }
}
