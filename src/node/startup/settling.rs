//! Gets a new data directory its ID from the cluster: by a ticket, by the names and the secret, or by its key.
//!
//! A ticket that was left in the settings fails one day, and must not keep the other two from working.

use std::path::Path;
use std::time::Duration;

use aspen_model::JoinRefusal;
use aspen_raft::service::membership::bootstrap_status::BootstrapStatus;
use aspen_store::disk::METADATA_FILE;
use aspen_store::metadata::Metadata;
use aspen_store::state::store::STATE_FILE;
use aspen_store::wal::LOG_DIR;
use aspen_transport::bootstrap::join::JoinError;
use tokio_util::task::AbortOnDropHandle;

use crate::bootstrap::by_name::newcomer::Newcomer;
use crate::bootstrap::join::{ComeIn, ComeInError, JOIN_TIMEOUT_MS};
use crate::config::Config;
use crate::declaration::{InitialCluster, MemberSettings};
use crate::endpoint::{link_timeouts, reach};
use crate::error::NodeError;
use crate::healing::stopped::Stopped;
use crate::identity::Identity;
use crate::medium::Medium;
use crate::os::systemd;

/// A node whose data directory is locked, and not open.
pub(super) struct Settling<'a> {
    pub settings: &'a MemberSettings,
    pub medium: &'a Medium,
    pub identity: &'a Identity,
}

impl Settling<'_> {
    /// Returns the ticket with which the node asks to become a member, if it has one.
    pub async fn settle(&self, given: Option<ComeIn>) -> Result<Option<ComeIn>, NodeError> {
        let MemberSettings { config, names, .. } = self.settings;
        refuse_missing_metadata(self.medium, &config.data_dir)?;
        if self.medium.holds(&config.data_dir.join(METADATA_FILE)) {
            let stored = self.open()?;
            if stored.is_named() {
                return ticket_of(config, &stored, given);
            }
        }
        let Some(given) = given else {
            return match names {
                Some(names) => self.by_name(names).await,
                None => Ok(None),
            };
        };
        let Some(refusal) = self.redeem(&given).await? else { return Ok(Some(given)) };
        let Some(names) = names else { return Err(self.by_key(&given, refusal).await) };
        tracing::warn!("the node tries initial_cluster instead of its ticket: {refusal}");
        // The ticket shows that a cluster exists.
        let names = &InitialCluster { may_bootstrap: false, ..names.clone() };
        // The names may never admit it, and the next start tries the ticket again.
        tokio::time::timeout(Duration::from_millis(JOIN_TIMEOUT_MS), self.by_name(names))
            .await
            .map_err(|_| refusal)?
    }

    fn open(&self) -> Result<Metadata, NodeError> {
        Ok(Metadata::open_unnamed(&self.settings.config.data_dir, self.identity.public_key())?)
    }

    /// Returns why the ticket has failed, if another way may work.
    async fn redeem(&self, come_in: &ComeIn) -> Result<Option<ComeInError>, NodeError> {
        let config = &self.settings.config;
        let reach = reach(config, self.identity, Some(come_in));
        match Box::pin(come_in.settle(self.medium.disk(), &config.data_dir, self.identity, &reach)).await {
            Err(
                error @ ComeInError::Refused {
                    source: JoinError::Refused { refusal: JoinRefusal::TooOld { .. } },
                    ..
                },
            ) => Err(error.into()),
            Err(
                error @ (ComeInError::Refused { source: JoinError::Refused { .. }, .. }
                | ComeInError::TimedOut { .. }),
            ) if matches!(self.medium, Medium::DataDir) => Ok(Some(error)),
            settled => Ok(settled.map(|()| None)?),
        }
    }

    async fn by_key(&self, come_in: &ComeIn, refusal: ComeInError) -> NodeError {
        let stopped = Stopped { settings: self.settings, identity: self.identity, come_in: Some(come_in) };
        Box::pin(stopped.apply_by_key(refusal.into())).await
    }

    async fn by_name(&self, cluster: &InitialCluster) -> Result<Option<ComeIn>, NodeError> {
        let (config, identity) = (&self.settings.config, self.identity);
        let status = BootstrapStatus::new("looking for its cluster");
        let waiting = AbortOnDropHandle::new(tokio::spawn(systemd::keep_waiting(status.clone())));
        let newcomer = Newcomer {
            cluster,
            identity,
            bind_addr: config.iroh_addr,
            timeouts: link_timeouts(config),
            status,
        };
        Box::pin(newcomer.settle(self.open()?)).await?;
        let Some(ticket) = self.open()?.roster().ticket else { return Ok(None) };
        let come_in = ComeIn::new(&ticket, config)?;
        let Some(refusal) = self.redeem(&come_in).await? else { return Ok(Some(come_in)) };
        drop(waiting);
        // Its key may still be a member's.
        Err(self.by_key(&come_in, refusal).await)
    }
}

/// The ticket of a directory that has an ID: the one that has got it that ID, or the `given` one.
pub(crate) fn ticket_of(
    config: &Config,
    stored: &Metadata,
    given: Option<ComeIn>,
) -> Result<Option<ComeIn>, NodeError> {
    if !config.initial_cluster.is_empty() {
        refuse_unused_id(stored, &config.data_dir)?;
    }
    let own = stored
        .roster()
        .ticket
        .filter(|_| stored.came_in())
        .map(|ticket| ComeIn::new(&ticket, config))
        .transpose()?;
    if let Some(given) = given.as_ref().filter(|_| !config.declares_members() && own.is_none()) {
        given.is_redeemed_in(stored)?;
    }
    Ok(own
        .into_iter()
        .chain(given)
        .find(|come_in| stored.cluster_id().is_none_or(|id| id == come_in.cluster_id())))
}

/// Refuses a directory whose ID is from a start without `initial_cluster`, and that belongs to no cluster. Its node would wait
/// forever, and `aspen init` would create a second cluster there.
fn refuse_unused_id(metadata: &Metadata, dir: &Path) -> Result<(), NodeError> {
    let is_in_no_cluster = metadata.cluster_id().is_none() && metadata.once_members().is_empty();
    if metadata.is_named() && is_in_no_cluster && metadata.roster().initial.is_empty() {
        return Err(NodeError::UnusedId { dir: dir.to_owned() });
    }
    Ok(())
}

pub(crate) fn refuse_missing_metadata(medium: &Medium, dir: &Path) -> Result<(), NodeError> {
    let path = dir.join(METADATA_FILE);
    // The metadata is created first. To create it again beside a log would give that log another owner.
    let mut others = [LOG_DIR, STATE_FILE].into_iter();
    let left = others.find(|name| medium.holds(&dir.join(name)));
    if let Some(holds) = left.filter(|_| !medium.holds(&path)) {
        return Err(NodeError::MetadataMissing { path, holds });
    }
    Ok(())
}
