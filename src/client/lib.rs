//! The client of Aspen, a replicated key-value store. This service runs in several copies, and continues
//! while members fail:
//!
//! ```no_run
//! use std::convert::Infallible;
//! use std::time::Duration;
//!
//! use aspen_client::{ClientError, KvClient, Lock, Mirror};
//!
//! /// Seconds after which a copy that has died loses its registration and its leadership.
//! const TTL_S: u64 = 10;
//!
//! #[derive(serde::Deserialize)]
//! struct Settings {
//!     greeting: String,
//! }
//!
//! #[tokio::main]
//! pub async fn main() -> Result<(), Box<dyn std::error::Error>> {
//!     let name = std::env::args().nth(1).ok_or("usage: service NAME")?;
//!     let client = KvClient::from_env()?;
//!     let settings = client.mirror_json::<Settings>("/app/settings/").await?;
//!     let registration = client.register(format!("/app/copies/{name}"), "ready", TTL_S).await?;
//!     let reason = tokio::select! {
//!         reason = registration.ended() => reason,
//!         Err(error) = greet(&client, &settings) => error,
//!         Err(error) = lead(&client, &name) => error,
//!     };
//!     Err(reason.into())
//! }
//!
//! /// Every copy greets visitors as the current settings say, and counts them in one shared key.
//! async fn greet(client: &KvClient, settings: &Mirror<Settings>) -> Result<Infallible, ClientError> {
//!     let add_one = |old: Option<&[u8]>| {
//!         let count: u64 = str::from_utf8(old.unwrap_or(b"0")).ok()?.parse().ok()?;
//!         Some((count + 1).to_string())
//!     };
//!     loop {
//!         let view = settings.view();
//!         let greeting = view.get("/app/settings/web").map_or("Hello", |web| &web.greeting);
//!         match client.update("/app/visitors", add_one).await {
//!             Ok(Some(count)) => println!("{greeting}, visitor {}", count.value.escape_ascii()),
//!             Ok(None) => println!("/app/visitors holds no number"),
//!             // The write may have been applied, so a retry could count this visitor twice.
//!             Err(error) if error.is_outage() => println!("perhaps not counted: {error}"),
//!             Err(error) => return Err(error),
//!         }
//!         tokio::time::sleep(Duration::from_millis(250)).await;
//!     }
//! }
//!
//! /// One copy at a time runs the job. If it loses the leadership, it stops the job and campaigns again.
//! async fn lead(client: &KvClient, name: &str) -> Result<Infallible, ClientError> {
//!     loop {
//!         let leadership = client.campaign("/app/leader", name.to_owned(), TTL_S).await?;
//!         tokio::select! {
//!             reason = leadership.lost() => println!("no longer the leader: {reason}"),
//!             Err(error) = report(&leadership, name) => println!("the job has failed: {error}"),
//!         }
//!     }
//! }
//!
//! /// The cluster refuses these writes once the leadership has passed on, even if this process has not noticed.
//! async fn report(leadership: &Lock, name: &str) -> Result<Infallible, ClientError> {
//!     loop {
//!         tokio::time::sleep(Duration::from_secs(1)).await;
//!         leadership.put("/app/report", format!("by {name} with token {}", leadership.token())).await?;
//!     }
//! }
//! ```
//!
//! | to do this | call |
//! |---|---|
//! | connect | [`KvClient::from_env`], [`KvClientBuilder::from_context`], or [`KvClient::builder`] |
//! | read and write | [`KvClient::get`], [`KvClient::put`], [`KvClient::range`], [`KvClient::txn`] |
//! | change a value that others change too | [`KvClient::update`] |
//! | let a key expire | [`KvClient::put_with_ttl`] |
//! | keep keys in memory, or see every change | [`KvClient::mirror_json`], [`KvClient::watch`] |
//! | keep keys while the process lives | [`KvClient::register`], [`KvClient::keep_lease`] |
//! | work in one process at a time | [`KvClient::lock`], [`KvClient::campaign`] |
//!
//! The types of requests and replies are in [`aspen_model`]. The client needs a Tokio runtime.
//!
//! # Failover
//!
//! A [`KvClient`] knows the addresses of some members. It asks the member that answered last, fails over to
//! the others, and follows a node's hint to the leader. A read or a lease renewal also goes to the next
//! member after a second without an answer. Puts, deletes and transactions that write carry a session and a
//! sequence number, so the cluster applies each once however often it is sent. If the client cannot learn
//! whether such a write took effect, the error says so ([`ClientError::is_outcome_unknown`]).
//!
//! A client uses one cluster for its whole life: the one that it was given ([`KvClientBuilder::cluster_id`])
//! or remembers ([`KvClientBuilder::known_clusters`]), or else the one that answers first. It skips nodes of
//! any other cluster, such as a node that lost its data directory and bootstrapped a new cluster.
//!
//! # Invariants
//!
//! - Each request, including its retries, ends within a timeout. Waiting for a lock or for a watched key to
//!   change has no time limit.
//! - A client has at most `SESSION_SLOTS_MAX_COUNT` writes in flight. Its clones share that limit, the
//!   connections and the sessions.

