//! The connection to Hiqlite, a replicated SQLite. This process is either a node of the Hiqlite cluster or a
//! client of it.
//!
//! Hiqlite's client keeps one connection, to the leader. If that connection breaks within its first ten
//! seconds, the client notices only when it next writes to the connection. Calls that were in flight then
//! never get an answer. To work around this, `Link` queries each new leader at once ([`Link::refresh`]), and
//! abandons the calls that were sent to the previous leader.
//!
//! # Invariants
//!
//! Each call has its own deadline. None relies on Hiqlite's timeouts, which are up to two minutes long.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use aspen_model::json::Consistency;
use aspen_model::{KvError, NodeId, Revision, limits};
use futures::FutureExt;
use futures::future::join_all;
use hiqlite::{Client, Error};
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};
use uuid::Uuid;

use super::schema::{NO_TABLES, schema};
use crate::query::{self, Line, Seen, Wanted};
use crate::raft_metrics::View;

/// Timeout for the query with which `Link::refresh` updates the store revision that this process reports.
pub const REFRESH_TIMEOUT_MS: u64 = 500;

/// Number of queries that are sent after a leader change, to make Hiqlite's client notice that its connection
/// to the old leader is dead. The first two may be written to a dead connection without an error, and the
/// third reveals that it is dead.
const ROUSING_COUNT: u64 = 4;

/// Pause between the queries that are sent after a leader change to detect a dead connection.
const ROUSING_PAUSE_MS: u64 = 50;

/// How long a call that was sent to the old leader may still wait after a new leader is elected. The call is
/// then abandoned. Hiqlite's client takes one second to connect to the new leader.
const DEPOSED_WAIT_MS: u64 = 2_000;

/// Pause between two checks of Hiqlite's Raft metrics while waiting for the cluster's state to change.
pub(super) const POLL_INTERVAL_MS: u64 = 20;

/// Pause between two attempts of a read or a write.
const RETRY_PAUSE_MS: u64 = 20;

const _: () = assert!(ROUSING_COUNT * ROUSING_PAUSE_MS < REFRESH_TIMEOUT_MS);
const _: () = assert!(DEPOSED_WAIT_MS < limits::REQUEST_TIMEOUT_MS);

/// This node's progress in connecting to its cluster.
#[derive(Clone)]
pub enum Stage {
    /// The node belongs to no cluster.
    Waiting {
        /// What the node waits for.
        reason: String,
    },
    /// The node has a cluster, but cannot use it yet.
    Connecting {
        /// Why the cluster cannot be used yet.
        reason: String,
    },
    /// The node is connected, through this client.
    Up(Client),
}

/// The connection to the Hiqlite cluster. `HiqliteStore` and `HiqliteCluster` share it.
pub struct Link {
    /// The node ID that this process reports to its clients.
    pub node_id: NodeId,
    /// Whether this process runs a Hiqlite node itself, instead of being a client of a remote cluster.
    pub is_embedded: bool,
    stage: watch::Sender<Stage>,
    /// The last view of the cluster that this process has fetched, or the reason why it has none. It is used
    /// only if the process is a client of the Hiqlite cluster, and not one of its nodes.
    seen: watch::Sender<Result<View, String>>,
    revision: AtomicU64,
    /// The last known leader. While the cluster has no leader, this is still the previous one.
    led_by: watch::Sender<Option<NodeId>>,
    /// The ID of the current leader, once that leader has answered a query and so proved that the connection
    /// works. It is 0 until then.
    reached: AtomicU64,
}

/// The ways in which a statement can fail.
#[derive(Debug)]
pub(super) enum Fault {
    /// The statement was not applied, and a retry may succeed.
    NotApplied(String),
    /// The statement may have been applied.
    Unknown(String),
    /// The tables have not been created yet.
    NoTables,
    /// SQLite refused the statement.
    Refused(KvError),
}

