//! The client for the import's source: an etcd, or any other server of etcd's gRPC API. The import only reads
//! from the source, so every call is safe to retry.
//!
//! # Invariants
//!
//! - A new connection is used only after it has logged in, and after [`History`] has checked that the source
//!   was not wiped, restored or replaced.
//! - If the source has never answered, calls fail instead of waiting for it, because its address or a flag is
//!   probably wrong.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use aspen_client::tls::{Connector, TlsFiles};
use aspen_client::{Address, AnyConnector, printable};
use aspen_model::messages::etcdserverpb::{
    AuthStatusRequest, AuthStatusResponse, AuthenticateRequest, AuthenticateResponse, LeaseLeasesRequest,
    LeaseLeasesResponse, LeaseTimeToLiveRequest, LeaseTimeToLiveResponse,
};
use aspen_model::{KeyRange, KeyValue, RangeRequest, RangeResponse};
use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use prost::Message;
use tokio::sync::Mutex;
use tokio::time::Instant;

use super::grpc::{Connection, Failure};
use super::history::{History, RANGE, probe};
use super::progress::Progress;
use crate::Error;

/// Timeout for one attempt at a call to the source, including connecting and logging in. A shorter
/// `--timeout` overrides it.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(30);

/// Longest time to wait for an unavailable source during the initial copy, unless `--timeout` is set. The
/// copy is uploaded as a restore, and the destination cluster discards a restore that has been idle for twice
/// this time.
const COPY_OUTAGE_TIMEOUT: Duration = Duration::from_secs(300);

/// Longest time to wait for an unavailable source at the end of the import. It is short, because the
/// applications are stopped by then, waiting to switch to the new cluster. It is still long enough for a
/// leader election in the source.
const FINAL_OUTAGE_TIMEOUT: Duration = Duration::from_secs(5);

/// Pause before the source is tried again. It is short compared with the restart of an etcd.
pub(super) const RETRY_PAUSE: Duration = Duration::from_millis(250);

/// Maximum number of retries of a call to the source that fails in one of these ways:
///
/// - Its login token is rejected, for example after a change to the source's users.
/// - The connection was set up successfully, but the call gets an error that may be permanent
///   (`Failure::Ambiguous`).
const REPETITIONS_MAX_COUNT: usize = 5;

/// Most concurrent lookups of leases.
const LOOKUPS_MAX_COUNT: usize = 16;

const ACTION: &str = "check that the source serves gRPC clients at that URL, and pass --source-user and --source-password-file if it has authentication enabled";
const TLS_ACTION: &str = "check that the source serves TLS at that URL, and pass its CA with --source-ca-cert, and a client certificate with --source-cert and --source-cert-key. If it has no TLS, begin its URL with http://";
const COMPACTED_ACTION: &str =
    "compact the source less often and try again, or move with `etcdctl snapshot save` and `aspen restore`";
const REPLACED_ACTION: &str = "check that the source has the right data, and import it into a new cluster";

/// How to reach the source of an import.
pub struct SourceSettings {
    pub address: Address,
    pub tls: TlsFiles,
    /// The name and the password of the user to log in as.
    pub login: Option<(String, String)>,
    /// The value of `--timeout`, if given.
    pub timeout: Option<Duration>,
}

/// The client for the source of an import.
pub(super) struct SourceStore<'t> {
    connector: AnyConnector,
    address: Address,
    pub(super) url: String,
    /// The user name and password for logging in to the source, if given.
    login: Option<(String, String)>,
    /// The current connection to the source, if any. The mutex is held while connecting, so that concurrent
    /// calls share one new connection.
    connection: Mutex<Option<Rc<Connection>>>,
    pub(super) history: History,
    pub(super) progress: Progress<'t>,
    /// The value of `--timeout`, if given.
    timeout: Option<Duration>,
    /// How long calls wait for an unavailable source. A new value also applies to calls that are already
    /// waiting.
    outage_timeout: Cell<Duration>,
    unavailable_since: Cell<Option<Instant>>,
}

impl<'t> SourceStore<'t> {
    /// Creates the client, and reads its TLS files. It does not connect yet.
    pub(super) fn new(settings: SourceSettings, progress: Progress<'t>) -> Result<Self, Error> {
        let SourceSettings { address, tls, login, timeout } = settings;
        let connector = Connector::for_grpc(&tls, &address).map_err(|error| {
            Error::usage(
                "bad_tls_file",
                error.to_string(),
                "check --source-ca-cert, --source-cert and --source-cert-key",
            )
        })?;
        Ok(Self {
            connector: connector.into(),
            url: address.to_string(),
            address,
            login,
            connection: Mutex::default(),
            history: History::default(),
            progress,
            timeout,
            outage_timeout: Cell::new(timeout.unwrap_or(COPY_OUTAGE_TIMEOUT)),
            unavailable_since: Cell::default(),
        })
    }

