//! The client over iroh: reads and writes of a process that is known by a key of its own.
//!
//! A node admits the keys in its `client_keys`. Requests go to its HTTP API through a tunnel. The client
//! never sends a request twice. Only the caller knows whether that is harmless, and it can put a session into
//! the command.

use aspen_model::json::{Encoding, ErrorForm, FormError, ReadForm, ReadReplyForm, WriteForm, WriteReplyForm};
use aspen_model::{ClusterId, NodeId, Request, Session, code, signed};
use aspen_raft::forward::ForwardError;
use aspen_transport::peer::tunnel::{DirectConnection, DirectEndpoint, PostError, TunnelError};
use aspen_transport::ticket::node::NodeTicket;
use iroh::SecretKey;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::kv::types::{Command, KvError, ReadReply, ReadRequest, WriteOp, WriteReply};
use crate::limits;

/// Keys and values are arbitrary bytes.
const ENCODING: Encoding = Encoding::Base64;

/// Error codes of the HTTP API that leave open whether a write took effect.
const UNCERTAIN_CODES: [&str; 5] =
    [code::OUTCOME_UNKNOWN, code::TIMEOUT, code::STOPPING, code::STORAGE, code::INTERNAL];

/// Why a client's endpoint did not start.
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
pub struct OpenError(TunnelError);

/// Why there is no connection to a node.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ConnectError {
    /// The node does not answer at the addresses of its ticket.
    #[error(
        "node {node_id} could not be reached: {reason}; check that its ticket is current and that its UDP port is reachable"
    )]
    Unreachable { node_id: NodeId, reason: String },
    /// The node does not admit the client.
    #[error("node {node_id} refused the connection: {reason}")]
    Refused { node_id: NodeId, reason: String },
}

/// Why a request failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RequestError {
    /// The node refused it, or could not serve it.
    #[error(transparent)]
    Kv(#[from] KvError),
    /// The node did not answer.
    #[error(transparent)]
    NotAnswered(#[from] ForwardError),
}

/// A client's endpoint, from which it connects to any number of nodes. Clones share it.
///
/// A key serves one endpoint at a time: a node closes the connection of the first endpoint when a second one
/// comes.
#[derive(Clone, Debug)]
pub struct ClientEndpoint(DirectEndpoint);

/// A client of one node. Clones share its connection, and many requests may be in flight.
#[derive(Clone, Debug)]
pub struct IrohClient(DirectConnection);

impl RequestError {
    /// Whether a write may have taken effect, or still may.
    pub fn is_outcome_unknown(&self) -> bool {
        match self {
            Self::Kv(error) => UNCERTAIN_CODES.contains(&error.code()),
            Self::NotAnswered(error) => matches!(error, ForwardError::NoAnswer { .. }),
        }
    }
}

impl ClientEndpoint {
    /// Opens an endpoint that contacts only nodes, and the relays in these tickets.
    ///
    /// # Errors
    /// [`OpenError`] if no socket can be opened.
    pub async fn open<'a>(
        secret_key: SecretKey,
        tickets: impl IntoIterator<Item = &'a NodeTicket>,
    ) -> Result<Self, OpenError> {
        let nodes = tickets.into_iter().map(|NodeTicket(peer)| peer.clone()).collect();
        DirectEndpoint::open(secret_key, nodes).await.map(Self).map_err(OpenError)
    }

    /// Connects to a node, which must belong to `cluster` if that is given.
    ///
    /// # Errors
    /// [`ConnectError`].
    pub async fn connect(
        &self,
        NodeTicket(node): &NodeTicket,
        cluster: Option<ClusterId>,
    ) -> Result<IrohClient, ConnectError> {
        let node_id = node.node_id;
        let connection = self.0.connect(node).await.map_err(|error| match error {
            TunnelError::Refused(reason) => ConnectError::Refused { node_id, reason },
            TunnelError::Recovered(_) => ConnectError::Unreachable { node_id, reason: error.to_string() },
            TunnelError::Unreachable(reason) | TunnelError::Socket(reason) => {
                ConnectError::Unreachable { node_id, reason }
            }
        })?;
        let reason = match (cluster, connection.cluster_id()) {
            (Some(asked), None) => {
                format!("it does not belong to a cluster yet, but the client expects {asked}")
            }
            (Some(asked), Some(own)) if own != asked => {
                format!("it belongs to cluster {own}, but the client expects {asked}")
            }
            _ => return Ok(IrohClient(connection)),
        };
        Err(ConnectError::Refused { node_id, reason })
    }

    /// Closes all connections and the endpoint, within a second.
    pub async fn close(&self) {
        self.0.close().await;
    }
}

