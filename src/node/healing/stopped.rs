//! Heals a node that cannot run on its files: it repairs the state in place, or applies for a new ID without storage.

use std::convert::Infallible;
use std::path::Path;
use std::time::{Duration, Instant};

use aspen_access::AccessList;
use aspen_membership::application::{Application, Cause, Decision, Held};
use aspen_model::{ClusterVersion, Finding, JoinRefusal, Joiner, NodeId, Peer, PublicKey};
use aspen_raft::service::membership::applicant::obstacle;
use aspen_raft::service::membership::bootstrap_status::BootstrapStatus;
use aspen_store::corruption::Corruption;
use aspen_store::disk::MemoryDisk;
use aspen_store::metadata::Metadata;
use aspen_store::offline::repair::{self, Action, Plan};
use aspen_store::state::store::STATE_FILE;
use aspen_transport::NodeEndpoint;
use aspen_transport::address_book::AddressBook;
use aspen_transport::bootstrap::by_name::waiting_port::turn_away;
use aspen_transport::bootstrap::join::JoinError;
use aspen_transport::relay::RelayServer;
use tokio::task::spawn_blocking;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use super::admission::{ADMITTED, Admission, is_corrupt_state, names_in};
use super::applicant::{Applicant, Outcome, fresh_incarnation, own_host};
use crate::bootstrap::by_name::newcomer::NewcomerError;
use crate::bootstrap::join::{ComeIn, ComeInError, JOIN_TIMEOUT_MS};
use crate::config::Config;
use crate::declaration::MemberSettings;
use crate::endpoint::{endpoint_settings, listen_for_relay, reach};
use crate::error::NodeError;
use crate::identity::Identity;
use crate::os::systemd;

/// Corrupt states that may lie in the data directory before a node stops repairing by itself. Each repair keeps one.
const REPAIRS_MAX_COUNT: usize = 3;

/// Room for the metadata of an endpoint without storage.
const METADATA_MAX_BYTES: u64 = 16 * 1024 * 1024;

/// A node whose data directory is locked, and not open.
pub(crate) struct Stopped<'a> {
    pub settings: &'a MemberSettings,
    pub identity: &'a Identity,
    pub come_in: Option<&'a ComeIn>,
}

/// Whether the lists have given a member a new key, with which it may apply.
pub(crate) fn has_new_key(config: &Config, stored: &Metadata, key: PublicKey) -> bool {
    let is_listed =
        config.listed_peers().is_ok_and(|peers| peers.iter().any(|peer| peer.info.public_key == key));
    stored.public_key() != key
        && config.heals()
        && config.declares_members()
        && is_listed
        && has_other_members(stored)
}

fn has_other_members(stored: &Metadata) -> bool {
    let once = stored.once_members();
    let is_joining = stored.came_in() && once.is_empty();
    stored.peers().iter().any(|peer| is_joining || once.contains(&peer.info.public_key))
}