    pub(super) fn failed(&self, reason: impl std::fmt::Display) -> Error {
        self.error(&Failure::Refused(reason.to_string()))
    }

    pub(super) fn error(&self, failure: &Failure) -> Error {
        let action = match failure {
            Failure::Tls(_) => TLS_ACTION,
            Failure::Unavailable(_) if self.address.has_tls() && self.history.cluster_id().is_none() => {
                TLS_ACTION
            }
            Failure::Compacted => COMPACTED_ACTION,
            Failure::Replaced(_) => REPLACED_ACTION,
            _ => ACTION,
        };
        let reason = printable::excerpt(failure.to_string().as_bytes());
        Error::unavailable("old_store", format!("cannot import from {}: {reason}", self.url), action)
    }

    /// From now on, calls wait indefinitely for an unavailable source, or for `--timeout` if that is set.
    /// This is for the mirroring phase, which cannot be resumed once it has failed.
    pub(super) fn outlast_outages(&self) {
        self.outage_timeout.set(self.timeout.unwrap_or(Duration::MAX));
    }

    /// From now on, calls wait at most `FINAL_OUTAGE_TIMEOUT` for an unavailable source.
    pub(super) fn fail_fast(&self) {
        self.outage_timeout.set(self.outage_timeout.get().min(FINAL_OUTAGE_TIMEOUT));
    }

    /// Classifies the result of a call that the import can do without. If the source refused the call, the
    /// error is returned as `Ok(Err(_))`, so the import can continue. If the source is unavailable, the error
    /// is returned as `Err(_)`, which ends the import.
    pub(super) fn optional<T>(&self, result: Result<T, Error>) -> Result<Result<T, Error>, Error> {
        if self.unavailable_since.get().is_some() { result.map(Ok) } else { Ok(result) }
    }

    pub(super) async fn is_auth_enabled(&self) -> bool {
        let status = self.retry(async |connection: &Connection| {
            if connection.token.is_some() {
                return Ok(true);
            }
            // There is no login token, so ask the source. Authentication may still be enabled, because a
            // client certificate can identify the user.
            Ok(connection.call::<AuthStatusResponse>("Auth/AuthStatus", &AuthStatusRequest {}).await?.enabled)
        });
        status.await.unwrap_or_else(|failure| failure.is_permission_denied())
    }

    /// Reads up to `limit` keys from the start of `range`, as of `revision`. Returns `None` if they are too
    /// large for one response.
    pub(super) async fn page(
        &self,
        range: KeyRange,
        revision: u64,
        limit: u64,
    ) -> Result<Option<RangeResponse>, Error> {
        let read =
            RangeRequest { revision: revision.cast_signed(), limit: limit.cast_signed(), ..range.into() };
        match self.call::<RangeResponse>(RANGE, &read).await {
            Ok(page) => {
                page.kvs.iter().for_each(|kv| self.history.record(kv, read.revision));
                Ok(Some(page))
            }
            Err(Failure::TooLarge) => Ok(None),
            Err(failure) => Err(self.error(&failure)),
        }
    }

    /// Reads one key at a revision.
    pub(super) async fn key(&self, key: Bytes, revision: u64) -> Result<Option<KeyValue>, Error> {
        let page = self.page(KeyRange::key(key), revision, 1).await?;
        Ok(page.ok_or_else(|| self.error(&Failure::TooLarge))?.kvs.pop())
    }

    /// The revision of the source's last change.
    pub(super) async fn revision(&self) -> Result<u64, Error> {
        let response: RangeResponse = self.ask(RANGE, &probe(0)).await?;
        let revision = response.header.map(|header| header.revision).filter(|revision| *revision > 0);
        Ok(revision.ok_or_else(|| self.failed("it does not report its revision"))?.cast_unsigned())
    }

    pub(super) async fn lease_ids(&self) -> Result<Vec<u64>, Error> {
        let listed: LeaseLeasesResponse = self.ask("Lease/LeaseLeases", &LeaseLeasesRequest {}).await?;
        Ok(listed.leases.iter().map(|lease| lease.id.cast_unsigned()).collect())
    }

    /// Returns the time to live, in seconds, with which `lease` was granted in the source. Returns `None` if
    /// the lease has ended.
    pub(super) async fn lease_ttl_s(&self, lease: u64) -> Result<Option<u64>, Error> {
        let lease = self.lease(LeaseTimeToLiveRequest { id: lease.cast_signed(), keys: false }).await?;
        Ok((lease.granted_ttl > 0).then_some(lease.granted_ttl.cast_unsigned()))
    }

    /// Returns the granted time to live of each lease in seconds, and omits the leases that have ended.
    pub(super) async fn lease_ttls_s(&self, leases: Vec<u64>) -> Result<BTreeMap<u64, u64>, Error> {
        let look_up = async |lease| Ok(self.lease_ttl_s(lease).await?.map(|ttl_s| (lease, ttl_s)));
        let found = stream::iter(leases).map(look_up).buffer_unordered(LOOKUPS_MAX_COUNT);
        found.try_filter_map(|found| std::future::ready(Ok(found))).try_collect().await
    }

