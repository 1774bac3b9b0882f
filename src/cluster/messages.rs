//! The messages of the control actor.
//!
//! The derive macro of `ractor_cluster` encodes the variant's name and connects the reply port across nodes.
//! The payloads are JSON. A node of another version may send a payload that this build cannot decode, and it
//! must still get an answer. So decoding yields a `Result`, and the actor answers an `Err` with an error.

use aspen_model::json::{TopForm, TopReplyForm};
use aspen_model::status::AgentReply;
use aspen_model::{AgentError, AgentRequest, ClusterError, ClusterStatus, NodeId};
use aspen_raft::forward::{ForwardReply, ForwardRequest};
use aspen_service::doctor::Setup;
use aspen_service::replica::chain_progress::ChainReport;
use ractor::{BytesConvertable, RpcReplyPort};
use ractor_cluster::RactorClusterMessage;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::hashes::HashCall;
use super::hashes::chunk::Hashed;
use super::report_delta::Delta;

/// Maximum size of a control actor's encoded answer. The largest real answer is a support bundle, most of
/// which is metrics.
pub const ANSWER_MAX_BYTES: usize = 4 * 1024 * 1024;

/// What any member can send a control actor. The names of the variants must stay stable.
#[derive(RactorClusterMessage)]
pub enum ControlMessage {
    /// Return a report on the node, or run an operation on it, such as a snapshot.
    #[rpc]
    Agent(Json<AgentRequest>, RpcReplyPort<Json<AgentAnswer>>),
    /// Serve an administrative request, such as a change of the membership, the join tickets or the leader.
    /// Only the leader accepts this call.
    #[rpc]
    Leader(Json<LeaderCall>, RpcReplyPort<Json<LeaderAnswer>>),
    /// Bootstrap a cluster whose only member is the receiving node.
    #[rpc]
    Init(RpcReplyPort<Json<Result<ClusterStatus, ClusterError>>>),
    /// Hash a chunk of keys for the consistency check that compares the members' keys, or store that check's
    /// outcome.
    #[rpc]
    Hash(Json<HashCall>, RpcReplyPort<Json<Option<Hashed>>>),
    /// Return the node's status report, encoded as edits to an earlier report. The argument is the ID of the
    /// earlier report that the caller has.
    #[rpc]
    Report(Json<Option<u64>>, RpcReplyPort<Json<Delta>>),
    /// Exchange progress reports for the continuous backup (called a chain): the caller sends its own, and
    /// gets back the newest.
    #[rpc]
    Chain(Json<Option<ChainReport>>, RpcReplyPort<Json<Option<ChainReport>>>),
    /// Measure the load of the node's clients.
    #[rpc]
    Top(Json<TopForm>, RpcReplyPort<Json<Option<TopReplyForm>>>),
    /// Return the node's settings with fingerprints for its secrets, for `aspen doctor`.
    #[rpc]
    Fingerprints(RpcReplyPort<Json<Setup>>),
}

/// A node's answer to a request for its status report, or for an operation such as a snapshot.
pub type AgentAnswer = Result<AgentReply, AgentError>;

/// The leader's answer to a request that only it serves, such as a membership change.
pub type LeaderAnswer = Result<ForwardReply, ClusterError>;

/// An administrative request that only the leader serves, such as a membership change.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct LeaderCall {
    /// The calling member, for the log.
    pub from: NodeId,
    /// The request that the leader is to serve.
    pub request: ForwardRequest,
}

/// A value that is sent as JSON. On the receiving side, it holds the error message if the bytes cannot be
/// decoded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Json<T>(pub Result<T, String>);

impl<T> Json<T> {
    /// A value to send.
    pub fn new(value: T) -> Self {
        Self(Ok(value))
    }
}

impl<T: Serialize + DeserializeOwned> BytesConvertable for Json<T> {
    fn into_bytes(self) -> Vec<u8> {
        // An `Err` is sent as an empty payload, so that decoding fails for the receiver too.
        self.0.map(|value| serde_json::to_vec(&value).expect("payloads are JSON")).unwrap_or_default()
    }

    fn from_bytes(bytes: Vec<u8>) -> Self {
        Self(serde_json::from_slice(&bytes).map_err(|error| error.to_string()))
    }
}

#[cfg(test)]
mod tests {
    use aspen_model::{JoinRefusal, KvError, LeaderHint};

    use super::*;

    /// Members of different versions exchange these bytes.
    #[test]
    fn a_leader_call_keeps_its_encoding() {
        let call = LeaderCall { from: NodeId(2), request: ForwardRequest::TransferLeader(Some(NodeId(3))) };
        assert_eq!(Json::new(call).into_bytes(), br#"{"from":2,"request":{"TransferLeader":3}}"#);
    }

    #[test]
    fn refusals_of_a_leader_arrive_unchanged() {
        let leader = LeaderHint { node_id: NodeId(1), http_addr: Some(([127, 0, 0, 1], 4600).into()) };
        for refusal in [
            ClusterError::ChangeInProgress,
            ClusterError::QuorumAtStake { voters: [NodeId(1)].into(), silent: [NodeId(1)].into(), needed: 1 },
            JoinRefusal::UsedUp.into(),
            KvError::OutcomeUnknown { waited_ms: 7 }.into(),
            KvError::NotLeader { leader, reason: "another node leads".to_owned() }.into(),
        ] {
            let bytes = Json::<LeaderAnswer>::new(Err(refusal.clone())).into_bytes();
            assert_eq!(Json::<LeaderAnswer>::from_bytes(bytes).0.unwrap().unwrap_err(), refusal);
        }
    }
}
