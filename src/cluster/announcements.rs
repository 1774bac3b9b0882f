//! Keeps all actors but the control actors out of a session.
//!
//! `ractor_cluster` 0.16.5 announces each actor of the process whose messages can be serialized, with its
//! process groups. The peer's proxy for it joins those groups, and when the proxy stops, it unregisters the
//! peer's local actor of the same name. That would harm a program that embeds a node and uses ractor itself.
//! The library has no hook for this, so the announcements are removed from its frames.
//!
//! A frame is a length of eight bytes in big-endian order, and then the library's protobuf `NetworkMessage`.
//!
//! # Invariants
//!
//! - Both directions are filtered, so the safety of the host's actors does not depend on the peer.
//! - All other frames pass unchanged and in order, including those that cannot be decoded.

use std::collections::HashSet;
use std::io::{self, Cursor};

use futures::stream;
use prost::Message;
use ractor_cluster::{BoxRead, BoxWrite};
use tokio::io::AsyncReadExt;
use tokio_util::io::StreamReader;

use super::actor_name::ActorName;

/// The buffer between a session and the task that sends its frames. A longer frame just takes more turns.
const OUTBOUND_BUFFER_BYTES: usize = 64 * 1024;

/// The part of a `NetworkMessage` that concerns actors.
#[derive(Message)]
struct Frame {
    #[prost(message, optional, tag = "3")]
    control: Option<Control>,
}

/// The cases of the library's `ControlMessage` that concern actors. A frame has at most one of them.
#[derive(Message)]
struct Control {
    #[prost(message, optional, tag = "1")]
    spawn: Option<Spawn>,
    #[prost(message, optional, tag = "2")]
    terminate: Option<Terminate>,
    #[prost(message, optional, tag = "5")]
    join_group: Option<()>,
    #[prost(message, optional, tag = "6")]
    leave_group: Option<()>,
}

#[derive(Message)]
struct Spawn {
    #[prost(message, repeated, tag = "1")]
    actors: Vec<Actor>,
}

#[derive(Message)]
struct Actor {
    #[prost(uint64, tag = "1")]
    pid: u64,
    #[prost(string, tag = "2")]
    name: String,
}

#[derive(Message)]
struct Terminate {
    #[prost(uint64, repeated, tag = "1")]
    pids: Vec<u64>,
}

/// Filters both halves of a session's stream. An inbound frame above `inbound_max_bytes` ends the session.
pub(crate) fn filter((read, mut write): (BoxRead, BoxWrite), inbound_max_bytes: u64) -> (BoxRead, BoxWrite) {
    let (outbound, unsent) = tokio::io::duplex(OUTBOUND_BUFFER_BYTES);
    // The task ends once the session has dropped its half, or the stream has failed.
    tokio::spawn(async move { tokio::io::copy(&mut filtered(Box::new(unsent), u64::MAX), &mut write).await });
    (filtered(read, inbound_max_bytes), Box::new(outbound))
}

fn filtered(read: BoxRead, max_bytes: u64) -> BoxRead {
    let frames = stream::try_unfold((read, HashSet::new()), move |(mut read, mut announced)| async move {
        let length = read.read_u64().await?;
        if length > max_bytes {
            return Err(io::Error::from(io::ErrorKind::InvalidData));
        }
        let mut frame = vec![0; usize::try_from(length).map_err(io::Error::other)?];
        read.read_exact(&mut frame).await?;
        let kept =
            retain(frame, &mut announced).map(|kept| [&(kept.len() as u64).to_be_bytes(), &*kept].concat());
        Ok(Some((Cursor::new(kept.unwrap_or_default()), (read, announced))))
    });
    Box::new(StreamReader::new(Box::pin(frames)))
}

/// Returns what is left of `frame`, if anything. `announced` has the control actors that have not ended.
pub(crate) fn retain(frame: Vec<u8>, announced: &mut HashSet<u64>) -> Option<Vec<u8>> {
    let Ok(Frame { control: Some(mut control) }) = Frame::decode(&*frame) else { return Some(frame) };
    let is_empty = if let Some(Spawn { actors }) = &mut control.spawn {
        actors.retain(|actor| ActorName::is_of_a_node(&actor.name));
        announced.extend(actors.iter().map(|actor| actor.pid));
        actors.is_empty()
    } else if let Some(Terminate { pids }) = &mut control.terminate {
        pids.retain(|pid| announced.remove(pid));
        pids.is_empty()
    } else {
        // No control actor is in a group.
        return control.join_group.or(control.leave_group).is_none().then_some(frame);
    };
    (!is_empty).then(|| Frame { control: Some(control) }.encode_to_vec())
}
