//! Checks the decoders of the control actor's payloads. The fuzzer and the tests call these functions.

use aspen_model::json::{TopForm, TopReplyForm};
use aspen_model::{AgentError, AgentRequest, ClusterError, NodeId};
use aspen_raft::forward::ForwardRequest;
use aspen_service::doctor::Setup;
use aspen_service::replica::chain_progress::ChainReport;
use aspen_store::fuzz::Seeds;
use ractor::BytesConvertable;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::announcements;
use super::hashes::HashCall;
use super::hashes::chunk::{Chunk, Hashed};
use super::messages::{AgentAnswer, Json, LeaderAnswer, LeaderCall};
use super::report_delta::Delta;

/// Fuzz target for the control actor's JSON payloads. The first byte of `input` selects the payload type, and
/// the rest is decoded as that type. Returns whether decoding succeeded. Panics if a decoded payload does not
/// survive an encode and decode round trip.
pub fn wire_agent(input: &[u8]) -> bool {
    let Some((&kind, bytes)) = input.split_first() else { return false };
    match kind {
        b'q' => survives::<AgentRequest>(bytes),
        b'a' => survives::<AgentAnswer>(bytes),
        b'c' => survives::<LeaderCall>(bytes),
        b'l' => survives::<LeaderAnswer>(bytes),
        b'h' => survives::<HashCall>(bytes),
        b'd' => survives::<Option<Hashed>>(bytes),
        b'b' => survives::<Option<ChainReport>>(bytes),
        b'f' => survives::<Setup>(bytes),
        b't' => survives::<TopForm>(bytes),
        b'o' => survives::<Option<TopReplyForm>>(bytes),
        b'n' => announcements::retain(bytes.to_vec(), &mut [1].into()).is_some(),
        b'r' => {
            let delta = Json::<Delta>::from_bytes(bytes.to_vec()).0;
            survives::<Delta>(bytes) && delta.is_ok_and(|delta| delta.apply(&mut None).is_some())
        }
        _ => false,
    }
}

fn survives<T: Serialize + DeserializeOwned>(bytes: &[u8]) -> bool {
    let decoded = Json::<T>::from_bytes(bytes.to_vec());
    if decoded.0.is_err() {
        return false;
    }
    let encoded = decoded.into_bytes();
    assert_eq!(Json::<T>::from_bytes(encoded.clone()).into_bytes(), encoded, "a payload changes on its way");
    true
}

/// Returns valid payloads with which the fuzzer begins.
pub fn agent_seeds() -> Seeds {
    fn of<T: Serialize + DeserializeOwned>(kind: u8, value: T) -> Vec<u8> {
        [vec![kind], Json::new(value).into_bytes()].concat()
    }
    let not_leading = AgentError::NotLeading { node_id: NodeId(1), leader: Some(NodeId(2)) };
    vec![
        ("request", of(b'q', AgentRequest::TransferLeader { to: Some(NodeId(3)) })),
        ("filter", of(b'q', AgentRequest::SetLogFilter { filter: None })),
        ("answer", of(b'a', AgentAnswer::Err(not_leading))),
        ("call", of(b'c', LeaderCall { from: NodeId(2), request: ForwardRequest::TransferLeader(None) })),
        ("chunk", of(b'h', HashCall::Hash(Chunk::default()))),
        ("hashed", of(b'd', Some(Hashed::default()))),
        ("chain", br#"b{"arrived_ms":2,"restorable_ms":1}"#.to_vec()),
        ("delta", br#"r[{"id":1,"text":"a,bc"},[[1,1,"d"]]]"#.to_vec()),
        ("announcement", b"n\x1a\x22\x0a\x20\x0a\x1e\x08\x01\x12\x1acontrol-1-00000000000000a5".to_vec()),
        ("refusal", of(b'l', LeaderAnswer::Err(ClusterError::ChangeInProgress))),
    ]
}
