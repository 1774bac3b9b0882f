//! Decides whether the cluster version may rise, and explains why not (ADR 0031).
//!
//! The replicated state records the version that each member supports. Two other inputs come from each
//! member's status reports: its setting `cluster_version_max`, and its timer for the downgrade window. That
//! window is the period after an upgrade in which the old build can still be reinstalled. These two inputs
//! cannot be in the replicated state, because the previous release must be able to read everything there.
//!
//! # Invariants
//!
//! - The version never rises past a member's `cluster_version_max`.
//! - The version rises only once this node has a report from every member, sent after that member's last
//!   recorded start.
//! - While a machine is rejoining under a new ID (healing), only `aspen upgrade finalize` raises the version.

use std::time::Duration;

use aspen_membership::application::returns_to_vote;
use aspen_model::{
    ClusterError, ClusterVersion, KvError, NodeId, PendingUpgrade, RollbackTerms, WindowTimer,
};
use tokio::time::{Instant, sleep};

use crate::replica::Replica;
use crate::{REQUEST_RETRY_INTERVAL_MS, unreadable};

/// The features that each cluster version enables. The status lists them to show operators what a pending
/// upgrade will add.
const FEATURES: [(ClusterVersion, &str); 10] = [
    (ClusterVersion::SECOND, "long keys and large deletes"),
    (ClusterVersion::THIRD, "restores of users"),
    (ClusterVersion::THIRD, "imports that keep revisions"),
    (ClusterVersion::FOURTH, "removal of members by list"),
    (ClusterVersion::FOURTH, "completion of an interrupted removal or replacement"),
    (ClusterVersion::FIFTH, "comparison of histories by hash"),
    (ClusterVersion::SIXTH, "authors of changes"),
    (ClusterVersion::SIXTH, "rotation of client tokens"),
    (ClusterVersion::SEVENTH, "revocation of users and roles that leave the settings"),
    (ClusterVersion::SEVENTH, "changes of clients' permissions"),
];

/// How long a request waits for the leader of a new cluster to raise the cluster version from 1. The leader
/// must first ask every member for its `cluster_version_max`.
const FIRST_VERSION_TIMEOUT: Duration = Duration::from_secs(2);

/// The facts that decide whether the cluster version may rise, as this node knows them.
pub(super) struct Upgrade {
    pub version: ClusterVersion,
    members: Vec<Member>,
    /// The downgrade settings (`cluster_version_max` and the downgrade window) of recently removed members.
    /// They still hold back the cluster version, because a machine that rejoins under a new ID is briefly not
    /// a member. Only `aspen upgrade finalize` ignores them.
    departed: Vec<RollbackTerms>,
    /// The machines that are expected to rejoin under new IDs, each given by its last ID and name. They block
    /// an automatic raise of the cluster version, because this node may never have seen their
    /// `cluster_version_max`.
    healing: Vec<String>,
    has_former_members: bool,
    /// The remaining wait before the cluster version may rise, if `raft.version_raised_after_ms` is set. That
    /// setting replaces the downgrade window.
    explicit_left: Option<Duration>,
}

struct Member {
    node_id: NodeId,
    name: Option<String>,
    /// The highest cluster version that the member's build supports, or the first version until that is
    /// recorded.
    supports: ClusterVersion,
    /// How many times the member has started, according to the replicated state. It is `None` if the state
    /// has no record of the member yet.
    starts: Option<u64>,
    /// The downgrade settings and timer that the member has reported since its last recorded start.
    terms: Option<RollbackTerms>,
    answers: bool,
}

impl Member {
    /// The highest cluster version that the member allows: the version that its build supports, capped by its
    /// `cluster_version_max` if this node knows that setting.
    fn allows(&self) -> ClusterVersion {
        self.terms
            .as_ref()
            .and_then(|terms| terms.version_max)
            .map_or(self.supports, |pin| pin.min(self.supports))
    }

    /// The reason why this member keeps the cluster below `version`, if it does.
    fn blocking_reason(&self, version: ClusterVersion) -> Option<String> {
        let node = format!("node {}", self.node_id.named(self.name.as_deref()));
        if self.starts.is_none() {
            Some(format!("{node} has not reported its build yet"))
        } else if self.supports < version {
            Some(format!("{node} is not upgraded yet"))
        } else if self.allows() < version {
            Some(format!("{node} pins the version with cluster_version_max = {}", self.allows()))
        } else {
            (!self.answers).then(|| format!("{node} does not answer, and may have a pin or an older build"))
        }
    }
}