impl Link {
    /// Creates a `Link` with `stage` as its connection state. It has not fetched the cluster's state yet.
    pub fn new(node_id: NodeId, is_embedded: bool, stage: Stage) -> Self {
        Self {
            node_id,
            is_embedded,
            stage: watch::Sender::new(stage),
            seen: watch::Sender::new(Err("the cluster has not been contacted yet".to_owned())),
            revision: AtomicU64::new(0),
            led_by: watch::Sender::new(None),
            reached: AtomicU64::new(0),
        }
    }

    /// Sets the connection state (waiting, connecting or up), and wakes the calls that wait for the
    /// connection.
    pub fn enter(&self, stage: Stage) {
        self.stage.send_replace(stage);
    }

    /// Stores the latest view of a remote cluster, or the reason why it could not be fetched.
    pub fn saw(&self, view: Result<View, String>) {
        drop(self.seen.send_replace(view));
    }

    /// Whether the link is connected, and so has a Hiqlite client.
    pub fn is_up(&self) -> bool {
        matches!(&*self.stage.borrow(), Stage::Up(_))
    }

    /// Returns the Hiqlite client, if this process is itself a node of the cluster and is connected.
    pub fn embedded_client(&self) -> Option<Client> {
        match self.stage() {
            Stage::Up(client) if self.is_embedded => Some(client),
            _ => None,
        }
    }

    pub(super) fn stage(&self) -> Stage {
        self.stage.borrow().clone()
    }

    /// Returns this process's current view of the cluster, without waiting.
    ///
    /// # Errors
    /// If there is no view. The string says why.
    pub fn view(&self) -> Result<View, String> {
        if !self.is_embedded {
            return self.seen.borrow().clone();
        }
        match self.stage() {
            Stage::Waiting { reason } | Stage::Connecting { reason } => Err(reason),
            // The embedded node's metrics are in memory, so the future is ready at once.
            Stage::Up(client) => match client.metrics_db().now_or_never() {
                Some(Ok(metrics)) => serde_json::to_value(&metrics)
                    .and_then(serde_json::from_value)
                    .map_err(|error| error.to_string()),
                Some(Err(error)) => Err(error.to_string()),
                None => Err("the node's metrics are unavailable".to_owned()),
            },
        }
    }

    /// Polls this process's view of the cluster until the predicate `holds` returns true, and returns that
    /// view. Returns `None` at the deadline.
    pub(super) async fn await_view(&self, deadline: Instant, holds: impl Fn(&View) -> bool) -> Option<View> {
        let mut ticks = tokio::time::interval(Duration::from_millis(POLL_INTERVAL_MS));
        let found = async {
            loop {
                ticks.tick().await;
                if let Ok(view) = self.view()
                    && holds(&view)
                {
                    return view;
                }
            }
        };
        timeout_at(deadline, found).await.ok()
    }

    /// The newest revision that a read or write through this link has returned.
    pub fn revision(&self) -> Revision {
        Revision(self.revision.load(Ordering::Relaxed))
    }

    pub(super) fn note(&self, revision: Revision) {
        self.revision.fetch_max(revision.0, Ordering::Relaxed);
    }

    /// Returns the Hiqlite client. While the link is connecting, waits for it until the deadline.
    pub(super) async fn client(&self, deadline: Instant) -> Result<Client, KvError> {
        let mut stage = self.stage.subscribe();
        let settled =
            timeout_at(deadline, stage.wait_for(|stage| !matches!(stage, Stage::Connecting { .. })));
        let reason = match settled.await {
            Ok(Ok(stage)) => match &*stage {
                Stage::Up(client) => return Ok(client.clone()),
                Stage::Waiting { .. } => return Err(KvError::NotInitialized),
                Stage::Connecting { reason } => reason.clone(),
            },
            Ok(Err(_)) => {
                return Err(KvError::Stopping { reason: "the connection to Hiqlite is closed".to_owned() });
            }
            Err(_) => match self.view() {
                Err(reason) => reason,
                Ok(_) => "the cluster responds, but does not accept connections yet".to_owned(),
            },
        };
        Err(no_quorum(&reason))
    }

