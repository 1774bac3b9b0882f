//! The time or revision up to which a backup chain is read.

use aspen_model::Revision;
use aspen_store::copies::backup::Position;

use super::listing::Chain;
use super::name::ChangeFile;
use crate::error::chain::{ChainError, time};

/// The state that is to be restored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, derive_more::Display)]
pub enum Target {
    /// The newest state.
    #[display("the end")]
    End,
    /// The state just before this time, in milliseconds since 1970.
    #[display("{}", time(*_0))]
    Time(u64),
    #[display("revision {_0}")]
    Revision(Revision),
}

impl Target {
    /// Returns the chains that begin at or before the target. Fails if there is none.
    pub(super) fn begun(self, chains: &[Chain]) -> Result<Vec<&Chain>, ChainError> {
        let begun: Vec<_> = chains.iter().filter(|chain| self.includes(chain.id.base)).collect();
        if begun.is_empty() {
            let first = chains.iter().find(|chain| chain.base.is_some()).unwrap_or(&chains[0]);
            return Err(ChainError::TooEarly { target: self.to_string(), base: first.id.base });
        }
        Ok(begun)
    }

    /// Whether a position is at or before the target.
    pub(super) fn includes(self, at: Position) -> bool {
        match self {
            Self::End => true,
            Self::Time(time_ms) => at.time_ms < time_ms,
            Self::Revision(revision) => at.revision <= revision,
        }
    }

    /// Whether the position `at` is at or after this target. `end` is the position of the newest state, and
    /// is used only if the target is `End`.
    pub(super) fn is_reached(self, at: Position, end: Position) -> bool {
        match self {
            Self::End => at >= end,
            Self::Time(time_ms) => at.time_ms >= time_ms,
            Self::Revision(revision) => at.revision >= revision,
        }
    }
}

/// Where the replay of a chain stops: the requested target, and the revision that it resolves to. The
/// restored keys depend only on that revision. The restored leases and users also depend on the target's
/// time.
#[derive(Clone, Copy)]
pub(super) struct Stop {
    pub(super) target: Target,
    pub(super) revision: Revision,
}

impl Stop {
    pub(super) fn at(revision: Revision) -> Self {
        Self { target: Target::Revision(revision), revision }
    }

    pub(super) fn end_of(chain: &Chain) -> Self {
        Self { target: Target::End, revision: chain.extent().revision }
    }

    pub(super) fn includes(self, at: Position) -> bool {
        at.revision <= self.revision && self.target.includes(at)
    }

    pub(super) fn needs(self, file: &ChangeFile) -> bool {
        file.from.revision < self.revision || self.includes(file.from)
    }

    pub(super) fn is_within(self, file: &ChangeFile) -> bool {
        self.includes(file.from)
            && file.to.revision >= self.revision
            && self.target.is_reached(file.to, file.to)
    }
}