impl Stopped<'_> {
    fn dir(&self) -> &Path {
        &self.settings.config.data_dir
    }

    /// Heals after the `failure` of the last start, or after a change of the key. Returns what it has repaired.
    ///
    /// # Errors
    /// That failure if it cannot be healed, and [`NodeError::Restart`] once the machine has a new ID.
    pub async fn heal(&self, failure: Option<String>) -> Result<Option<String>, NodeError> {
        let (key, stored) = (self.identity.public_key(), Metadata::read_only(self.dir()).ok().flatten());
        let is_rekeyed =
            stored.as_ref().is_some_and(|stored| has_new_key(&self.settings.config, stored, key));
        if failure.is_none() && !is_rekeyed {
            return Ok(None);
        }
        let checking = systemd::keep_waiting(BootstrapStatus::new("checking its data directory"));
        let checking = AbortOnDropHandle::new(tokio::spawn(checking));
        let dir = self.dir().to_owned();
        let plan =
            spawn_blocking(move || repair::plan(&dir)).await.expect("a check reports a panic as corruption");
        let mut plan = plan
            .map_err(|error| NodeError::PartFailed(failure.clone().unwrap_or_else(|| error.to_string())))?;
        if let Some(failure) = failure {
            // A file that cannot be read may be intact.
            let is_lost = matches!(plan.action, Action::RebuildState { .. } | Action::Rejoin { .. })
                && plan.report.damage.iter().all(Corruption::is_damage);
            let Some(damage) = plan.report.damage.first().filter(|_| is_lost).map(ToString::to_string) else {
                return Err(NodeError::PartFailed(failure));
            };
            tracing::error!("{damage}");
            let is_repaired;
            (is_repaired, plan) =
                spawn_blocking(move || (repair(&plan), plan)).await.expect("a repair does not panic");
            if is_repaired {
                return Ok(Some(damage));
            }
            if !stored.as_ref().map_or_else(|| self.may_have_other_members(&plan), has_other_members) {
                return Err(NodeError::PartFailed(failure));
            }
        }
        drop(checking);
        let cause = if is_rekeyed { Cause::NewKey } else { Cause::Corrupt };
        let owner = stored.as_ref().map(|stored| (stored.node_id(), stored.incarnation()));
        let peers = stored.as_ref().map_or(plan.members, Metadata::peers);
        match self
            .apply(cause, Held { owner, committed: plan.committed }, stored.as_ref(), peers, None)
            .await? {}
    }

    /// Without its metadata, a node knows its cluster from the state, or from its settings before the first checkpoint.
    fn may_have_other_members(&self, plan: &Plan) -> bool {
        let MemberSettings { config, peers, .. } = self.settings;
        let is_own = |peer: &Peer| peer.info.public_key == self.identity.public_key();
        match &plan.members[..] {
            [] => self.come_in.is_some() || config.initial_cluster.len() > 1 || !peers.iter().all(is_own),
            members => members.len() > 1 && members.iter().any(is_own),
        }
    }

    /// Applies by its key for an empty node whose ticket has failed. Returns that `refusal` if the key does not help either.
    pub async fn apply_by_key(&self, refusal: NodeError) -> NodeError {
        if self.settings.config.declares_members() {
            tracing::warn!("the node applies by its key instead of a ticket: {refusal}");
        }
        let stored = Metadata::read_only(self.dir()).ok().flatten();
        let Err(error) =
            self.apply(Cause::Empty, Held::default(), stored.as_ref(), Vec::new(), Some(refusal)).await;
        error
    }

    async fn apply(
        &self,
        cause: Cause,
        held: Held,
        stored: Option<&Metadata>,
        peers: Vec<Peer>,
        refusal: Option<NodeError>,
    ) -> Result<Infallible, NodeError> {
        let (config, public_key) = (&self.settings.config, self.identity.public_key());
        let ticket = self.come_in.map(|come_in| come_in.ticket.clone());
        // It takes no part in Raft, so the IDs only tell the nodes apart.
        let (own_id, disk) = (NodeId(u64::MAX), MemoryDisk::new(METADATA_MAX_BYTES));
        let book = AddressBook::new(own_id, public_key);
        let known =
            peers.iter().chain(&self.settings.peers).chain(ticket.iter().flat_map(|ticket| &ticket.members));
        for (node_id, peer) in (1..).map(NodeId).zip(known) {
            book.declare(Peer { node_id, info: peer.info.clone() }).ok();
        }
        let metadata = Metadata::open_on(&disk, self.dir(), Some(own_id), public_key)?;
        let reach = reach(config, self.identity, self.come_in);
        let settings =
            endpoint_settings(config, self.identity, reach, config.http_addr, AccessList::default());
        let relay = listen_for_relay(config)?;
        let endpoint = NodeEndpoint::bind(settings, metadata, book).await?;
        // The other members may need the relay for their quorum.
        let relay = relay.map(|listener| RelayServer { endpoint: endpoint.clone(), reader: None, listener });
        let _relay =
            relay.map(|relay| AbortOnDropHandle::new(tokio::spawn(relay.run(CancellationToken::new()))));
        let (incarnation, wants_vote) = (fresh_incarnation(), !config.learner);
        let joiner = Joiner { public_key, incarnation, wants_vote, supports: ClusterVersion::NEWEST };
        let application =
            Application { joiner, cause, held, refused_boot: None, forbids_healing: !config.heals() };
        let applicant = Applicant::new(endpoint.clone(), self.settings.clone(), ticket);
        let refusal = refusal.filter(|_| !config.declares_members());
        let is_member = matches!(
            refusal,
            Some(NodeError::ComeIn(ComeInError::Refused {
                source: JoinError::Refused { refusal: JoinRefusal::AlreadyMember { .. } },
                ..
            }))
        );
        // The members may reach each other only once they have found this relay again.
        let patience = Duration::from_millis(if is_member || config.serve_relay.is_some() {
            JOIN_TIMEOUT_MS
        } else {
            0
        });
        let refusal = refusal.map(|refusal| (refusal, Instant::now() + patience));
        let admitted = tokio::select! {
            admitted = keep_applying(applicant, application, stored, refusal) => admitted,
            () = turn_away(&endpoint) => Err(NewcomerError::PortClosed.into()),
        };
        endpoint.close().await;
        admitted?.store(self.dir()).await?;
        Err(NodeError::Restart(ADMITTED))
    }
}

