//! Where a command connects, and as whom. [`Target::resolve`] decides that once, from four layers of
//! settings, and keeps the layers, so that a message can say where a value comes from.
//!
//! In the order in which they win, the layers are the flags, the variables, the parent of a job, and the
//! context. In a job of `lock` or `watch`, the parent's context takes the place of the current one.
//!
//! # Invariants
//!
//! If an address is not the context's, the command uses nothing of the context. It fails if the context and
//! the address have the same rank, because either may be the cluster that the user means.

mod client;
mod inheritance;
mod layers;
pub(crate) mod sources;

use std::time::Duration;

use aspen_client::environment::context::{Connection, NONE};
use aspen_client::environment::{CONTEXT, USER};
use aspen_client::{Address, ContextError, Login};
use aspen_model::ClusterId;

use self::layers::Layers;
use crate::args::Globals;
use crate::host;
use crate::local_node::LocalNode;
use crate::parent::{PARENT_CONTEXT, Parent};

#[derive(Clone, Debug, derive_more::Deref)]
pub(crate) struct Target {
    /// The settings that apply.
    #[deref]
    connection: Connection,
    layers: Layers,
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

/// What a command's CA and client certificate are meant for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Certificates {
    ForCluster,
    /// They may be meant only for the source of an import, so they do not make the cluster's addresses mean
    /// TLS.
    MaybeForSource,
}

impl Target {
    /// Resolves the connection of a command. If its context cannot be used, it also returns the error, and a
    /// target without that context, from which the error's advice is built.
    pub(crate) fn resolve(globals: &Globals, certificates: Certificates) -> (Self, Result<(), ContextError>) {
        let typed_context = globals.context.clone().filter(|_| globals.typed.has("context"));
        let inherited = inheritance::of_parent(globals);
        let named = globals.context.clone().filter(|_| !inherited.overrides_context());
        let ignored_variables = match &typed_context {
            Some(name) if name != NONE => host::environment().overriding_variables(),
            _ => inherited.ignored.clone(),
        };
        let mut parent = inherited.parent.map(Box::new);
        let mut layers = Layers::new(globals, &ignored_variables, parent.as_deref(), &inherited.own);
        // If the command does not depend on the context, a broken file of contexts must not stop it.
        let address_wins = match named {
            Some(_) => globals.typed.has("addr") && typed_context.is_none(),
            None => !layers.given().addr.is_empty(),
        };
        let sees_variables = typed_context.is_none() && !ignored_variables.contains(&USER);
        let chosen = choose_context(named.clone(), typed_context.is_some(), parent.as_deref());
        let merged = chosen.and_then(|chosen| {
            let Some((name, _)) = &chosen else { return Ok(None) };
            let environment = host::environment();
            let stored = if sees_variables {
                environment.context_below_variables(name)?
            } else {
                environment.contexts()?.get(name)?
            };
            Ok(Some((layers.given().over(name, stored)?, chosen)))
        });
        let (merged, outcome) = match merged {
            Ok(merged) => (merged, Ok(())),
            Err(error) => (None, if address_wins { Ok(()) } else { Err(error) }),
        };
        // A job takes its parent's addresses without its credential only if it has nothing else to go by.
        if let Some(parent) = parent.as_mut().filter(|parent| parent.identity.is_none()) {
            let has_node = LocalNode::has_settings() || host::environment().names_settings_file();
            let given = layers.given();
            if has_node
                || named.is_some()
                || merged.is_some()
                || given.has_credential()
                || !given.addr.is_empty()
            {
                parent.addr.clear();
            }
            layers.parent.addr = parent.addresses();
        }
        let (connection, context) = merged.unwrap_or_else(|| (layers.given(), None));
        let timeout = globals.timeout;
        let target = Self {
            connection,
            layers,
            typed_context,
            context,
            ignored_variables,
            parent,
            login: None,
            timeout,
        };
        (target.protecting_credential(certificates), outcome)
    }

    /// Decides whether the addresses without a scheme mean TLS.
    fn protecting_credential(mut self, certificates: Certificates) -> Self {
        let has_secret = self.given().token_file.is_some() || self.user.is_some();
        // The local node's TLS is used anyway, and is checked against the node's own files.
        if (has_secret || certificates == Certificates::ForCluster) && !self.is_for_local_node_with_tls() {
            self.connection.protect_credential();
        }
        self
    }

    /// The name of the context that the command uses.
    pub(crate) fn context_name(&self) -> Option<&str> {
        self.context.as_ref().map(|(name, _)| name.as_str())
    }

    /// The flags as they were typed, for a command that saves them.
    pub(crate) fn typed(&self) -> &Connection {
        &self.layers.typed
    }

    /// The settings that come from flags.
    fn flags(&self) -> &Connection {
        &self.layers.flags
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
