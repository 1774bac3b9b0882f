//! The errors of the client, with only the variants of 0.1.0, so that an exhaustive `match` compiles.

use std::fmt;

use aspen_client::{Address, ClientError as Current};
use aspen_model::ClusterId;
use aspen_model::json::{ErrorBody, FormError};

/// Why a client could not be built.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BuildError {
    #[error("no node address was given")]
    NoAddress,
}

/// What a request of unknown outcome may have changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effect {
    /// Keys.
    Write,
    /// Members or join tickets.
    Change,
}

/// Why a call failed. [`aspen_client::ClientError`] describes the variants.
#[derive(Clone, Debug)]
pub enum ClientError {
    Refused {
        error: Box<ErrorBody>,
        address: Address,
        outcome_unknown: Option<Effect>,
    },
    Unreachable {
        tried: Vec<Address>,
        waited_ms: u64,
        reason: String,
        outcome_unknown: Option<Effect>,
    },
    NotUnderstood {
        address: Address,
        status: u16,
        reason: String,
        outcome_unknown: Option<Effect>,
    },
    OtherCluster {
        address: Address,
        asked: ClusterId,
        found: ClusterId,
        elsewhere: Option<String>,
        outcome_unknown: Option<Effect>,
    },
    Busy {
        in_work: usize,
        waited_ms: u64,
    },
    BrokenOff {
        address: Address,
        reason: String,
    },
    Form(FormError),
}

impl ClientError {
    /// Whether the request may have taken effect, or still may.
    pub fn is_outcome_unknown(&self) -> bool {
        self.outcome_unknown().is_some()
    }

    /// What the request may have changed.
    pub fn outcome_unknown(&self) -> Option<Effect> {
        old_effect(self.current().outcome_unknown())
    }

    /// The stable error code. If a node answered, it is that node's code.
    pub fn code(&self) -> &str {
        match self {
            Self::Refused { error, .. } => &error.code,
            Self::Unreachable { .. } => "unreachable_cluster",
            Self::OtherCluster { .. } => aspen_model::json::OTHER_CLUSTER,
            Self::NotUnderstood { .. } => "not_understood",
            Self::Busy { .. } => "busy_client",
            Self::BrokenOff { .. } => "broken_off",
            Self::Form(error) => error.code(),
        }
    }

    /// What the caller can do.
    pub fn action(&self) -> &str {
        match (self.outcome_unknown(), self) {
            (Some(_), Self::OtherCluster { .. }) => "check in both clusters whether it took effect",
            (Some(Effect::Write), _) => "read the keys to see whether the write took effect",
            (Some(Effect::Change), _) => {
                "check with `aspen member list` or `aspen ticket list` whether it took effect"
            }
            (None, Self::Refused { error, .. }) => &error.action,
            (None, Self::OtherCluster { .. }) => aspen_model::json::OTHER_CLUSTER_ACTION,
            (None, Self::Unreachable { .. }) => {
                "check that the nodes are running and that their addresses are correct"
            }
            (None, Self::NotUnderstood { .. }) => {
                "check that the address points to the HTTP API of an Aspen node"
            }
            (None, Self::Busy { .. }) => "send fewer writes at a time, or wait longer",
            (None, Self::BrokenOff { .. }) => "try again; the node's log has details",
            (None, Self::Form(error)) => error.action(),
        }
    }

    /// Whether the cluster could not serve the request, rather than refused it.
    pub fn is_unavailable(&self) -> bool {
        self.current().is_unavailable()
    }

    fn current(&self) -> Current {
        let effect = |effect: Option<Effect>| {
            effect.map(|effect| match effect {
                Effect::Write => aspen_client::Effect::Write,
                Effect::Change => aspen_client::Effect::Change,
            })
        };
        match self.clone() {
            Self::Refused { error, address, outcome_unknown } => {
                Current::Refused { error, address, outcome_unknown: effect(outcome_unknown) }
            }
            Self::Unreachable { tried, waited_ms, reason, outcome_unknown } => {
                Current::Unreachable { tried, waited_ms, reason, outcome_unknown: effect(outcome_unknown) }
            }
            Self::NotUnderstood { address, status, reason, outcome_unknown } => {
                Current::NotUnderstood { address, status, reason, outcome_unknown: effect(outcome_unknown) }
            }
            Self::OtherCluster { address, asked, found, elsewhere, outcome_unknown } => {
                let outcome_unknown = effect(outcome_unknown);
                Current::OtherCluster {
                    address,
                    asked,
                    found,
                    is_remembered: false,
                    elsewhere,
                    outcome_unknown,
                }
            }
            Self::Busy { in_work, waited_ms } => Current::Busy { in_work, waited_ms },
            Self::BrokenOff { address, reason } => Current::BrokenOff { address, reason },
            Self::Form(error) => Current::Form(error),
        }
    }
}

fn old_effect(effect: Option<aspen_client::Effect>) -> Option<Effect> {
    effect.map(|effect| match effect {
        aspen_client::Effect::Write | aspen_client::Effect::Staging => Effect::Write,
        aspen_client::Effect::Change => Effect::Change,
    })
}

impl From<Current> for ClientError {
    fn from(error: Current) -> Self {
        let outcome_unknown = old_effect(error.outcome_unknown());
        match error {
            Current::Refused { error, address, .. } => Self::Refused { error, address, outcome_unknown },
            Current::Unreachable { tried, waited_ms, reason, .. } => {
                Self::Unreachable { tried, waited_ms, reason, outcome_unknown }
            }
            Current::NotUnderstood { address, status, reason, .. } => {
                Self::NotUnderstood { address, status, reason, outcome_unknown }
            }
            Current::OtherCluster { address, asked, found, elsewhere, .. } => {
                Self::OtherCluster { address, asked, found, elsewhere, outcome_unknown }
            }
            Current::Busy { in_work, waited_ms } => Self::Busy { in_work, waited_ms },
            Current::BrokenOff { address, reason } => Self::BrokenOff { address, reason },
            Current::Form(error) => Self::Form(error),
            Current::Invalid(error) => {
                Self::Form(FormError::Limit { field: "the request".to_owned(), error })
            }
            Current::OutOfQueue { .. } => unreachable!("this client takes no locks"),
        }
    }
}

impl From<FormError> for ClientError {
    fn from(error: FormError) -> Self {
        Self::Form(error)
    }
}

impl fmt::Display for ClientError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.current().fmt(f)
    }
}

impl std::error::Error for ClientError {}
