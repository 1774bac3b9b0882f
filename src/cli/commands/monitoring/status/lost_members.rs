//! What `aspen status` says about members that do not answer: which they are, what that means, and what to
//! do.

use aspen_model::status::{Finding, Overview};
use aspen_model::{ClusterStatus, Member, NodeState, Role};

use crate::commands::Reach;
use crate::failure::Failure;
use crate::terminal::Terminal;
use crate::terminal::colour::BAD;

/// The members that are unreachable from the node that answered `aspen status`. The list is never empty.
pub(super) struct LostMembers<'a> {
    status: &'a ClusterStatus,
    lost: Vec<&'a Member>,
}

impl<'a> LostMembers<'a> {
    /// Collects the members that the queried node cannot reach. Returns `None` if there are none. Also
    /// returns `None` if the queried node itself takes no part in the cluster, for example because it was
    /// removed or is stopping. It then cannot tell whether the others are reachable.
    pub(super) fn of(Overview { status, nodes, .. }: &'a Overview) -> Option<Self> {
        let view = |node_id| nodes.iter().find(|view| view.node_id == node_id);
        let report = view(status.node_id).and_then(|own| own.report.as_ref());
        // Check whether the queried node takes part in its cluster. Its `findings` are the problems that it
        // reports about itself.
        let mut findings = report.into_iter().flat_map(|report| &report.vitals.findings);
        let takes_part = !findings.any(|finding| Finding::KEPT_OUT_CODES.contains(&finding.code.as_str()))
            && !matches!(status.state, NodeState::Removed | NodeState::Stopping | NodeState::WaitingForInit);
        let is_lost = |member: &&Member| view(member.node_id).is_some_and(|view| !view.reachable);
        let lost: Vec<_> = status.members.iter().filter(is_lost).collect();
        (takes_part && !lost.is_empty()).then_some(Self { status, lost })
    }

    pub(super) fn print(&self, terminal: &mut Terminal<'_>, reach: &Reach) -> Result<(), Failure> {
        let names: Vec<_> = self.lost.iter().map(|lost| lost.node_id.named(lost.name.as_deref())).collect();
        let (subject, pronoun) = match &names[..] {
            [name] => (format!("node {name} is"), "it"),
            _ => (format!("nodes {} are", names.join(", ")), "them"),
        };
        let warning = format!("warning: {subject} unreachable{}", self.consequence());
        terminal.highlighted("", (BAD, &warning), "")?;
        let action = format!("  start {pronoun}, or check the network. `aspen doctor` has the details");
        terminal.line(&reach.complete(&action))
    }

    fn consequence(&self) -> &'static str {
        let voters = self.status.members.iter().filter(|member| member.role != Role::Learner).count();
        let lost_voters = self.lost.iter().filter(|member| member.role != Role::Learner).count();
        match (voters - lost_voters).checked_sub(voters / 2 + 1) {
            // Too few voters are reachable for a quorum, but the node still reports `serving`. This happens
            // because the node notices unreachable voters before the timeout after which it declares its
            // quorum lost.
            None if self.status.state == NodeState::Serving => {
                ", so the cluster may have just lost its quorum"
            }
            None => ", so this node has no quorum",
            Some(0) if lost_voters > 0 => ", so one more failure can stop the cluster",
            Some(_) => "",
        }
    }
}