    /// Reads the `wanted` key ranges and the last write of `session` in one consistent query, retrying until
    /// the deadline. With `Consistency::Linearizable`, the query sees all writes that were acknowledged
    /// before it. With `Consistency::Stale`, it is answered locally if this process is itself a Hiqlite node.
    pub(super) async fn query(
        &self,
        deadline: Instant,
        consistency: Consistency,
        session: Option<Uuid>,
        wanted: &[Wanted],
    ) -> Result<Seen, KvError> {
        let mut last = "no leader responded".to_owned();
        loop {
            let client = self.client(deadline).await?;
            let queried = query_once(&client, consistency, session, wanted);
            match self.answered(deadline, queried).await {
                Some(Ok(seen)) => {
                    self.note(seen.revision);
                    return Ok(seen);
                }
                Some(Err(Fault::Refused(error))) => return Err(error),
                Some(Err(Fault::NoTables)) => self.make_tables(&client, deadline).await?,
                Some(Err(Fault::NotApplied(reason) | Fault::Unknown(reason))) => last = reason,
                None => return Err(no_quorum(&last)),
            }
            pause(deadline, &last).await?;
        }
    }

    /// Updates the cached leader ID and store revision that this node reports. After a leader change, also
    /// sends test queries, so that Hiqlite's client notices a dead connection. Errors are not returned,
    /// because the next read or write reports them.
    pub async fn refresh(&self) {
        let Stage::Up(client) = self.stage() else { return };
        if let Some(leader) = self.view().ok().and_then(|view| view.leader()) {
            self.led_by.send_if_modified(|led_by| led_by.replace(leader) != Some(leader));
            if self.reached.load(Ordering::Relaxed) != leader.0 {
                self.rouse(&client, leader).await;
            }
        }
        let deadline = Instant::now() + Duration::from_millis(REFRESH_TIMEOUT_MS);
        if let Err(error) = self.query(deadline, Consistency::Stale, None, &[]).await {
            tracing::debug!("cannot read the current revision: {error}");
        }
    }

    /// Sends several trivial queries, so that Hiqlite's client notices if its connection is dead. If one
    /// succeeds, records that `leader` has been reached.
    async fn rouse(&self, client: &Client, leader: NodeId) {
        self.reached.store(0, Ordering::Relaxed);
        let timeout = Duration::from_millis(REFRESH_TIMEOUT_MS);
        let questions = (0..ROUSING_COUNT).map(async |number| {
            tokio::time::sleep(Duration::from_millis(number * ROUSING_PAUSE_MS)).await;
            let asked = client.query_consistent("SELECT 1", hiqlite::Params::new());
            tokio::time::timeout(timeout, asked).await.is_ok_and(|answer| answer.is_ok())
        });
        if join_all(questions).await.contains(&true) {
            self.reached.store(leader.0, Ordering::Relaxed);
        }
    }

    /// Waits for the result of `call`, and returns `None` at the deadline. If the leader changes meanwhile,
    /// waits only `DEPOSED_WAIT_MS` more and then returns an unknown outcome, because the old leader's answer
    /// will not arrive.
    async fn answered<T>(
        &self,
        deadline: Instant,
        call: impl Future<Output = Result<T, Fault>>,
    ) -> Option<Result<T, Fault>> {
        let mut led_by = self.led_by.subscribe();
        let at_first = *led_by.borrow_and_update();
        let deposed = async {
            let another = |leader: &Option<NodeId>| at_first.is_some() && *leader != at_first;
            led_by.wait_for(another).await.expect("the link owns the sender");
            tokio::time::sleep(Duration::from_millis(DEPOSED_WAIT_MS)).await;
        };
        tokio::select! {
            answer = timeout_at(deadline, call) => answer.ok(),
            () = deposed => Some(Err(Fault::Unknown("the leader changed during the request".to_owned()))),
        }
    }