mod access;
mod address;
mod any_connector;
mod backup;
mod cluster;
pub mod cluster_header;
mod cluster_pin;
mod codes;
#[doc(hidden)]
pub mod environment;
mod error;
mod gateway;
mod history;
pub mod home;
mod in_process;
mod key_options;
mod known_clusters;
mod lease;
mod login;
mod mirror;
mod mutex;
mod nodes;
#[doc(hidden)]
pub mod printable;
mod request;
mod retry;
#[doc(hidden)]
pub mod secret_file;
mod session_pool;
#[cfg(test)]
mod tests;
pub mod text;
pub mod tls;
pub mod token;
mod unix_socket;
#[doc(hidden)]
pub mod unreached;
mod update;
mod usage;
mod users;
mod watch;

use std::panic::{RefUnwindSafe, UnwindSafe};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use hyper::{Method, StatusCode};
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize};

pub use self::known_clusters::{KnownClusters, state_home};
pub use address::{Address, ParseAddressError};
pub use any_connector::{AnyConnector, AnyStream};
pub use backup::{BackupBody, BackupFormat};
pub use environment::{EnvError, context::ContextError};
pub use error::{BuildError, ClientError, Effect};
pub use lease::{Held, Lease, Lock, Registration};
pub use login::Login;
pub use mirror::{Mirror, View};
#[doc(hidden)]
pub use request::WriteCounts;
pub use watch::{Changes, Watch};

use self::address::Targets;
use self::cluster_pin::PinnedCluster;
use self::in_process::{EmbeddedNode, MemberConnector};
use self::key_options::Unsupported;
use self::request::{Call, Deadline, Http, Pending, Repeat, RetryBudget};
use self::session_pool::{SESSION_SLOTS_MAX_COUNT, SessionPool, SessionSlot};
use crate::tls::{Connector, TlsFiles};
use crate::token::HttpToken;
use aspen_model::json::{Consistency, Encoding, ReadBody, ReadReplyBody, WriteBody, WriteReplyBody};
use aspen_model::request::Op;
use aspen_model::response_op::Response;
use aspen_model::{
    ClusterId, DeleteRangeRequest, KeyRange, KeyValue, PutRequest, RangeRequest, ReadReply, Reply, Request,
    ResponseOp, Revision, TxnRequest, code, limits, next_key, signed,
};

/// Default timeout for a read or a write, including retries.
const TIMEOUT_MS: u64 = 20_000;

/// Default timeout, including retries, for an operation that waits for other nodes, such as adding a learner.
const SLOW_TIMEOUT_MS: u64 = 45_000;

/// Timeout for one attempt of an operation that waits for other nodes. It is longer than the node's own
/// timeout, so that the node's answer arrives before the client gives up.
const SLOW_ATTEMPT_TIMEOUT_MS: u64 = limits::HTTP_REQUEST_TIMEOUT_MS + 1_000;

/// Maximum number of retries of a write that is refused with `session_expired`. The cluster recognizes
/// repeated writes by their client session, and forgets old sessions. It refuses a write if it may have
/// forgotten the session after the revision in the write's `since`.
///
/// Each retry carries a newer `since`. It is refused again only if the cluster has forgotten more sessions in
/// the meantime, which takes thousands of clients writing at once.
const SINCE_MAX_RETRIES: usize = 5;

