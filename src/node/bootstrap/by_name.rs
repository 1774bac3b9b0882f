//! Forms and repairs a cluster from host names and a shared secret (ADR 0052).
//!
//! It only replaces what an operator would copy by hand. A node without an ID (`newcomer`) polls all names (`poll`), and
//! `decision` says what follows from the answers: it takes part in a static bootstrap, or gets a join ticket from a
//! member (`admission`). A running node keeps track of which member each name leads to (`member`).
//!
//! # Invariants
//! - A cluster is bootstrapped only if every name leads to its own node, and none of them has a log.
//! - Members are added and removed only through Raft, so an automatic replacement loses no acknowledged write.
//! - The secret admits no key that a member has or had.

mod admission;
mod decision;
pub(crate) mod member;
pub(crate) mod newcomer;
mod poll;

use aspen_transport::address_book::host_names::HostName;
use aspen_transport::bootstrap::by_name::Standing;
use aspen_transport::bootstrap::by_name::caller::PolledName;
use aspen_transport::bootstrap::by_name::secret::ClusterSecret;

use crate::config::{Bootstrap, Config, ConfigError};

/// Pause between two polls of the names while a node has no cluster.
const NAMES_POLL_INTERVAL_MS: u64 = 500;

/// The settings `initial_cluster` and `cluster_secret_file`.
#[derive(Clone)]
pub(crate) struct InitialCluster {
    /// The names, sorted.
    names: Vec<HostName>,
    secret: ClusterSecret,
    /// False with `bootstrap = "manual"`: the node only joins.
    may_bootstrap: bool,
}

impl InitialCluster {
    /// Reads the secret, if the settings list names. It blocks.
    pub(crate) fn of(config: &Config) -> Result<Option<Self>, ConfigError> {
        let Some(secret) = config.read_cluster_secret()? else { return Ok(None) };
        Ok(Some(Self {
            names: config.member_names(),
            secret: ClusterSecret::new(secret.expose().as_bytes()),
            may_bootstrap: config.bootstrap != Bootstrap::Manual,
        }))
    }

    fn polled(&self) -> Vec<PolledName> {
        self.names.iter().cloned().map(PolledName::new).collect()
    }

    fn texts(&self) -> Vec<String> {
        self.names.iter().map(ToString::to_string).collect()
    }

    /// The standing of a node that has no log.
    fn standing(&self, founders: Option<aspen_model::Founders>) -> Standing {
        if self.may_bootstrap { Standing::New { names: self.texts(), founders } } else { Standing::Manual }
    }
}