impl Upgrade {
    pub fn of(replica: &Replica) -> Result<Self, KvError> {
        let own_id = replica.node_id();
        let own = replica.declarations.own().rollback;
        let recorded = replica.recorded_members().map_err(unreadable)?;
        let members = recorded.into_iter().map(|(node_id, known)| {
            let supports = known.map_or(ClusterVersion::FIRST, |known| known.supports);
            let starts = known.map(|known| known.starts);
            // The defaults are assumed if the services run outside a full node, as in the simulation.
            let (terms, answers) = if own.is_some() && node_id == own_id {
                (own.clone(), true)
            } else if own.is_none() {
                (Some(RollbackTerms::default()), true)
            } else {
                let reported = replica.reports.last(node_id).unwrap_or_default();
                let terms = reported.downgrade.filter(|terms| Some(terms.starts) >= starts);
                let answers = reported.answers && terms.is_some();
                (terms, answers)
            };
            Member { node_id, name: replica.name_of(node_id), supports, starts, terms, answers }
        });
        let members = members.collect::<Vec<_>>();
        let version = replica.cluster_version()?;
        let departed = replica.reports.departed(|id| members.iter().any(|member| member.node_id == id));
        // Former members matter only for deciding whether the cluster is new, and only a cluster at the first
        // version can be new.
        let has_former_members = version == ClusterVersion::FIRST
            && !replica.reader.former_members().map_err(unreadable)?.is_empty();
        let explicit = replica.timings.version_raised_after_ms.map(Duration::from_millis);
        let explicit_left = explicit.map(|wait| wait.saturating_sub(replica.observe_starts()));
        let healing = if version < ClusterVersion::NEWEST { healing(replica, &members)? } else { Vec::new() };
        Ok(Self { version, members, departed, healing, has_former_members, explicit_left })
    }

    /// Returns the version to which the cluster may be raised automatically now, or `None` if it must stay at
    /// its current version. `aspen upgrade finalize` uses different rules.
    pub fn due(&self) -> Option<ClusterVersion> {
        let all_reported =
            self.healing.is_empty() && self.members.iter().all(|member| member.terms.is_some());
        let has_ended = self.left().is_zero() && (self.explicit_left.is_some() || self.all_answer());
        let is_pinned = |to| self.departed.iter().filter_map(|terms| terms.version_max).any(|pin| pin < to);
        self.allowed().filter(|to| !is_pinned(*to) && all_reported && (self.is_new() || has_ended))
    }

    /// Returns the cluster version that `aspen upgrade finalize` would result in. Fails with the reasons if a
    /// member blocks the upgrade.
    pub fn finalized(&self) -> Result<ClusterVersion, ClusterError> {
        if self.newest() <= self.version {
            return Ok(self.version);
        }
        let all_upgraded = self.members.iter().all(|member| member.supports == self.newest());
        self.allowed().filter(|_| all_upgraded && self.all_answer()).ok_or_else(|| self.refusal())
    }

    pub fn refusal(&self) -> ClusterError {
        ClusterError::UpgradeHeld { version: self.version, reason: self.blocking_reasons().join("; ") }
    }

    /// Describes the pending upgrade for the status. Returns `None` if no member supports a higher version
    /// than the cluster has.
    pub fn pending(&self, now_ms: u64) -> Option<PendingUpgrade> {
        let version = Some(self.newest()).filter(|newest| *newest > self.version)?;
        let left_ms =
            if self.is_new() { 0 } else { u64::try_from(self.left().as_millis()).unwrap_or(u64::MAX) };
        let is_counting =
            self.allowed().is_some() && (self.explicit_left.is_some() || self.outdated().is_empty());
        let waiting = FEATURES.iter().filter(|(needs, _)| self.version < *needs && *needs <= version);
        let healing = self.healing.iter().map(|node| {
            format!("the machine of node {node} is healing, and may have a pin. It is awaited for up to a day, except by `aspen upgrade finalize`")
        });
        let mut pending = PendingUpgrade::new(version);
        pending.rollback_until_ms =
            (is_counting && (left_ms > 0 || self.due().is_some())).then(|| now_ms.saturating_add(left_ms));
        pending.held_by = self.blocking_reasons().into_iter().chain(healing).collect();
        pending.waiting = waiting.map(|(_, feature)| (*feature).to_owned()).collect();
        Some(pending)
    }