impl IrohClient {
    /// The node.
    pub fn node_id(&self) -> NodeId {
        self.0.node_id()
    }

    /// The node's cluster, if it has one.
    pub fn cluster_id(&self) -> Option<ClusterId> {
        self.0.cluster_id()
    }

    /// Whether requests can still be sent. If not, connect again.
    pub fn is_open(&self) -> bool {
        self.0.is_open()
    }

    /// Runs a read.
    ///
    /// # Errors
    /// [`RequestError`].
    pub async fn read(&self, request: ReadRequest) -> Result<ReadReply, RequestError> {
        request.validate()?;
        let form = request.message().and_then(|message| ReadForm::from_request(&message, ENCODING));
        let reply: ReadReplyForm = self.post("/read", form.map_err(not_sent)?).await?;
        Ok(request.reply(reply.into_reply(ENCODING).map_err(|error| self.no_answer(error))?))
    }

    /// Runs a write. It is sent once: see [`RequestError::is_outcome_unknown`].
    ///
    /// # Errors
    /// [`RequestError`].
    pub async fn write(&self, command: Command) -> Result<WriteReply, RequestError> {
        command.validate()?;
        let (bytes, max_bytes) = (command.payload_bytes(), limits::COMMAND_MAX_BYTES);
        if bytes > max_bytes {
            return Err(KvError::CommandTooLarge { bytes, max_bytes }.into());
        }
        let mut request = match command.op {
            WriteOp::Txn(txn) => Request::new(txn.into_message().map_err(not_sent)?),
            WriteOp::Compact { revision } => Request::compact(signed(revision.0).into()),
            WriteOp::Restore(_) => return Err(KvError::NotOverIroh.into()),
            WriteOp::Member(_) => return Err(KvError::NotForClients.into()),
        };
        request.session =
            command.session.map(|tag| Session::of(tag.id.0, tag.sequence, signed(tag.since.0).into()));
        let form = WriteForm::from_request(&request, ENCODING).map_err(not_sent)?;
        let reply: WriteReplyForm = self.post("/write", form).await?;
        Ok(reply.into_reply(ENCODING).map_err(|error| self.no_answer(error))?.into())
    }

    async fn post<R: DeserializeOwned>(
        &self,
        path: &'static str,
        form: impl Serialize,
    ) -> Result<R, RequestError> {
        let json = serde_json::to_vec(&form).expect("a request body can be encoded");
        let (status, body) = self.0.post(path, json.into()).await.map_err(|error| match error {
            PostError::NotSent(reason) => ForwardError::Unreachable { node_id: self.node_id(), reason },
            PostError::NoReply(reason) => self.no_answer(reason),
        })?;
        let invalid = |error| self.no_answer(format!("invalid response (status {status}): {error}"));
        if status.is_success() {
            return Ok(serde_json::from_slice(&body).map_err(invalid)?);
        }
        let ErrorForm { error } = serde_json::from_slice(&body).map_err(invalid)?;
        match KvError::decode(error) {
            KvError::Other { code, message, .. } if UNCERTAIN_CODES.contains(&code.as_str()) => {
                Err(self.no_answer(message).into())
            }
            error => Err(error.into()),
        }
    }

    fn no_answer(&self, reason: impl ToString) -> ForwardError {
        ForwardError::NoAnswer { node_id: self.node_id(), reason: reason.to_string() }
    }
}

fn not_sent(error: FormError) -> KvError {
    KvError::Other {
        code: error.code().to_owned(),
        message: error.to_string(),
        action: error.action().to_owned(),
    }
}
