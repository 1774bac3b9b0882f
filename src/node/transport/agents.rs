//! Calls to the agents of other members: each is a stream with a request and its answer, both in JSON.
//!
//! Of two members the one with the lower id keeps a connection open for them, and both call on it. A member that is
//! lost is known to be so before anybody asks for it, and since when.
//!
//! # Invariants
//! - Only members call, and only members are called.
//! - A request has at most [`REQUEST_MAX_BYTES`], an answer at most [`ANSWER_MAX_BYTES`].
//! - A call ends within the time that its caller gives it, and holds up no other one.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use aspen_model::clock::now_ms;
use aspen_model::{AgentError, AgentReply, AgentRequest, NodeId};
use async_trait::async_trait;
use bytesize::ByteSize;
use iroh::endpoint::{Connection, ReadToEndError, RecvStream, SendStream};
use serde::Serialize;
use tokio::task::JoinSet;
use tokio_util::task::AbortOnDropHandle;

use super::Transport;
use super::frame::{StreamError, WIRE_ANSWER_TIMEOUT_MS, WIRE_REQUEST_READ_TIMEOUT_MS};
use super::link::Lane;
use super::server::log_panic;
use super::ticket::public_key;
use crate::telemetry::recent::{RECENT_PROBLEM_MAX_BYTES, RECENT_PROBLEMS_MAX_COUNT};

/// A request is a few words. The longest is a log filter.
pub const REQUEST_MAX_BYTES: usize = 16 * 1024;

/// A support bundle is the largest answer, most of it figures.
pub const ANSWER_MAX_BYTES: usize = 4 * 1024 * 1024;

const _: () = assert!(RECENT_PROBLEMS_MAX_COUNT * RECENT_PROBLEM_MAX_BYTES * 8 <= ANSWER_MAX_BYTES / 2);

/// Pause after the first failed attempt to reach a member, and after a connection has ended. It doubles up to the
/// longest.
const RECONNECT_MIN: Duration = Duration::from_millis(100);

/// Longest such pause. A member that comes back is seen again within about this and one connect timeout.
const RECONNECT_MAX: Duration = Duration::from_secs(2);

/// What an agent says.
pub type AgentAnswer = Result<AgentReply, AgentError>;

/// Answers what members ask of this node's agent.
#[async_trait]
pub trait AgentHandler: Send + Sync + 'static {
    /// Does what is asked for, or says why not.
    async fn handle(&self, request: AgentRequest) -> AgentAnswer;
}

/// Why a member's agent cannot be called, and since when.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Lost {
    /// In milliseconds since 1970.
    pub since_ms: u64,
    /// Why.
    pub reason: String,
}

/// The connections on which the agents of other members are called.
pub(super) struct AgentLines {
    began_ms: u64,
    lines: Mutex<BTreeMap<NodeId, AgentLine>>,
}

#[derive(Default)]
struct AgentLine {
    connection: Option<Connection>,
    /// Set while the member gives no answer, which may be noticed before its connection ends.
    lost: Option<Lost>,
}

impl Default for AgentLines {
    fn default() -> Self {
        Self { began_ms: now_ms(), lines: Mutex::default() }
    }
}

impl AgentLines {
    fn open_to(&self, peer: NodeId) -> Option<Connection> {
        let open = self.lock().get(&peer)?.connection.clone();
        open.filter(|connection| connection.close_reason().is_none())
    }

    /// Has calls to a member take this connection, also where an earlier one has not been seen to end.
    fn note_open(&self, peer: NodeId, connection: &Connection) {
        self.lock().insert(peer, AgentLine { connection: Some(connection.clone()), lost: None });
    }

    /// A connection ended, about `idle` after the member's last sign of life.
    fn note_end(&self, peer: NodeId, connection: &Connection, idle: Duration, reason: &str) {
        if self.open_to(peer).is_some_and(|newer| newer.stable_id() != connection.stable_id()) {
            return;
        }
        let now_ms = now_ms();
        // A call without an answer long before that had another reason.
        let was_alive_ms = now_ms.saturating_sub(u64::try_from((idle * 2).as_millis()).unwrap_or(u64::MAX));
        if self.lost(peer).since_ms < was_alive_ms {
            self.note_answer(peer);
        }
        self.note_lost(peer, now_ms, format!("the connection to it ended: {reason}"));
    }

    fn note_answer(&self, peer: NodeId) {
        self.lock().entry(peer).or_default().lost = None;
    }

