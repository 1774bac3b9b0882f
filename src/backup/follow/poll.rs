//! Polls the cluster for what a watch does not deliver: its current revision, the times of its revisions, its
//! leases and its users.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use aspen_client::{ClientError, KvClient};
use aspen_model::clock::now_ms;
use aspen_model::json::RevisionTimesForm;
use aspen_model::{BackupCatalog, ClusterVersion, RangeRequest, Revision, code};
use prost::Message;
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
    /// The cluster's leases, users, roles and clients. It is `None` if the poll was answered by a node of
    /// release 0.1.2, which does not serve them.
    pub(super) catalog: Option<Catalog>,
    /// A counter of the changes to users, roles and clients. Comparing two counts also reveals a change that
    /// was later reverted, which comparing two catalogs would miss. If the node refuses to give the count,
    /// this is a checksum of the users, roles and clients instead.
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
            // A node of release 0.1.3 gives the count of user changes only to root. So use a checksum of the
            // users, roles and clients in place of the count. The refusal may also mean that the caller is
            // not allowed to back up the cluster at all, but the watch reports that case.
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

/// Maps an `unknown_path` error to `Ok(None)`. That error means that the node's release does not have the
/// requested endpoint.
fn if_served<T>(result: Result<T, ClientError>) -> Result<Option<T>, ClientError> {
    match result {
        Err(error) if error.code() == code::UNKNOWN_PATH => Ok(None),
        result => result.map(Some),
    }
}
