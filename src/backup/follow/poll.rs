//! Polls the cluster for what a watch does not deliver: its current revision, the times of its revisions, its
//! leases and its users.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use aspen_client::{ClientError, KvClient};
use aspen_model::json::RevisionTimesForm;
use aspen_model::{BackupCatalog, ClusterVersion, Revision};
use tokio::time::Instant;

use super::clock::Reading;

/// A catalog (all leases, users, roles and clients), and its checksum. The next poll sends the checksum, so
/// that the cluster need not send an unchanged catalog again.
pub(super) type Catalog = (u32, Rc<BackupCatalog>);

/// The results of one poll of the cluster. The fields are fetched in order, by linearizable reads. So
/// `revision` includes every write that was acknowledged before the clock time in `reading`.
pub(super) struct Poll {
    pub(super) reading: Reading,
    pub(super) revision: Revision,
    /// When each revision was written. It is `None` below cluster version 4, where the log records no times.
    pub(super) times: Option<RevisionTimesForm>,
    /// The cluster's leases, users, roles and clients. The writer removes them if they may be those of a
    /// restored cluster.
    pub(super) catalog: Option<Catalog>,
    /// A counter of the changes to users, roles and clients. Comparing two counts also reveals a change that
    /// was later reverted, which comparing two catalogs would miss.
    pub(super) users: u64,
}

impl Poll {
    /// Returns when `revision` was written. Returns `None` if the poll has no time for it, for example
    /// because it is compacted or was written below cluster version 4.
    pub(super) fn time_ms(&self, revision: Revision) -> Option<u64> {
        self.times.as_ref()?.time_ms(revision)
    }

    /// Returns the highest revision that can be stored in the backup chain using this poll's results.
    /// Normally, that is the cluster's current revision. If the node truncated its list of revision times, it
    /// is the last revision in that list.
    ///
    /// A truncated list with only one entry (a range of revisions) is not used as a limit. That range may be
    /// stored already, and the chain could then never advance.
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
        let times = client.revision_times(from.max(Revision(1)), last).await?;
        let reading = Reading { ms: times.now_ms, sent, received: Instant::now() };
        let revision = Revision(times.revision);
        if !self.has_times.get() {
            let version = client.status().await?.cluster_version;
            self.has_times.set(!times.spans.is_empty() || version >= Some(ClusterVersion::FOURTH));
        }
        let catalog = self.catalog(client).await?;
        let users = client.admin().auth_revision().await?;
        Ok(Poll { reading, revision, times: self.has_times.get().then_some(times), catalog, users })
    }

    async fn catalog(&self, client: &KvClient) -> Result<Option<Catalog>, ClientError> {
        let known = self.catalog.borrow().clone();
        let form = client.admin().backup_catalog(known.as_ref().map(|(checksum, _)| *checksum)).await?;
        let checksum = form.checksum;
        let newest = form.into_catalog()?.map(|catalog| (checksum, Rc::new(catalog))).or(known);
        self.catalog.replace(newest.clone());
        Ok(newest)
    }
}