const _: () = assert!(limits::CLIENT_ATTEMPT_TIMEOUT_MS * 2 < TIMEOUT_MS);
const _: () = assert!(SLOW_ATTEMPT_TIMEOUT_MS < SLOW_TIMEOUT_MS);

/// Keys and values are sent in base64, so that they may contain any bytes.
const ENCODING: Encoding = Encoding::Base64;

/// A client of one cluster. Clones are cheap and share everything.
#[derive(Clone, Debug)]
pub struct KvClient {
    inner: Arc<Inner>,
}

#[derive(Debug)]
struct Inner {
    http: Arc<Http>,
    sessions: SessionPool,
    /// The newest revision that this client has seen.
    seen: AtomicU64,
    timeout: Duration,
    slow_timeout: Duration,
}

/// The settings of a [`KvClient`].
#[derive(Clone, Debug, Default)]
pub struct KvClientBuilder {
    addresses: Vec<Address>,
    only_given_addresses: bool,
    embedded: Vec<EmbeddedNode>,
    cluster_id: Option<ClusterId>,
    known_clusters: Option<KnownClusters>,
    token: Option<HttpToken>,
    login: Option<Login>,
    tls: TlsFiles,
    connector: Option<Connector>,
    timeout: Option<Duration>,
    retry_budget: Option<RetryBudget>,
}

// The connector contains trait objects, so the builder would not be `UnwindSafe` or `RefUnwindSafe`
// automatically. Implementing both is safe: the builder only stores the connector, so a panic cannot leave
// the connector half changed.
impl UnwindSafe for KvClientBuilder {}
impl RefUnwindSafe for KvClientBuilder {}

// Checks at compile time that public types keep their auto traits. Programs may rely on these traits, and a
// new private field can remove them.
const _: () = {
    const fn has_auto_traits<T: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe>() {}
    has_auto_traits::<(KvClientBuilder, Address, ParseAddressError, KnownClusters, HttpToken, TlsFiles, Login)>(
    );
    const fn is_shareable<T: Send + Sync + Unpin>() {}
    is_shareable::<(KvClient, Watch, BackupBody, Mirror<Bytes>, View<Bytes>)>();
    is_shareable::<(Held, Lease, Lock, Registration)>();
};

/// The outcome of deleting a range.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Deleted {
    /// The store's revision after the deletion.
    pub revision: Revision,
    /// How many keys were deleted.
    pub deleted: u64,
}

impl KvClientBuilder {
    /// Adds a member's address. The client starts with the address that was added first.
    pub fn address(mut self, address: Address) -> Self {
        self.addresses.push(address);
        self
    }

    /// Adds the addresses of several members.
    pub fn addresses(mut self, addresses: impl IntoIterator<Item = Address>) -> Self {
        self.addresses.extend(addresses);
        self
    }

    /// Follows no hint to a leader at another address than the given ones, because the credentials are those
    /// of a context.
    #[doc(hidden)]
    pub fn only_given_addresses(mut self) -> Self {
        self.only_given_addresses = true;
        self
    }

    /// Restricts the client to the cluster with this ID, so that it skips nodes of any other cluster. By
    /// default, the client is restricted to the cluster that answers first.
    pub fn cluster_id(mut self, cluster_id: ClusterId) -> Self {
        self.cluster_id = Some(cluster_id);
        self
    }

    /// Uses `known` to remember which cluster answers at the client's addresses, so that the program's next
    /// run accepts only the same cluster. An ID given to [`KvClientBuilder::cluster_id`] replaces the saved
    /// ID once that cluster answers.
    pub fn known_clusters(mut self, known: KnownClusters) -> Self {
        self.known_clusters = Some(known);
        self
    }

    /// Sends this bearer token with requests. If the client logs in as a user, the login's token is sent
    /// instead.
    pub fn token(mut self, token: HttpToken) -> Self {
        self.token = Some(token);
        self
    }

    /// Logs in as a user before the first request, and again whenever the login has expired.
    pub fn login(mut self, login: Login) -> Self {
        self.login = Some(login);
        self
    }

