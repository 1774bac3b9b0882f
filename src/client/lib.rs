//! The client of Aspen, a replicated key-value store. A program needs only this crate and a Tokio runtime.
//!
//! ```no_run
//! use aspen_client::KvClient;
//! use aspen_client::txn::{self, Txn};
//!
//! # async fn example() -> Result<(), Box<dyn std::error::Error>> {
//! let client = KvClient::from_env()?;
//!
//! // A key or a value is anything that has bytes, such as a `&str`, a `&String` or `b"abc"`.
//! client.put("jobs/1", "resize").await?;
//! if let Some(kv) = client.get("jobs/1").await? {
//!     println!("{} since revision {}", kv.value.escape_ascii(), kv.mod_revision);
//! }
//!
//! // List a whole prefix at one revision. `keys` leaves the values out.
//! for kv in client.list("jobs/").await? {
//!     println!("{} is {}", kv.key.escape_ascii(), kv.value.escape_ascii());
//! }
//!
//! // Compare some keys, and then change some, in one transaction.
//! let finish = Txn::new()
//!     .when([txn::has_value("jobs/1", "resize"), txn::is_absent("done/1")])
//!     .then([txn::delete("jobs/1"), txn::put("done/1", "ok")])
//!     .otherwise([txn::get("done/1")]);
//! let reply = client.txn(finish).await?;
//! if !reply.succeeded() {
//!     println!("not finished here: {:?}", reply.found().next());
//! }
//!
//! // Watch a prefix. With `list_and_watch`, the first events are the present keys.
//! let mut watch = client.watch_prefix("jobs/").await?;
//! loop {
//!     for event in watch.next().await?.events {
//!         match event.value() {
//!             Some(value) => println!("{} is {}", event.key().escape_ascii(), value.escape_ascii()),
//!             None => println!("{} is deleted", event.key().escape_ascii()),
//!         }
//!     }
//! }
//! # }
//! ```
//!
//! | to do this | call |
//! |---|---|
//! | connect | [`KvClient::from_env`], [`KvClientBuilder::from_context`], or [`KvClient::builder`] |
//! | read and write | [`KvClient::get`], [`KvClient::put`], [`KvClient::delete`], [`KvClient::delete_prefix`] |
//! | list a prefix | [`KvClient::list`], [`KvClient::keys`], or in bounded memory [`KvClient::pages`] |
//! | change several keys at once | [`KvClient::txn`], with the module [`txn`] |
//! | store JSON | [`KvClient::get_json`], [`KvClient::put_json`] |
//! | write only if no other client has | [`KvClient::create`], [`KvClient::put_if_unchanged`] |
//! | change a value that others change too | [`KvClient::update`], [`KvClient::try_update`] |
//! | let a key expire | [`KvClient::put_with_ttl`] |
//! | see every change | [`KvClient::watch_prefix`], [`KvClient::list_and_watch`], [`KvClient::watch`] |
//! | keep keys in memory | [`KvClient::mirror`], [`KvClient::mirror_json`] |
//! | keep keys while the process lives | [`KvClient::register`], [`KvClient::keep_lease`] |
//! | work in one process at a time | [`KvClient::lock`], [`KvClient::try_lock`], [`KvClient::campaign`] |
//! | run a job once in each period | [`KvClient::lock_if_due`] |
//! | see who holds a lock or leads | [`KvClient::holder`], [`KvClient::holder_after`], [`KvClient::locks`] |
//! | handle an error | [`ClientError::is_outage`], or [`ClientError::code`] with the module [`code`] |
//! | manage members and users, or restore | [`KvClient::admin`] |
//!
//! The other types of requests and replies are in [`model`].
//!
//! # A whole service
//!
//! This service runs in several copies, and continues while members fail:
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
//!         let leadership = client.campaign("/app/leader", name, TTL_S).await?;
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

mod address;
mod admin;
mod any_connector;
mod backup;
mod builder;
mod caller;
mod cluster;
pub mod cluster_header;
mod cluster_pin;
mod codes;
mod conditional;
mod delete;
mod deleted;
#[doc(hidden)]
pub mod environment;
mod error;
mod gateway;
mod history;
pub mod home;
mod in_process;
mod json;
mod json_value;
mod key_options;
mod known_clusters;
mod lease;
mod list;
#[doc(hidden)]
pub mod listener_check;
mod login;
mod mirror;
mod mutex;
#[doc(hidden)]
pub mod parse_error;
#[doc(hidden)]
pub mod printable;
mod read;
mod request;
mod resolver;
mod retry;
#[doc(hidden)]
pub mod secret_file;
mod session_pool;
mod system;
#[cfg(test)]
mod tests;
#[doc(hidden)]
pub mod text;
pub mod tls;
pub mod token;
pub mod txn;
#[doc(hidden)]
#[cfg(unix)]
pub mod unix_socket;
#[doc(hidden)]
pub mod unreached;
mod update;
mod watch;
mod write;

