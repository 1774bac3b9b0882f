//! The client over HTTP. It fails over between members and retries writes exactly as
//! [`aspen_client::KvClient`] does.

mod error;

use std::collections::BTreeSet;
use std::time::Duration;

use aspen_client::token::HttpToken;
pub use aspen_client::{Address, ParseAddressError};
use aspen_model::json::{HealthForm, NewTicket, PeersForm};
use aspen_model::signed;
use bytes::Bytes;

pub use self::error::{BuildError, ClientError, Effect};
use super::types::{
    ClusterId, ClusterOverview, ClusterStatus, Election, FilesCompacted, Key, KeyRange, KeyValue,
    LogFilterSet, MembershipChange, MembershipChanged, NodeId, NodeReport, OutstandingTicket, ReadReply,
    ReadRequest, RestoreStep, Revision, SnapshotMade, TicketId, Txn, TxnOp, Value, WriteReply,
};

/// A client of one cluster. Clones are cheap and share everything. All calls fail with a [`ClientError`].
#[derive(Clone, Debug)]
pub struct KvClient(aspen_client::KvClient);

/// The settings of a [`KvClient`].
#[derive(Clone, Debug, Default)]
pub struct KvClientBuilder(aspen_client::KvClientBuilder);

/// The result of a delete.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Deleted {
    /// The store's revision afterwards.
    pub revision: Revision,
    /// The number of deleted keys.
    pub deleted: u64,
    /// Always false, because a delete removes its whole range.
    pub more: bool,
}

/// A backup that is being received.
#[derive(Debug)]
pub struct BackupBody(aspen_client::BackupBody);

impl KvClientBuilder {
    /// Adds a member's address. The first one is tried first.
    pub fn address(self, address: Address) -> Self {
        Self(self.0.address(address))
    }

    /// Adds several addresses.
    pub fn addresses(self, addresses: impl IntoIterator<Item = Address>) -> Self {
        Self(self.0.addresses(addresses))
    }

    /// Accepts only this cluster. By default the client keeps to the cluster that answers first.
    pub fn cluster_id(self, cluster_id: ClusterId) -> Self {
        Self(self.0.cluster_id(cluster_id))
    }

    /// Sends this token with each request.
    pub fn token(self, token: HttpToken) -> Self {
        Self(self.0.token(token))
    }

    /// Limits the time of each call, retries included.
    pub fn timeout(self, timeout: Duration) -> Self {
        Self(self.0.timeout(timeout))
    }

    /// Builds the client. Nothing is sent yet.
    ///
    /// # Errors
    /// [`BuildError::NoAddress`].
    pub fn build(self) -> Result<KvClient, BuildError> {
        // The other errors concern settings that this builder does not have.
        self.0.build().map(KvClient).map_err(|_| BuildError::NoAddress)
    }
}

/// Declares methods that differ from those of `aspen-client` only in their error type.
macro_rules! unchanged {
    ($($name:ident($($argument:ident: $type:ty),*) -> $reply:ty;)*) => {$(
        #[doc = concat!("See [`aspen_client::KvClient::", stringify!($name), "`].")]
        pub async fn $name(&self, $($argument: $type),*) -> Result<$reply, ClientError> {
            Ok(self.0.$name($($argument),*).await?)
        }
    )*};
}

impl KvClient {
    /// A builder without addresses.
    pub fn builder() -> KvClientBuilder {
        KvClientBuilder::default()
    }

    /// Reads a key, linearizably.
    pub async fn get(&self, key: Key) -> Result<Option<KeyValue>, ClientError> {
        Ok(self.0.get(key.into_bytes()).await?.map(KeyValue::from))
    }

    /// Reads one page of a range, linearizably.
    pub async fn range(&self, range: KeyRange) -> Result<ReadReply, ClientError> {
        self.read(ReadRequest::range(range)).await
    }

    /// Runs any read.
    pub async fn read(&self, request: ReadRequest) -> Result<ReadReply, ClientError> {
        Ok(request.reply(self.0.read(request.message()?).await?))
    }

