//! The findings that a node reports about rolled-back data directories and diverged histories. None of their
//! advice erases a data directory.

use std::path::Path;

use aspen_model::status::Finding;
use aspen_model::{ClusterId, NodeId, Revision, Severity};
use aspen_store::metadata::proofs::Exclusion;
use aspen_store::suggest::{offline_command, quoted_absolute};

use super::participation::{Own, Participation};
use super::testimony::{Introduction, Prospect, Stage};

/// The finding code, as `aspen doctor` shows it, for a node whose data directory was rolled back.
pub const NODE_ROLLED_BACK: &str = "node_rolled_back";

/// The finding code, as `aspen doctor` shows it, for a node that holds writes which its cluster lacks.
pub const NODE_DIVERGED: &str = "node_diverged";

/// The finding code for a cluster in which so many voters were rolled back that the rest cannot form a
/// quorum. The finding names the node on which to run `aspen-node recover`.
pub const TOO_MANY_ROLLED_BACK: &str = "too_many_rolled_back";

/// Returns the advice for the operator about a machine that runs in another cluster. The advice depends on
/// whether `aspen-node recover` made one of the two clusters from the other, which the cluster IDs show.
pub(crate) fn other_cluster_action(own: Option<ClusterId>, theirs: ClusterId) -> &'static str {
    if own.is_some_and(|own| own.is_related_to(theirs)) { AFTER_RECOVERY_ACTION } else { UNRELATED_ACTION }
}

const AFTER_RECOVERY_ACTION: &str = "choose one of the clusters, which `aspen-node recover` has separated. To keep the recovered one, move the data directories of the old members aside, and join their machines again. To keep the old one, follow `aspen doctor` on one of its members";

const UNRELATED_ACTION: &str = "if a machine runs without its volume, stop its node and mount that. If it was given another cluster's settings or secret, put its own back. Otherwise keep one of the clusters: `aspen status` on each side shows how far its data goes. Stop the nodes of the other, move their data directories aside, and start them again";

/// The settings of this node that the advice in its findings depends on.
#[derive(Clone, Copy)]
pub struct Setting<'a> {
    /// This node's data directory.
    pub dir: &'a Path,
    /// Whether this node's settings list the members, so that it can rejoin with an empty data directory and
    /// no join ticket.
    pub has_list: bool,
}

impl Setting<'_> {
    /// The operator's instructions for moving the data directory aside, and joining this machine again as an
    /// empty node.
    fn rejoin(&self) -> String {
        let how = match self.has_list {
            true => "with the same settings",
            false => "without node_id and with `--join TICKET`, from `aspen ticket new` on a member",
        };
        let dir = quoted_absolute(self.dir);
        format!("stop this node, run `mv {dir} {dir}.old`, and start it {how}")
    }

    /// Returns the operator's options for a data directory whose writes the cluster may lack: keep the
    /// cluster's history, read the lost writes, or keep this node's history.
    fn choices(&self) -> String {
        let (rejoin, recover) = (self.rejoin(), offline_command("recover", self.dir));
        format!(
            "To keep the cluster's history, {rejoin}. To read the lost writes, run `aspen-node recover` on a copy of the old directory while the cluster serves, and start a node on that. To keep this node's history instead, stop all members, run `{recover}`, and join the others again"
        )
    }
}

/// Returns the message that the data directory of `node_id` was rolled back.
pub fn rolled_back(node_id: NodeId) -> String {
    format!("the data directory of node {node_id} was rolled back")
}

/// Returns the part of a message that says how the rollback of node `node_id` was detected. `witness` is the
/// node that detected it. If `witness` is `node_id` itself, the node is a copy whose original kept running.
pub fn shown_by(witness: NodeId, node_id: NodeId) -> String {
    match witness == node_id {
        true => "its original has run on since it was copied".to_owned(),
        false => format!("node {witness} has seen more of it"),
    }
}

impl Participation {
    /// Returns a message that says why this node refuses all requests: it is rolled back or diverged, or a
    /// member suspects it of being a copy or rolled back. Returns `None` if neither applies.
    pub fn reason(&self, own: NodeId) -> Option<String> {
        Some(match (self.proofs().exclusion, self.objection) {
            (Some(Exclusion::RolledBack { witness }), _) => {
                format!("{}: {}", rolled_back(own), shown_by(witness, own))
            }
            (Some(Exclusion::Diverged { .. }), _) => {
                "it may hold committed writes that its cluster lacks, and `aspen status` on it says what to do"
                    .to_owned()
            }
            (None, Some((by, _))) => {
                format!(
                    "node {by} still hears another process of node {own}, so this one runs on a copy. Stop one of the two"
                )
            }
            (None, None) => return None,
        })
    }

    /// The findings about rolled-back directories, diverged histories and machines that run in other
    /// clusters.
    pub fn findings(&self, own: &Own, setting: Setting<'_>) -> Vec<Finding> {
        let foreign = self.foreign.values().map(|(other, cluster_id, _)| {
            let message = format!(
                "node {} has met the machine of node {other} in cluster {cluster_id}, so the two hold different data",
                own.node_id()
            );
            let action = other_cluster_action(own.introduction.cluster_id, *cluster_id);
            Finding::new(Severity::Critical, "other_cluster", message, action)
        });
        let exclusion = self.proofs().exclusion.map(|exclusion| self.excluded(own, exclusion, setting));
        let differing = self.differing().filter(|_| self.stage() != Stage::Diverged).map(|(other, _)| {
            let [low, high] = [own.node_id().min(other), own.node_id().max(other)];
            let message = format!(
                "nodes {low} and {high} have the same cluster ID, but have committed different writes, so they do not connect"
            );
            let action = "if one of the two runs on a copy of a machine, as in a restore drill, stop the copies. Otherwise a data directory was rolled back unnoticed. Start all members: those that a majority has left behind then stop, and `aspen status` on them says what to do. If both sides serve, keep clients away from one, and stop it";
            Finding::new(Severity::Critical, "members_differ", message, action)
        });
        self.too_many_rolled_back(own).into_iter().chain(exclusion).chain(differing).chain(foreign).collect()
    }