use std::panic::{RefUnwindSafe, UnwindSafe};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize};

pub use self::known_clusters::{KnownClusters, state_home};
pub use address::{Address, ParseAddressError};
pub use admin::Admin;
pub use any_connector::{AnyConnector, AnyStream};
pub use aspen_model::{self as model, Event, KeyRange, KeyValue, Reply, Revision, code};
pub use backup::{BackupBody, BackupFormat};
pub use builder::KvClientBuilder;
pub use bytes::Bytes;
#[doc(hidden)]
pub use caller::Caller;
pub use deleted::Deleted;
pub use environment::{EnvError, context::ContextError};
pub use error::{BuildError, ClientError, Effect};
pub use json::JsonEntry;
pub use json_value::JsonError;
#[doc(hidden)]
pub use lease::{Held, LastStart, NotStarted, QueueLengths, Revocations};
pub use lease::{Lease, Lock, LockQueue, Registration};
pub use list::Pages;
pub use login::Login;
pub use mirror::{Mirror, View};
#[doc(hidden)]
pub use request::WriteCounts;
pub use unreached::Unreached;
pub use watch::{Changes, Watch};

use self::request::Http;
use self::session_pool::SessionPool;
use crate::tls::TlsFiles;
use crate::token::HttpToken;
use aspen_model::json::{Encoding, ReadReplyForm, WriteReplyForm};
use aspen_model::{ClusterId, ReadReply, limits};

/// Timeout for one attempt of an operation that waits for other nodes. It is longer than the node's own
/// timeout, so that the node's answer arrives before the client gives up.
const SLOW_ATTEMPT_TIMEOUT_MS: u64 = limits::HTTP_REQUEST_TIMEOUT_MS + 1_000;

/// Keys and values are sent in base64, so that they may contain any bytes.
const ENCODING: Encoding = Encoding::Base64;

/// A client of one cluster. Clones are cheap and share everything.
///
/// Build one client for each Tokio runtime. A connection makes progress only while the runtime that opened it
/// runs, so if two current-thread runtimes share a client, a call can stall for 7 s.
#[derive(Clone, Debug)]
pub struct KvClient {
    inner: Arc<Inner>,
}

#[derive(Debug)]
struct Inner {
    http: Arc<Http>,
    sessions: SessionPool,
    revocations: Revocations,
    own_health: Option<in_process::OwnHealth>,
    /// The newest revision that this client has seen.
    seen: AtomicU64,
    timeout: Duration,
    slow_timeout: Duration,
}

// Checks at compile time that public types keep their auto traits. Programs may rely on these traits, and a
// new private field can remove them.
const _: () = {
    const fn has_auto_traits<T: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe>() {}
    has_auto_traits::<(KvClientBuilder, Address, ParseAddressError, KnownClusters, HttpToken, TlsFiles, Login)>(
    );
    const fn is_shareable<T: Send + Sync + Unpin + std::fmt::Debug>() {}
    is_shareable::<(KvClient, Pages, Watch, BackupBody, Mirror<Bytes>, View<Bytes>)>();
    is_shareable::<(Lease, Lock, Registration, ClientError)>();
};

impl KvClient {
    /// Returns a builder, which needs at least one address.
    pub fn builder() -> KvClientBuilder {
        KvClientBuilder::default()
    }

    /// The ID of this client's cluster, once it is known.
    pub fn cluster_id(&self) -> Option<ClusterId> {
        self.inner.http.cluster_id()
    }

    /// Follows the counts of this client's writes, so that the command line can say what a failed command has
    /// changed.
    #[doc(hidden)]
    pub fn write_counts(&self) -> tokio::sync::watch::Receiver<WriteCounts> {
        self.inner.http.writes.subscribe()
    }

    fn seen(&self) -> Revision {
        Revision(self.inner.seen.load(Ordering::Relaxed))
    }

    fn note_revision(&self, revision: Revision) {
        self.inner.seen.fetch_max(revision.0, Ordering::Relaxed);
    }
}

/// A reply whose keys and values are decoded from base64 during deserialization. Invalid base64 is thus
/// treated like any unparsable reply: the request's outcome counts as unknown.
struct Decoded<T>(T);

impl<'de> Deserialize<'de> for Decoded<Reply> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let form = WriteReplyForm::deserialize(deserializer)?;
        form.into_reply(ENCODING).map(Self).map_err(D::Error::custom)
    }
}

impl<'de> Deserialize<'de> for Decoded<ReadReply> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let form = ReadReplyForm::deserialize(deserializer)?;
        form.into_reply(ENCODING).map(Self).map_err(D::Error::custom)
    }
}

fn to_json(form: &impl Serialize) -> Bytes {
    serde_json::to_vec(form).expect("a form is JSON").into()
}