    /// Sets a key.
    pub async fn put(&self, key: Key, value: Value) -> Result<WriteReply, ClientError> {
        self.set_multi([(key, value)]).await
    }

    /// Sets several keys at one revision.
    pub async fn set_multi(
        &self,
        pairs: impl IntoIterator<Item = (Key, Value)>,
    ) -> Result<WriteReply, ClientError> {
        let success = pairs.into_iter().map(|(key, value)| TxnOp::Put { key, value, lease: 0 }).collect();
        self.txn(Txn { success, ..Txn::default() }).await
    }

    /// Deletes a key.
    pub async fn delete(&self, key: Key) -> Result<Deleted, ClientError> {
        self.delete_range(KeyRange::Key(key)).await
    }

    /// Deletes all keys with a prefix.
    pub async fn delete_prefix(&self, prefix: impl Into<Bytes>) -> Result<Deleted, ClientError> {
        self.delete_range(KeyRange::Prefix(prefix.into())).await
    }

    async fn delete_range(&self, range: KeyRange) -> Result<Deleted, ClientError> {
        let done = self.0.delete_range(range.into()).await?;
        Ok(Deleted { revision: done.revision, deleted: done.deleted, more: false })
    }

    /// Compares, then runs one of two lists of operations.
    pub async fn txn(&self, txn: Txn) -> Result<WriteReply, ClientError> {
        Ok(self.0.txn(txn.into_message()?).await?.into())
    }

    /// Drops the history before a revision.
    pub async fn compact(&self, revision: Revision) -> Result<WriteReply, ClientError> {
        Ok(self.0.compact(signed(revision.0).into()).await?.into())
    }

    /// Starts to receive a backup.
    pub async fn backup(&self) -> Result<BackupBody, ClientError> {
        Ok(BackupBody(self.0.backup().await?))
    }

    /// Runs one step of a restore.
    pub async fn restore_step(&self, step: &RestoreStep) -> Result<WriteReply, ClientError> {
        Ok(self.0.restore_step(&step.into()).await?.into())
    }

    /// Changes the voters, or removes members.
    pub async fn change_membership(
        &self,
        change: MembershipChange,
    ) -> Result<MembershipChanged, ClientError> {
        Ok(self.0.change_membership(change.into()).await?)
    }

    unchanged! {
        status() -> ClusterStatus;
        overview() -> ClusterOverview;
        health() -> HealthForm;
        peers() -> PeersForm;
        add_peers(tickets: Vec<String>) -> PeersForm;
        init() -> ClusterStatus;
        add_learner(ticket: impl Into<String>) -> MembershipChanged;
        new_ticket(ttl_s: u64, uses: u32) -> NewTicket;
        tickets() -> Vec<OutstandingTicket>;
        revoke_ticket(id: TicketId) -> ();
        replace_member(node_id: NodeId, ticket: impl Into<String>) -> MembershipChanged;
        transfer_leader(to: Option<NodeId>) -> NodeId;
        set_voters(voters: BTreeSet<NodeId>) -> MembershipChanged;
        node_report(node_id: NodeId) -> NodeReport;
        snapshot_node(node_id: NodeId) -> SnapshotMade;
        compact_files_of(node_id: NodeId) -> FilesCompacted;
        elect_node(node_id: NodeId) -> Election;
        transfer_leader_from(node_id: NodeId, to: Option<NodeId>) -> Election;
        set_log_filter_of(node_id: NodeId, filter: Option<String>) -> LogFilterSet;
        support_bundle_of(node_id: NodeId) -> serde_json::Value;
    }
}

impl BackupBody {
    /// The node that sends it.
    pub fn address(&self) -> &Address {
        self.0.address()
    }

    /// The next bytes, or `None` at the end.
    ///
    /// # Errors
    /// [`ClientError::BrokenOff`].
    pub async fn next_piece(&mut self) -> Result<Option<Bytes>, ClientError> {
        Ok(self.0.next_piece().await?)
    }
}