/// Rebuilds the state if that loses nothing, and returns whether it has. It blocks.
fn repair(plan: &Plan) -> bool {
    let names = names_in(&plan.report.data_dir).unwrap_or_default();
    let kept = names.iter().filter(|name| is_corrupt_state(name)).count();
    if !plan.is_lossless() {
        return false;
    }
    if kept >= REPAIRS_MAX_COUNT {
        tracing::error!(
            "the state was repaired {kept} times before, so it is not repaired again. Check the disk, and delete the files {STATE_FILE}.damaged-*"
        );
        return false;
    }
    let repaired = plan.carry_out(|_, _| {});
    match &repaired {
        Ok(_) => tracing::warn!("rebuilt the state from the log, and kept any corrupt file beside it"),
        Err(error) => tracing::error!("cannot repair the state: {error}"),
    }
    repaired.is_ok()
}

/// Waits without a timeout, unless there is a `refusal` to return when the cluster does not take the key by then.
async fn keep_applying(
    mut applicant: Applicant,
    application: Application,
    stored: Option<&Metadata>,
    mut refusal: Option<(NodeError, Instant)>,
) -> Result<Admission, NodeError> {
    let (status, mut waiting) = (BootstrapStatus::new(""), None);
    loop {
        let outcome = applicant
            .apply(stored.and_then(Metadata::cluster_id), stored.and_then(own_host), application)
            .await;
        let gives_up = |(_, until): &mut (NodeError, Instant)| match outcome {
            Outcome::Admitted(_) | Outcome::Decided(Decision::Wait { .. }) => false,
            Outcome::Decided(_) => true,
            Outcome::Undecided(_) | Outcome::NoCluster => Instant::now() >= *until,
        };
        if let Some((refusal, _)) = refusal.take_if(gives_up) {
            return Err(refusal);
        }
        let decision = match outcome {
            Outcome::Admitted(admission) => return Ok(admission),
            Outcome::Decided(decision) | Outcome::Undecided(decision) => decision,
            Outcome::NoCluster => Decision::Wait {
                reason: format!(
                    "this machine needs a new node ID, because {}, but no member of its cluster answers",
                    application.cause
                ),
                action: "start the other members, with release 0.1.3 or later".to_owned(),
            },
        };
        if let Some(Finding { message, action, .. }) = obstacle(&decision)
            && status.say(&format!("waiting for its cluster: {message}; {action}"))
        {
            tracing::warn!("{}", status.sentence());
        }
        waiting.get_or_insert_with(|| {
            AbortOnDropHandle::new(tokio::spawn(systemd::keep_waiting(status.clone())))
        });
        tokio::time::sleep(applicant.pause()).await;
    }
}