    /// Whether the cluster is new, so that its version may rise without waiting for the downgrade window. A
    /// new cluster is at the first version and has never lost a member, and each member has only ever run one
    /// build.
    pub fn is_new(&self) -> bool {
        let has_run_one_build = |member: &Member| match &member.terms {
            Some(terms) if terms.starts > 0 => terms.starts == 1 || terms.timer.old_starts.is_empty(),
            _ => member.starts <= Some(1),
        };
        self.version == ClusterVersion::FIRST
            && !self.has_former_members
            && self.members.iter().all(has_run_one_build)
    }

    /// Whether the downgrade window (the period after an upgrade in which the old build can still be
    /// reinstalled) is counting down. It is if all members are upgraded, and no member's
    /// `cluster_version_max` keeps the cluster at its current version.
    pub fn is_timer_running(&self) -> bool {
        self.allowed().is_some() && self.outdated().is_empty()
    }

    pub fn all_answer(&self) -> bool {
        self.members.iter().all(|member| member.answers)
    }

    /// Returns the ID and start count of each member that is not upgraded yet. Such a member supports a lower
    /// cluster version than this build does, according to the replicated state.
    pub fn outdated(&self) -> Vec<(NodeId, u64)> {
        let outdated = self.members.iter().filter(|member| member.supports < ClusterVersion::NEWEST);
        outdated.filter_map(|member| Some((member.node_id, member.starts?))).collect()
    }

    /// Returns how much of the downgrade window has elapsed, by merging the timers that the members have
    /// reported. That window is the period after an upgrade in which the old build can still be reinstalled.
    pub fn timer(&self) -> WindowTimer {
        self.terms().map(|terms| &terms.timer).fold(WindowTimer::after(self.outdated()), WindowTimer::merge)
    }

    fn left(&self) -> Duration {
        self.explicit_left.unwrap_or_else(|| {
            let window = Duration::from_secs(
                self.terms().chain(&self.departed).map(|terms| terms.window_s).max().unwrap_or(u64::MAX),
            );
            window.saturating_sub(Duration::from_millis(self.timer().elapsed_ms))
        })
    }

    /// The highest cluster version that all members allow, or `None` if that is not above the current
    /// version.
    fn allowed(&self) -> Option<ClusterVersion> {
        let allowed =
            self.members.iter().map(Member::allows).min().filter(|allowed| *allowed > self.version)?;
        debug_assert!(
            self.members.iter().all(|member| allowed <= member.supports),
            "the version never rises past a member's build"
        );
        debug_assert!(
            self.terms().filter_map(|terms| terms.version_max).all(|pin| allowed <= pin),
            "the version never rises past a member's pin"
        );
        Some(allowed)
    }

    fn newest(&self) -> ClusterVersion {
        self.members.iter().map(|member| member.supports).max().unwrap_or_default()
    }

    fn blocking_reasons(&self) -> Vec<String> {
        let version = self.newest().max(ClusterVersion::NEWEST);
        self.members.iter().filter_map(|member| member.blocking_reason(version)).collect()
    }

    fn terms(&self) -> impl Iterator<Item = &RollbackTerms> {
        self.members.iter().filter_map(|member| member.terms.as_ref())
    }
}

/// Lists the machines that were removed at their own request, and may still rejoin under new IDs. Each is
/// given by its last ID and its name.
fn healing(replica: &Replica, members: &[Member]) -> Result<Vec<String>, KvError> {
    let now_ms = replica.reader.clock().now_ms();
    let mut machines = replica.reader.released_machines().map_err(unreadable)?;
    machines.retain(|machine| members.iter().all(|member| member.node_id != machine.node_id));
    machines.retain(|machine| returns_to_vote(machine, now_ms).is_some());
    Ok(machines.iter().map(|machine| machine.node_id.named(Some(&machine.name))).collect())
}

/// Waits up to `FIRST_VERSION_TIMEOUT` for the leader of a new cluster to raise the cluster version from 1.
/// Returns at once if no such raise is expected.
pub(super) async fn await_first_version(replica: &Replica) {
    let until = Instant::now() + FIRST_VERSION_TIMEOUT;
    let is_expected = || {
        let Some(own) = replica.declarations.own().rollback else { return false };
        own.timer.old_starts.is_empty()
            && own.version_max != Some(ClusterVersion::FIRST)
            && replica.cluster_version() == Ok(ClusterVersion::FIRST)
    };
    while is_expected() && Instant::now() < until {
        sleep(Duration::from_millis(REQUEST_RETRY_INTERVAL_MS)).await;
    }
}

#[cfg(test)]
mod tests;
