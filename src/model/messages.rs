//! The protobuf messages that clients send, that members forward, and that the log stores. They are defined
//! in `proto/`.
//!
//! The package `aspen` has the header of a write and Aspen's own requests. `health` is gRPC's health check.
//! All other packages are the parts of etcd's API that Aspen serves, with the names, field numbers and types
//! that etcd v3 clients use. After a change in `proto/`, regenerate the code with
//! `ASPEN_WRITE_MESSAGES=1 cargo test --package aspen-messages`.

#[rustfmt::skip]
#[allow(clippy::doc_markdown)]
pub mod aspen;
#[rustfmt::skip]
pub mod authpb;
#[rustfmt::skip]
#[allow(clippy::doc_markdown)]
pub mod etcdserverpb;
#[path = "messages/grpc.health.v1.rs"]
#[rustfmt::skip]
pub mod health;
#[rustfmt::skip]
#[allow(clippy::doc_markdown)]
pub mod mvccpb;
#[rustfmt::skip]
pub mod v3electionpb;
#[rustfmt::skip]
pub mod v3lockpb;

/// The descriptors of all packages, as an encoded protobuf `FileDescriptorSet`.
pub const DESCRIPTORS: &[u8] = include_bytes!("messages/descriptors.bin");

use bytes::Bytes;
use prost::Message;
use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// Implements serde for protobuf messages by writing their protobuf encoding as bytes, so that fields can be
/// added to a message without breaking the serde format.
macro_rules! carried_by_serde {
    ($($message:ty),*) => {$(
        impl Serialize for $message {
            fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                serializer.serialize_bytes(&self.encode_to_vec())
            }
        }

        impl<'de> Deserialize<'de> for $message {
            fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                Self::decode(Bytes::deserialize(deserializer)?).map_err(D::Error::custom)
            }
        }
    )*};
}

carried_by_serde!(
    aspen::BackupTotals,
    aspen::Request,
    aspen::Reply,
    aspen::RestoreReport,
    etcdserverpb::RangeRequest,
    etcdserverpb::RangeResponse,
    etcdserverpb::RequestOp,
    etcdserverpb::ResponseOp,
    mvccpb::Event
);