    /// Sets the TLS certificate and key files, which are used for addresses that begin with `https://`.
    pub fn tls(mut self, files: TlsFiles) -> Self {
        self.tls = files;
        self
    }

    /// Opens connections with this connector, instead of one made from the files of [`KvClientBuilder::tls`].
    pub fn connector(mut self, connector: Connector) -> Self {
        self.connector = Some(connector);
        self
    }

    /// Sets the timeout of a request, including its retries. It does not limit the wait for a lock or for a
    /// watched key to change.
    ///
    /// A timeout that is set here also holds while no member accepts connections, so a program can start
    /// before its cluster. By default, a request fails after 20 s, or after 5 s if no member accepts
    /// connections.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = Some(timeout);
        self
    }

    /// Makes calls fail before their timeout if no address accepts connections, or if the nodes that answer
    /// have no quorum. This suits interactive use, where a quick error is more useful than a long wait.
    pub fn impatient(mut self) -> Self {
        self.retry_budget = Some(RetryBudget::INTERACTIVE);
        self
    }

    /// Makes calls fail before their timeout if the cluster has no quorum, like
    /// [`KvClientBuilder::impatient`]. But if no address accepts connections, calls keep trying for five
    /// seconds, because a node may be starting.
    pub fn impatient_without_quorum(mut self) -> Self {
        self.retry_budget = Some(RetryBudget::FOR_SCRIPTS);
        self
    }

    /// Makes calls fail after five seconds if no address accepts connections, even if a longer timeout is
    /// set.
    #[doc(hidden)]
    pub fn impatient_without_listener(mut self) -> Self {
        self.retry_budget = Some(RetryBudget::FOR_PROGRAMS);
        self
    }

    /// Builds the client. Nothing is sent yet.
    ///
    /// # Errors
    /// [`BuildError`].
    pub fn build(self) -> Result<KvClient, BuildError> {
        let cluster = PinnedCluster::new(self.cluster_id, self.known_clusters, &self.addresses)?;
        let connector = self.connector.map_or_else(|| Connector::new(&self.tls, &self.addresses), Ok)?;
        let connector = MemberConnector { sockets: AnyConnector(connector), embedded: self.embedded.into() };
        let targets = Targets::new(self.addresses).ok_or(BuildError::NoAddress)?;
        let targets = if self.only_given_addresses { targets.only_given() } else { targets };
        let default_budget = self.timeout.map_or(RetryBudget::FOR_PROGRAMS, |_| RetryBudget::UNLIMITED);
        let retry_budget = self.retry_budget.unwrap_or(default_budget);
        let timeout = |default_ms| self.timeout.unwrap_or(Duration::from_millis(default_ms));
        let inner = Inner {
            timeout: timeout(TIMEOUT_MS),
            slow_timeout: timeout(SLOW_TIMEOUT_MS),
            http: Arc::new(Http::new(targets, self.token, self.login, cluster, retry_budget, connector)),
            sessions: SessionPool::new(),
            seen: AtomicU64::new(0),
        };
        Ok(KvClient { inner: Arc::new(inner) })
    }
}

impl KvClient {
    /// Returns a builder, which needs at least one address.
    pub fn builder() -> KvClientBuilder {
        KvClientBuilder::default()
    }

    /// The ID of this client's cluster, once it is known.
    pub fn cluster_id(&self) -> Option<ClusterId> {
        self.inner.http.cluster_id()
    }