    /// A member did not answer. Since when counts from the first time.
    fn note_lost(&self, peer: NodeId, since_ms: u64, reason: String) {
        let mut lines = self.lock();
        let lost = &mut lines.entry(peer).or_default().lost;
        let since_ms = lost.as_ref().map_or(since_ms, |before| before.since_ms);
        *lost = Some(Lost { since_ms, reason });
    }

    fn lost(&self, peer: NodeId) -> Lost {
        let never =
            || Lost { since_ms: self.began_ms, reason: "there has been no connection to it yet".to_owned() };
        self.lock().get(&peer).and_then(|line| line.lost.clone()).unwrap_or_else(never)
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<NodeId, AgentLine>> {
        self.lines.lock().expect("no code panics while it holds this lock")
    }
}

impl Transport {
    /// Keeps a connection to the agent of each member that this node is to dial. It never ends.
    pub async fn keep_agents_within_call(&self, own: Arc<dyn AgentHandler>) {
        let mut changes = self.book().changes();
        let mut dialers: BTreeMap<NodeId, AbortOnDropHandle<()>> = BTreeMap::new();
        loop {
            let members = self.book().members();
            dialers.retain(|node_id, _| members.contains(node_id));
            for peer in members.into_iter().filter(|node_id| *node_id > self.node_id()) {
                dialers.entry(peer).or_insert_with(|| {
                    let (transport, own) = (self.clone(), own.clone());
                    AbortOnDropHandle::new(tokio::spawn(async move {
                        transport.keep_agent_within_call(peer, &own).await;
                    }))
                });
            }
            changes.changed().await.expect("the transport has the book");
        }
    }

    async fn keep_agent_within_call(&self, peer: NodeId, own: &Arc<dyn AgentHandler>) {
        let mut pause = RECONNECT_MIN;
        loop {
            match self.connection(peer, Lane::Agent).await {
                Ok(connection) => {
                    self.serve_agent_calls(&connection, own).await;
                    pause = RECONNECT_MIN;
                }
                Err(error) => {
                    tracing::debug!(%peer, "the agent of node {peer} cannot be called: {error}");
                    self.0.agent_lines.note_lost(peer, now_ms(), error.to_string());
                }
            }
            tokio::time::sleep(pause).await;
            pause = (pause * 2).min(RECONNECT_MAX);
        }
    }

    /// Has a member's agent called on a connection, and answers what the member asks on it, until it ends.
    pub(super) async fn serve_agent_calls(&self, connection: &Connection, own: &Arc<dyn AgentHandler>) {
        let Some(peer) = self.0.book.admitted(&public_key(&connection.remote_id())) else { return };
        self.0.agent_lines.note_open(peer, connection);
        let mut calls = JoinSet::new();
        let ended = loop {
            tokio::select! {
                Some(ended) = calls.join_next(), if !calls.is_empty() => log_panic(ended),
                accepted = connection.accept_bi() => {
                    let (send, recv) = match accepted {
                        Ok(opened) => opened,
                        Err(error) => break error,
                    };
                    let (node_id, own) = (self.node_id(), own.clone());
                    calls.spawn(async move {
                        if let Err(error) = answer(node_id, send, recv, &*own).await {
                            tracing::debug!(%peer, "a call of node {peer} to the agent ended: {error}");
                        }
                    });
                }
            }
        };
        tracing::debug!(%peer, "the agent of node {peer} cannot be called any more: {ended}");
        self.0.agent_lines.note_end(peer, connection, self.0.timeouts.idle, &ended.to_string());
    }

    /// Asks the agent of a member, which has so much time for its answer.
    ///
    /// # Errors
    /// What the agent says; [`AgentError::Unreachable`] where nothing was sent; [`AgentError::NoAnswer`], and
    /// [`AgentError::AnswerNotUnderstood`] where what comes back is no answer to this version.
    pub async fn ask_agent(
        &self,
        node_id: NodeId,
        request: &AgentRequest,
        patience: Duration,
    ) -> AgentAnswer {
        let lines = &self.0.agent_lines;
        let Some(connection) = lines.open_to(node_id) else {
            let Lost { since_ms, reason } = self.lost_agent(node_id);
            return Err(AgentError::Unreachable { node_id, since_ms, reason });
        };
        let (began, began_ms) = (Instant::now(), now_ms());
        match tokio::time::timeout(patience, exchange(&connection, request)).await {
            Ok(Some(answer)) => {
                lines.note_answer(node_id);
                answer.unwrap_or_else(|reason| Err(AgentError::AnswerNotUnderstood { node_id, reason }))
            }
            Ok(None) | Err(_) => {
                // What takes long may take longer, and its node be well.
                if *request == AgentRequest::Report {
                    lines.note_lost(node_id, began_ms, "it gave no answer in time".to_owned());
                }
                let waited_ms = u64::try_from(began.elapsed().as_millis()).unwrap_or(u64::MAX);
                Err(AgentError::NoAnswer { node_id, waited_ms })
            }
        }
    }