    /// Returns a finding if so many voters were rolled back that the rest are no majority, and so cannot
    /// assign them new IDs. The finding names the node on which to run `aspen-node recover`.
    fn too_many_rolled_back(&self, own: &Own) -> Option<Finding> {
        // A node also counts as rolled back if it says so itself. This node may have no proof against it,
        // because a rolled-back node adopts no proofs against others.
        let is_barred = |other: &&Introduction| {
            self.is_barred(other) || other.testimony.as_ref().is_some_and(|it| it.stage == Stage::Barred)
        };
        let answering = self.witnessed.values().map(|it| &it.introduction);
        let mut barred: Vec<NodeId> = answering.filter(is_barred).map(|it| it.node_id).collect();
        // A voter does not count as rolled back if a process with its ID has recently agreed with this node's
        // history. The rolled-back process is then only a copy.
        barred.retain(|node_id| !self.agreed_at.contains_key(node_id));
        barred.extend((self.stage() == Stage::Barred).then_some(own.node_id()));
        barred.retain(|node_id| own.is_voter(*node_id));
        barred.sort_unstable();
        // Recovery is not advised while another node reports a working leader. The voters counted here come
        // from this node's membership, which may be outdated.
        let is_served = self.testimonies().any(|(_, it)| it.prospect == Prospect::Serves);
        // A sole voter is not advised to recover either. Only a node with a newer history can have proven its
        // rollback, and other nodes may still be serving that history without this node's knowledge.
        if own.is_quorum(|voter| !barred.contains(&voter))
            || is_served
            || own.has_leader
            || own.is_sole_voter()
        {
            return None;
        }
        let logs = self.testimonies().map(|(other, it)| (it.end, other.introduction.node_id));
        let (_, newest) = logs.chain([(own.end, own.node_id())]).max()?;
        let barred = barred.iter().map(NodeId::to_string).collect::<Vec<_>>().join(", ");
        let message = format!(
            "the data directories of these nodes were rolled back, and the other voters are no majority: {barred}. Of the nodes that answer, node {newest} has the newest data"
        );
        let action = format!(
            "if the current directories still exist, put them back. Otherwise start any member that is down, stop all, run `aspen-node recover` on node {newest}, and start it. Then move the data directories of the others aside, and start them, with `--join TICKET` unless their settings list the members"
        );
        Some(Finding::new(Severity::Critical, TOO_MANY_ROLLED_BACK, message, action))
    }

    fn excluded(&self, own: &Own, exclusion: Exclusion, setting: Setting<'_>) -> Finding {
        let node_id = own.node_id();
        let held = own.revision;
        let choices = setting.choices();
        let reached = |revision: Option<Revision>| {
            revision.map(|revision| format!(", which had reached revision {revision}")).unwrap_or_default()
        };
        match exclusion {
            // A sole voter does not wait for the others before it leads, so it may have written entries since
            // the rollback.
            Exclusion::RolledBack { witness } if own.is_sole_voter() => {
                let stated = self.testimonies().find(|(it, _)| it.introduction.node_id == witness);
                let message = format!(
                    "{} to a time when it was the only voter, and no longer serves. Its data ends at revision {held}, and node {witness} has a later history{}",
                    rolled_back(node_id),
                    reached(stated.map(|(_, testimony)| testimony.revision))
                );
                let action = format!(
                    "keep this directory, because it has the only copy of any write that it has accepted since. If the current directory still exists, stop this node and start it on that. Otherwise it heals only if it has not elected itself since. {choices}"
                );
                Finding::new(Severity::Critical, NODE_ROLLED_BACK, message, action)
            }
            Exclusion::RolledBack { witness } => {
                let message = format!(
                    "{}: it ends at revision {held}, and {}. It no longer votes or serves",
                    rolled_back(node_id),
                    shown_by(witness, node_id)
                );
                let action = format!(
                    "if this machine is a copy and its original still exists, stop the copy and remove no member, because the original is node {node_id} too. If the current directory of this machine still exists, stop this node and put that back. Otherwise it gets a new ID by itself, unless it is a copy that has run beside its original. Only if `healing` is off and no other machine is node {node_id}, run `aspen member remove {node_id}` and `aspen ticket new` on a member, move this directory aside, and start the node with `--join TICKET`"
                );
                Finding::new(Severity::Critical, NODE_ROLLED_BACK, message, action)
            }
            Exclusion::Diverged { other, revision } => {
                let message = format!(
                    "node {node_id} has stopped serving and keeps its data, because it may hold committed writes that its cluster lacks. Its data ends at revision {held}, and node {other} had another history{}",
                    reached(revision)
                );
                let action = format!(
                    "this directory may hold the only copy of those writes. If copies of machines run, as in a restore drill, stop all copies first, and start the originals that are down. The node returns by itself if a leader's log shows all of its entries. That needs cluster version 5, and a leader that has not purged the node's last entry. {choices}"
                );
                Finding::new(Severity::Critical, NODE_DIVERGED, message, action)
            }
        }
    }
}