    /// Reads a key, linearizably.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn get(&self, key: impl Into<Bytes>) -> Result<Option<KeyValue>, ClientError> {
        let reply = self.read(RangeRequest::get(key)).await?;
        Ok(reply.range.kvs.into_iter().next())
    }

    /// Reads one page of a range, linearizably: at most [`limits::RANGE_MAX_KEYS`] keys.
    ///
    /// The reply's `count` is always 0, because counting for each page would make paging quadratic. Use
    /// [`Self::count`] instead.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn range(&self, range: KeyRange) -> Result<ReadReply, ClientError> {
        self.read(range.into()).await
    }

    /// Runs any read that the HTTP API can express, which excludes sorting and filters by revision. The
    /// reply's `count` is 0 unless the request has `count_only`, as [`Self::count`] explains.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn read(&self, request: RangeRequest) -> Result<ReadReply, ClientError> {
        self.read_until(request, Deadline::after(self.inner.timeout)).await
    }

    /// Runs the read at `revision`, ignoring the revision in `request`. A `revision` of 0 means the state
    /// before the first write, although 0 in a `RangeRequest` means the newest revision.
    ///
    /// # Errors
    ///
    /// See [`ClientError`].
    pub async fn read_at(&self, request: RangeRequest, revision: Revision) -> Result<ReadReply, ClientError> {
        request.validate()?;
        let mut form = ReadBody::from_request(&request, ENCODING)?;
        form.revision = Some(revision.0);
        self.send_read(&form, Deadline::after(self.inner.timeout)).await
    }

    async fn read_until(&self, request: RangeRequest, deadline: Deadline) -> Result<ReadReply, ClientError> {
        request.validate()?;
        self.send_read(&ReadBody::from_request(&request, ENCODING)?, deadline).await
    }

    /// Follows the counts of this client's writes, so that the command line can say what a failed command has
    /// changed.
    #[doc(hidden)]
    pub fn write_counts(&self) -> tokio::sync::watch::Receiver<WriteCounts> {
        self.inner.http.writes.subscribe()
    }

    fn send_read<'a>(&'a self, form: &'a ReadBody, deadline: Deadline) -> Pending<'a, ReadReply> {
        Box::pin(async move {
            let call = Call::new(Method::POST, "/read", to_json(form), Repeat::Concurrently, deadline);
            let call = Call { is_local: form.consistency == Consistency::Stale, ..call };
            let explain = |error| if form.count_only { Unsupported::Count.explain(error) } else { error };
            let Decoded(reply): Decoded<ReadReply> = self.inner.http.call(&call).await.map_err(explain)?;
            self.note_revision(reply.revision);
            Ok(reply)
        })
    }

    /// Sets a key.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn put(&self, key: impl Into<Bytes>, value: impl Into<Bytes>) -> Result<Reply, ClientError> {
        self.set_multi([(key, value)]).await
    }

    /// Sets several keys at one revision.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn set_multi(
        &self,
        pairs: impl IntoIterator<Item = (impl Into<Bytes>, impl Into<Bytes>)>,
    ) -> Result<Reply, ClientError> {
        let puts = pairs.into_iter().map(|(key, value)| PutRequest::new(key, value).into());
        self.txn(TxnRequest { success: puts.collect(), ..TxnRequest::default() }).await
    }

    /// Deletes a key.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn delete(&self, key: impl Into<Bytes>) -> Result<Deleted, ClientError> {
        self.delete_range(KeyRange::key(key)).await
    }

    /// Deletes all keys with a prefix. If there are more than [`limits::DELETE_CEILING_KEYS`], the deletion
    /// is split into several writes.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn delete_prefix(&self, prefix: impl Into<Bytes>) -> Result<Deleted, ClientError> {
        self.delete_range(KeyRange::prefix(prefix)).await
    }

    /// Deletes the keys of a range. Like [`Self::delete_prefix`], it may need several writes.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn delete_range(&self, range: KeyRange) -> Result<Deleted, ClientError> {
        let deadline = Deadline::after(self.inner.slow_timeout);
        let mut before = 0;
        let mut part = range.clone();
        let mut part_keys = limits::RANGE_MAX_KEYS;
        loop {
            let is_all = part == range;
            let result = match self.delete_at_once(part, deadline).await {
                Ok(Deleted { revision, deleted }) => {
                    before += deleted;
                    if is_all {
                        return Ok(Deleted { revision, deleted: before });
                    }
                    Ok(range.clone())
                }
                Err(refused)
                    if matches!(&refused, ClientError::Refused { error, .. } if error.code == code::DELETES_TOO_MUCH)
                        && !refused.is_outcome_unknown()
                        && (is_all || part_keys > 1) =>
                {
                    // The delete was too large, so try only the first `part_keys` keys of the range. If the
                    // refused delete was already such a part, halve `part_keys` first: even a part can be too
                    // large if its values are long.
                    if !is_all {
                        part_keys = (part_keys / 2).max(1);
                    }
                    self.first_of(&range, part_keys, deadline).await
                }
                Err(error) => Err(error),
            };
            part = result
                .map_err(|error| if before > 0 { error.with_outcome(Some(Effect::Write)) } else { error })?;
        }
    }

    /// Returns `range`, shortened at its end so that it contains at most `keys` keys.
    async fn first_of(
        &self,
        range: &KeyRange,
        keys: usize,
        deadline: Deadline,
    ) -> Result<KeyRange, ClientError> {
        let limit = i64::try_from(keys).unwrap_or(i64::MAX);
        let page = RangeRequest { keys_only: true, limit, ..range.clone().into() };
        let page = self.read_until(page, deadline).await?;
        Ok(page.range.kvs.last().map_or_else(
            || range.clone(),
            |last| KeyRange { key: range.key.clone(), range_end: next_key(&last.key) },
        ))
    }

    async fn delete_at_once(&self, range: KeyRange, deadline: Deadline) -> Result<Deleted, ClientError> {
        let delete = DeleteRangeRequest::from(range).into();
        let reply = self.write(Request::all(vec![delete]), deadline).await?;
        let deleted = match reply.responses() {
            [ResponseOp { response: Some(Response::ResponseDeleteRange(response)) }] => response.deleted,
            _ => 0,
        };
        Ok(Deleted { revision: reply.revision.into(), deleted: u64::try_from(deleted).unwrap_or(0) })
    }

    /// Runs a transaction: evaluates its comparisons, and then runs one of its two lists of operations.
    ///
    /// If any put or delete has `prev_kv`, all of them return their previous values, and need permission to
    /// read their keys. [`Self::get_and_put`] lists the errors that this adds.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn txn(&self, txn: TxnRequest) -> Result<Reply, ClientError> {
        self.write(Request::new(txn), Deadline::after(self.inner.timeout)).await
    }

    /// Compacts the history, so that `revision` becomes the oldest readable revision. Does nothing if the
    /// history is already compacted beyond `revision`.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn compact(&self, revision: Revision) -> Result<Reply, ClientError> {
        self.write(Request::compact(revision), Deadline::after(self.inner.slow_timeout)).await
    }

    fn write(&self, request: Request, deadline: Deadline) -> Pending<'_, Reply> {
        Box::pin(async move {
            request.validate()?;
            // Send a read-only transaction without a session, so that the cluster need not write it to the
            // Raft log.
            if matches!(request.op(), Op::Txn(txn) if txn.only_reads()) {
                return self.send_write(&request, deadline).await;
            }
            if self.seen() == Revision::default() {
                self.learn_a_revision(deadline).await?;
            }
            let slot = tokio::time::timeout_at(deadline.at, self.inner.sessions.take());
            let slot = slot.await.map_err(|_| ClientError::Busy {
                in_work: SESSION_SLOTS_MAX_COUNT,
                waited_ms: deadline.waited_ms(),
            })?;
            let result = self.write_in(&slot, request, deadline).await;
            if !result.as_ref().is_err_and(ClientError::is_outcome_unknown) {
                self.inner.sessions.settle(slot);
            }
            result
        })
    }

    /// Reads the current revision from any member, before the client's first write.
    ///
    /// Every write carries a revision that the client saw before it first sent that write. The cluster
    /// normally recognizes a retried write by its client session, but it forgets old sessions. For an unknown
    /// session, it needs that revision to distinguish a new write from a retry.
    async fn learn_a_revision(&self, deadline: Deadline) -> Result<(), ClientError> {
        #[derive(Deserialize)]
        struct Health {
            revision: u64,
            #[serde(default)]
            health: String,
        }
        // The health check needs no permission. A read of a key might be denied, and the node would log that.
        let call =
            Call::new(Method::GET, "/health?serializable=true", Bytes::new(), Repeat::Concurrently, deadline);
        let answer: Result<Health, ClientError> = self
            .send(Call { also_answer: Some(StatusCode::SERVICE_UNAVAILABLE), is_local: true, ..call })
            .await;
        match answer {
            Ok(answer) if answer.health != "false" => {
                self.note_revision(Revision(answer.revision));
                Ok(())
            }
            // The answer is from a proxy, or from a node whose revision may not be the cluster's.
            Ok(_) | Err(ClientError::NotUnderstood { .. }) => self.read_a_revision(deadline).await,
            Err(error) => Err(error),
        }
    }

    /// Learns a revision by reading a key. Unlike the health check, a read moves on to a member that can
    /// serve it.
    async fn read_a_revision(&self, deadline: Deadline) -> Result<(), ClientError> {
        let read = RangeRequest { serializable: true, ..RangeRequest::get(next_key(b"")) };
        match self.read_until(read, deadline).await {
            // The client may lack the permission to read this key. It then takes the revision from the health
            // check.
            Err(ClientError::Refused { error, .. }) if error.code == code::PERMISSION_DENIED => {
                self.note_revision(Revision(self.health().await?.revision));
                Ok(())
            }
            result => result.map(drop),
        }
    }

    /// Sends a write in the client session of `slot`. The session lets the cluster recognize retries and
    /// apply the write only once.
    ///
    /// The write carries `since`, the newest revision that the client has seen. The cluster refuses the write
    /// if it may have forgotten the session after that revision. This method then retries with a newer
    /// `since`, unless an earlier attempt may have taken effect.
    async fn write_in(
        &self,
        slot: &SessionSlot<'_>,
        request: Request,
        deadline: Deadline,
    ) -> Result<Reply, ClientError> {
        let mut since = self.seen();
        for _ in 0..SINCE_MAX_RETRIES {
            match self.send_write(&request.clone().within(slot.session(since)), deadline).await {
                Err(error) => since = newer_since(&error).ok_or(error)?,
                result => return result,
            }
        }
        self.send_write(&request.within(slot.session(since)), deadline).await
    }

    async fn send_write(&self, request: &Request, deadline: Deadline) -> Result<Reply, ClientError> {
        let form = WriteBody::from_request(request, ENCODING)?;
        let repeat = if request.session.is_some() { Repeat::WithSession } else { Repeat::Concurrently };
        let mut call = Call::new(Method::POST, "/write", to_json(&form), repeat, deadline);
        if form.compact.is_some() {
            call.attempt_timeout = Duration::from_millis(SLOW_ATTEMPT_TIMEOUT_MS);
            call.probes_first = true;
        }
        let explain = |error| if form.previous { Unsupported::Previous.explain(error) } else { error };
        let Decoded(reply): Decoded<Reply> = self.inner.http.call(&call).await.map_err(explain)?;
        self.note_revision(reply.revision.into());
        Ok(reply)
    }

    fn seen(&self) -> Revision {
        Revision(self.inner.seen.load(Ordering::Relaxed))
    }

    fn note_revision(&self, revision: Revision) {
        self.inner.seen.fetch_max(revision.0, Ordering::Relaxed);
    }
}

/// Returns the `since` revision with which to retry a write that was refused with `session_expired`. That is
/// the revision up to which the cluster has forgotten sessions. Returns `None` for other errors, and if an
/// earlier attempt may have been applied.
fn newer_since(error: &ClientError) -> Option<Revision> {
    match error {
        ClientError::Refused { error, outcome_unknown: None, .. } if error.code == code::SESSION_EXPIRED => {
            error.number("forgotten").map(|revision| signed(revision).into())
        }
        _ => None,
    }
}

/// A reply whose keys and values are decoded from base64 during deserialization. Invalid base64 is thus
/// treated like any unparsable reply: the request's outcome counts as unknown.
struct Decoded<T>(T);

impl<'de> Deserialize<'de> for Decoded<Reply> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let form = WriteReplyBody::deserialize(deserializer)?;
        form.into_reply(ENCODING).map(Self).map_err(D::Error::custom)
    }
}

impl<'de> Deserialize<'de> for Decoded<ReadReply> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let form = ReadReplyBody::deserialize(deserializer)?;
        form.into_reply(ENCODING).map(Self).map_err(D::Error::custom)
    }
}

fn to_json(form: &impl Serialize) -> Bytes {
    serde_json::to_vec(form).expect("a form is JSON").into()
}