    /// Why the agent of a member cannot be called, and since when: at the latest since this process began.
    pub fn lost_agent(&self, node_id: NodeId) -> Lost {
        let lost = self.0.agent_lines.lost(node_id);
        // What keeps the node's other connections from it is nearer to the cause.
        Lost { reason: self.last_error(node_id).unwrap_or(lost.reason), ..lost }
    }
}

/// Sends a request and reads what comes back: an answer, or why it is none. Nothing if the stream ends before.
async fn exchange(connection: &Connection, request: &AgentRequest) -> Option<Result<AgentAnswer, String>> {
    let (mut send, mut recv) = connection.open_bi().await.ok()?;
    // A member that has refused the request reads no more of it.
    if send.write_all(&encode(request)).await.is_ok() {
        send.finish().ok();
    }
    match recv.read_to_end(ANSWER_MAX_BYTES).await {
        Ok(bytes) if bytes.is_empty() => None,
        Ok(bytes) => Some(decode_answer(&bytes)),
        Err(ReadToEndError::TooLong) => {
            Some(Err(format!("its answer has more than {}", ByteSize(ANSWER_MAX_BYTES as u64))))
        }
        Err(ReadToEndError::Read(_)) => None,
    }
}

/// Answers the one request of a stream.
async fn answer(
    node_id: NodeId,
    mut send: SendStream,
    mut recv: RecvStream,
    own: &dyn AgentHandler,
) -> Result<(), StreamError> {
    let limit_ms = WIRE_REQUEST_READ_TIMEOUT_MS;
    let read = recv.read_to_end(REQUEST_MAX_BYTES);
    let read = tokio::time::timeout(Duration::from_millis(limit_ms), read).await;
    let request = match read.map_err(|_| StreamError::TooSlow(limit_ms))? {
        Ok(bytes) => decode_request(&bytes),
        Err(ReadToEndError::TooLong) => {
            Err(format!("it has more than {}", ByteSize(REQUEST_MAX_BYTES as u64)))
        }
        Err(ReadToEndError::Read(error)) => return Err(StreamError::Read(error.into())),
    };
    let answer = match request {
        Ok(request) => own.handle(request).await,
        Err(reason) => {
            let version = env!("CARGO_PKG_VERSION").to_owned();
            Err(AgentError::NotUnderstood { node_id, version, reason })
        }
    };
    let mut bytes = encode(&answer);
    if bytes.len() > ANSWER_MAX_BYTES {
        let reason = format!("it has more than the {} that can be sent", ByteSize(ANSWER_MAX_BYTES as u64));
        let what = "an answer".to_owned();
        bytes = encode(&AgentAnswer::Err(AgentError::Failed { node_id, what, reason }));
    }
    let limit_ms = WIRE_ANSWER_TIMEOUT_MS;
    let sent = tokio::time::timeout(Duration::from_millis(limit_ms), send.write_all(&bytes)).await;
    sent.map_err(|_| StreamError::NotTaken(limit_ms))?
        .map_err(|error| StreamError::Send(error.to_string()))?;
    // It fails only where the caller has given up.
    send.finish().ok();
    Ok(())
}

pub(super) fn encode<T: Serialize>(message: &T) -> Vec<u8> {
    serde_json::to_vec(message).expect("requests and answers are JSON")
}

/// Decodes what a member asks, or says what is wrong with it.
pub(super) fn decode_request(bytes: &[u8]) -> Result<AgentRequest, String> {
    serde_json::from_slice(bytes).map_err(|error| error.to_string())
}

/// Decodes what a member answers, or says what is wrong with it.
pub(super) fn decode_answer(bytes: &[u8]) -> Result<AgentAnswer, String> {
    serde_json::from_slice(bytes).map_err(|error| error.to_string())
}
