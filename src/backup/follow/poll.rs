//! Polls the cluster for what a watch does not deliver: its current revision, the times of its revisions, its
//! leases and its users.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use aspen_client::{ClientError, KvClient};
use aspen_model::clock::now_ms;
use aspen_model::json::RevisionTimesForm;
use aspen_model::{BackupCatalog, ClusterVersion, RangeRequest, Revision};
use prost::Message;
use tokio::time::Instant;

use super::clock::Reading;

/// A catalog (all leases, users, roles and clients), and its checksum. The next poll sends the checksum, so that the cluster
/// need not send an unchanged catalog again.
pub(super) type Catalog = (u32, Rc<BackupCatalog>);

/// The results of one poll of the cluster. They come from linearizable reads, made in the order of the fields. So `revision`
/// includes every write that was acknowledged before the clock time in `reading`.
pub(super) struct Poll {
    pub(super) reading: Reading,
    pub(super) revision: Revision,
    /// The times of the revisions. Below cluster version 4, the log has none.
    pub(super) times: Option<RevisionTimesForm>,
    /// The leases, users, roles and clients. A node of release 0.1.2 serves no catalog.
    pub(super) catalog: Option<Catalog>,
    /// How often users, roles and clients have been changed. Unlike a comparison of catalogs, this count also reveals a change
    /// that was undone again.
    pub(super) users: u64,
}

impl Poll {
    /// Returns when a revision was written. The cluster has no time for one that is compacted, or was written
    /// below cluster version 4.
    pub(super) fn time_ms(&self, revision: Revision) -> Option<u64> {
        self.times.as_ref()?.time_ms(revision)
    }

    /// Returns the last revision for which this poll has the time. That is the cluster's revision, unless the list of times was
    /// truncated. A truncated list with only one span of revisions is not treated as a limit, because that span may hold only
    /// revisions that are already stored.
    pub(super) fn reach(&self) -> Revision {
        let cut = self
            .times
            .as_ref()
            .filter(|times| times.more && times.spans.len() > 1)
            .and_then(|times| times.spans.last());
        cut.map_or(self.revision, |span| Revision(span.last))
    }
}

/// Polls the cluster, and caches the answers that need not be requested again.
#[derive(Default)]
pub(super) struct Poller {
    catalog: RefCell<Option<Catalog>>,
    has_times: Cell<bool>,
}

impl Poller {
    /// Polls the cluster once. Times are requested only for the revision `from` and later ones.
    pub(super) async fn take(&self, client: &KvClient, from: Revision) -> Result<Poll, ClientError> {
        let sent = Instant::now();
        let last = Revision(i64::MAX.cast_unsigned());
        let times = if_served(client.revision_times(from.max(Revision(1)), last).await)?;
        let (ms, revision) = match &times {
            Some(times) => (times.now_ms, Revision(times.revision)),
            None => (now_ms(), client.read(RangeRequest::get("\0")).await?.revision),
        };
        let reading = Reading { ms, sent, received: Instant::now() };
        if let Some(times) = times.as_ref().filter(|_| !self.has_times.get()) {
            let version = client.status().await?.cluster_version;
            self.has_times.set(!times.spans.is_empty() || version >= Some(ClusterVersion::FOURTH));
        }
        let catalog = self.catalog(client).await?;
        let users = match client.auth_revision().await {
            // A node of release 0.1.3 tells only root how often the users have changed, so use a checksum of the users in place
            // of that count. If the refusal instead means that the caller may not back up the cluster at all, the watch will
            // report that.
            Err(ClientError::NotUnderstood { status: 400 | 401 | 403, .. }) => {
                let mut users =
                    catalog.as_ref().map(|(_, all)| BackupCatalog::clone(all)).unwrap_or_default();
                users.leases.clear();
                crc32c::crc32c(&users.encode_to_vec()).into()
            }
            count => count?,
        };
        Ok(Poll { reading, revision, times: times.filter(|_| self.has_times.get()), catalog, users })
    }

    async fn catalog(&self, client: &KvClient) -> Result<Option<Catalog>, ClientError> {
        let known = self.catalog.borrow().clone();
        let reply = client.backup_catalog(known.as_ref().map(|(checksum, _)| *checksum)).await;
        let Some(form) = if_served(reply)? else { return Ok(None) };
        let checksum = form.checksum;
        let newest = form.into_catalog()?.map(|catalog| (checksum, Rc::new(catalog))).or(known);
        self.catalog.replace(newest.clone());
        Ok(newest)
    }
}

/// Returns `None` if the node is of a release that lacks the route.
fn if_served<T>(result: Result<T, ClientError>) -> Result<Option<T>, ClientError> {
    match result {
        Err(error) if error.code() == "unknown_path" => Ok(None),
        result => result.map(Some),
    }
}