    /// The keys that a lease has now.
    pub(super) async fn lease_keys(&self, lease: u64) -> Result<Vec<Bytes>, Error> {
        Ok(self.lease(LeaseTimeToLiveRequest { id: lease.cast_signed(), keys: true }).await?.keys)
    }

    async fn lease(&self, request: LeaseTimeToLiveRequest) -> Result<LeaseTimeToLiveResponse, Error> {
        self.ask("Lease/LeaseTimeToLive", &request).await
    }

    pub(super) async fn ask<M: Message + Default + 'static>(
        &self,
        method: &str,
        request: &impl Message,
    ) -> Result<M, Error> {
        self.call(method, request).await.map_err(|failure| self.error(&failure))
    }

    async fn call<M: Message + Default + 'static>(
        &self,
        method: &str,
        request: &impl Message,
    ) -> Result<M, Failure> {
        self.retry(async |connection: &Connection| connection.call(method, request).await).await
    }

    /// Runs `calls`, and retries them on a new connection after a temporary failure. This is cancel-safe.
    pub(super) async fn retry<T>(
        &self,
        calls: impl AsyncFn(&Connection) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let limit = self.timeout.map_or(ATTEMPT_TIMEOUT, |timeout| timeout.min(ATTEMPT_TIMEOUT));
        let mut repetitions = 0;
        loop {
            let began = Instant::now();
            let mut used = None;
            let attempt = Box::pin(async {
                let connection = self.connection().await?;
                used = Some(connection.clone());
                calls(&connection).await
            });
            let result = tokio::time::timeout(limit, attempt).await;
            match result
                .unwrap_or_else(|_| Err(Failure::Unavailable(format!("it did not answer within {limit:?}"))))
            {
                Err(failure @ Failure::Ambiguous(_)) if used.is_none() => self.pause(failure, began).await?,
                Err(Failure::StaleToken(_) | Failure::Ambiguous(_))
                    if repetitions < REPETITIONS_MAX_COUNT =>
                {
                    repetitions += 1;
                    tokio::time::sleep(RETRY_PAUSE).await;
                }
                Err(failure @ (Failure::Unavailable(_) | Failure::Tls(_))) => {
                    self.pause(failure, began).await?;
                }
                result => {
                    if used.is_some() && self.unavailable_since.take().is_some() {
                        self.progress.note(&format!("{} answers again", self.url));
                    }
                    return result;
                }
            }
            if let Some(used) = used {
                self.connection.lock().await.take_if(|current| Rc::ptr_eq(current, &used));
            }
        }
    }

    /// Sleeps before a call to an unavailable source is retried, and prints a note at the first failure of an
    /// outage. Returns `failure` instead if the outage has exceeded `outage_timeout`, or if the source has
    /// never answered.
    async fn pause(&self, failure: Failure, began: Instant) -> Result<(), Failure> {
        let since = self.unavailable_since.get().unwrap_or(began);
        let is_new = self.unavailable_since.replace(Some(since)).is_none();
        if self.history.cluster_id().is_none() || since.elapsed() >= self.outage_timeout.get() {
            return Err(failure);
        }
        if is_new {
            let reason = printable::excerpt(failure.to_string().as_bytes());
            self.progress.note(&format!("{} is unavailable: {reason}; still trying", self.url));
        }
        tokio::time::sleep(RETRY_PAUSE).await;
        Ok(())
    }

    async fn connection(&self) -> Result<Rc<Connection>, Failure> {
        let mut current = self.connection.lock().await;
        if let Some(connection) = current.as_ref().filter(|connection| connection.is_open()) {
            return Ok(connection.clone());
        }
        let mut connection = Connection::open(&self.connector, &self.address).await?;
        connection.token = self.log_in(&connection).await?;
        self.history.verify(&connection).await?;
        Ok(current.insert(Rc::new(connection)).clone())
    }

    /// Logs in to the source, and returns the authentication token. Returns `None` if no user was given, or
    /// if the source has authentication disabled.
    async fn log_in(&self, connection: &Connection) -> Result<Option<String>, Failure> {
        let Some((name, password)) = &self.login else { return Ok(None) };
        let login = AuthenticateRequest { name: name.clone(), password: password.clone() };
        match connection.call::<AuthenticateResponse>("Auth/Authenticate", &login).await {
            Ok(response) => Ok(Some(response.token)),
            Err(failure) if failure.is_auth_disabled() => Ok(None),
            Err(Failure::Refused(message)) => {
                // A user of etcdctl may have passed NAME:PASSWORD, so the text after a colon is hidden.
                let name =
                    name.split_once(':').map_or_else(|| name.clone(), |(name, _)| format!("{name}:***"));
                Err(Failure::Refused(format!("cannot log in as {name}: {message}")))
            }
            Err(failure) => Err(failure),
        }
    }
}