    /// Executes a write's SQL statement once, without retries. Returns the write's revision, or `None` if
    /// nothing was written because a condition in the statement failed.
    pub(super) async fn run(
        &self,
        client: &Client,
        deadline: Instant,
        (sql, params): (String, hiqlite::Params),
    ) -> Result<Option<Revision>, Fault> {
        let sent = async { client.execute_returning(sql, params).await.map_err(fault) };
        let sent = self.answered(deadline, sent).await;
        let rows = sent.unwrap_or_else(|| Err(Fault::Unknown("no leader responded".to_owned())))?;
        let mut revision = None;
        for row in rows {
            let number: i64 = row.map_err(fault)?.try_get("revision").map_err(fault)?;
            revision = Some(Revision(u64::try_from(number).unwrap_or(0)));
        }
        if let Some(revision) = revision {
            self.note(revision);
        }
        Ok(revision)
    }

    /// Creates Aspen's SQL tables if they do not exist yet. Some transient failures also return `Ok`, so the
    /// tables may still be missing afterwards.
    pub(super) async fn make_tables(&self, client: &Client, deadline: Instant) -> Result<(), KvError> {
        let made = timeout_at(deadline, client.batch(schema())).await;
        let made = made.map_err(|_| no_quorum("no leader responded to the request to create the tables"))?;
        let failed = match made {
            Ok(results) => results.into_iter().find_map(Result::err),
            Err(error) => Some(error),
        };
        match failed.map(fault) {
            None | Some(Fault::NotApplied(_) | Fault::Unknown(_)) => Ok(()),
            Some(Fault::Refused(error)) => Err(error),
            Some(Fault::NoTables) => {
                Err(KvError::Storage { reason: "the tables could not be created".to_owned() })
            }
        }
    }
}

async fn query_once(
    client: &Client,
    consistency: Consistency,
    session: Option<Uuid>,
    wanted: &[Wanted],
) -> Result<Seen, Fault> {
    let (sql, params) = query::statement(session, wanted);
    let lines: Result<Vec<Line>, Error> = match consistency {
        Consistency::Linearizable => {
            let rows = client.query_consistent(sql, params).await.map_err(fault)?;
            rows.into_iter().map(|mut row| Line::try_from(&mut row)).collect()
        }
        Consistency::Stale => {
            let lines = client.query_try_map::<Line, _>(sql, params).await.map_err(fault)?;
            lines.into_iter().collect()
        }
    };
    query::gather(wanted, lines.map_err(fault)?).ok_or(Fault::NoTables)
}

/// Sleeps before a retry. If the deadline leaves no time for one, fails instead with an "unavailable" error
/// that quotes `last`, the reason for the last failure.
pub(super) async fn pause(deadline: Instant, last: &str) -> Result<(), KvError> {
    let pause = Duration::from_millis(RETRY_PAUSE_MS);
    if Instant::now() + pause >= deadline {
        return Err(no_quorum(last));
    }
    tokio::time::sleep(pause).await;
    Ok(())
}

pub(super) fn no_quorum(reason: &str) -> KvError {
    KvError::hiqlite_unavailable(limits::REQUEST_TIMEOUT_MS, reason)
}

/// Classifies an error of Hiqlite by whether the statement may have been applied.
pub(super) fn fault(error: Error) -> Fault {
    let reason = error.to_string();
    if error.is_forward_to_leader().is_some() {
        return Fault::NotApplied(reason);
    }
    match error {
        Error::LeaderChange(_) | Error::CheckIsLeaderError(_) => Fault::NotApplied(reason),
        Error::PrepareStatement(_)
        | Error::Sqlite(_)
        | Error::QueryParams(_)
        | Error::QueryReturnedNoRows(_)
        | Error::ConstraintViolation(_)
        | Error::Transaction(_) => {
            if reason.contains(NO_TABLES) {
                Fault::NoTables
            } else {
                Fault::Refused(KvError::Storage { reason })
            }
        }
        _ => Fault::Unknown(reason),
    }
}
