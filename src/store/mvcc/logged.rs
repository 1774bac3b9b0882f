//! The log's own request type, which carries a write from the API's handler through the service and the log
//! to the state machine.
//!
//! Programs that use the client library construct [`Request`], so it can get no new field and no new
//! operation. Both go into the [`Trailer`], which is encoded after the request, under protobuf field numbers
//! that `Request` reserves. An empty trailer has no bytes.

use std::ops::Range;

use aspen_model::request::Op;
use aspen_model::{Author, Client, ClusterVersion, KvError, Noop, Request};
use bytes::Bytes;
use prost::Message;

use super::declared::Item;

/// The protobuf field numbers that `Request` reserves for [`Trailer`].
pub(super) const TRAILER_FIELDS: Range<u32> = 32..100;

/// The fields that members append to a request in the log. They are stored on disk, and must stay stable.
#[derive(Clone, PartialEq, Message)]
pub struct Trailer {
    /// When the leader proposed the request, in milliseconds since 1970 and with a precision of one second.
    /// New revisions are stamped with this time until a request carries a later time. Only the leader sets
    /// this field, and only on the first requests of each second.
    #[prost(uint64, tag = "32")]
    pub proposed_at_ms: u64,
    /// The request's encoded length before compression, or zero if no value is compressed. If this field is
    /// not zero, each non-empty value that the request writes begins with a tag that says whether that value
    /// is compressed. Only the member that accepts the request sets this field.
    #[prost(uint64, tag = "33")]
    pub original_bytes: u64,
    /// A random number that distinguishes two histories of the log. A leader whose disk was rolled back may
    /// use the same term again. This number makes its first request differ from the one that it logged before
    /// the rollback, so the histories get different hashes (`lineage.rs`). The leader sets it together with
    /// `proposed_at_ms`, from cluster version 5 on.
    #[prost(fixed64, tag = "34")]
    pub salt: u64,
    /// The author of the revision that the request makes, as [`Author::to_bytes`] encodes it, or empty if it
    /// is unknown. The member that accepts the request sets it, from cluster version 6 on.
    #[prost(bytes = "bytes", tag = "35")]
    pub author: Bytes,
    /// The write's operation, if it replaces a client's token. It needs cluster version 6.
    #[prost(message, optional, boxed, tag = "36")]
    pub token_rotation: Option<Box<TokenRotation>>,
    /// The items that the write records as declared if it succeeds, as [`Item::encode_all`] encodes them.
    /// Only a change of users or roles, or a `Noop`, may have any. They need cluster version 7.
    #[prost(bytes = "bytes", tag = "38")]
    pub declared: Bytes,
    /// If this is not zero, a `HistoryPurge` ends once its checkpoint may copy this many bytes of pages. Only
    /// the leader sets it, because only the leader knows the members' disks. It needs cluster version 7.
    #[prost(uint64, tag = "41")]
    pub purge_copy_max_bytes: u64,
    /// If this is not zero, the revocation of a lease deletes at most this many keys, and leaves the others
    /// to further revocations. Only the leader sets it. It needs cluster version 7.
    #[prost(uint32, tag = "42")]
    pub revoke_max_keys: u32,
    /// The write's operation, if it changes a client's permissions. It needs cluster version 7.
    #[prost(message, optional, boxed, tag = "43")]
    pub rights_change: Option<Box<RightsChange>>,
}

/// Changes a client's permissions, and keeps its credential. It is stored on disk, and must stay stable.
///
/// It names only the differences, so two administrators who change one client do not overwrite each other. Of
/// `removed` and `added`, only the roles, the permissions and `read_only` count.
#[derive(Clone, PartialEq, Message)]
pub struct RightsChange {
    /// The client's name.
    #[prost(string, tag = "1")]
    pub name: String,
    #[prost(message, required, tag = "2")]
    pub removed: Client,
    #[prost(message, required, tag = "3")]
    pub added: Client,
}

/// Replaces a client's token, and keeps its name and permissions. It is stored on disk, and must stay stable.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct TokenRotation {
    /// The client's name.
    #[prost(string, tag = "1")]
    pub name: String,
    /// The SHA-256 hash of the new token.
    #[prost(bytes = "bytes", tag = "2")]
    pub token_hash: Bytes,
}

/// A write on its way to the Raft log, or decoded from it.
#[derive(Clone, Debug, PartialEq)]
pub struct LoggedRequest {
    /// The request. If the trailer has `original_bytes`, each value begins with a tag that says whether it is
    /// compressed.
    pub request: Request,
    /// The fields that members have added to the request. They are all zero before cluster version 4.
    pub trailer: Trailer,
}

/// The kind of a write. Code that must decide something for each kind matches on this enum, so the compiler
/// finds that code when a kind is added.
#[derive(Clone, Copy, Debug)]
pub enum Operation<'a> {
    /// One of the operations that [`Request`] can hold. A write of any other kind has no `request.op`.
    Released(&'a Op),
    /// The replacement of a client's token.
    RotateToken(&'a TokenRotation),
    /// A change of a client's permissions.
    ChangeRights(&'a RightsChange),
}

impl LoggedRequest {
    /// Sets the write's author, in the form of [`Trailer::author`].
    #[must_use]
    pub fn by(mut self, author: Bytes) -> Self {
        self.trailer.author = author;
        self
    }

    /// Returns the write's operation, or `None` if it has none that this build knows.
    pub(super) fn known_operation(&self) -> Option<Operation<'_>> {
        match (&self.request.op, &self.trailer.token_rotation, &self.trailer.rights_change) {
            (Some(op), None, None) => Some(Operation::Released(op)),
            (None, Some(rotation), None) => Some(Operation::RotateToken(rotation)),
            (None, None, Some(change)) => Some(Operation::ChangeRights(change)),
            _ => None,
        }
    }

    /// Returns the write's operation.
    ///
    /// # Panics
    /// If it has none. Both [`Self::validate`] and the log's decoder refuse such a write.
    pub fn operation(&self) -> Operation<'_> {
        self.known_operation().expect("a request is validated before it is used")
    }

    /// Checks a write whose values are not compressed. The member that accepts a write calls this, and so
    /// does the leader if the write was forwarded.
    ///
    /// # Errors
    /// Those of [`Request::validate`], and [`KvError::BadRequest`] for an invalid trailer.
    pub fn validate(&self) -> Result<(), KvError> {
        let bad = |reason: &str| Err(KvError::BadRequest { reason: reason.to_owned() });
        if self.trailer.author.len() > 1 + Author::NAME_MAX_BYTES {
            return bad("the name of its author is too long");
        }
        let declared = &self.trailer.declared;
        let may_record = matches!(self.request.op, Some(Op::Auth(_) | Op::Noop(_)));
        if !(declared.is_empty() || may_record && Item::decode_all(declared).is_some()) {
            return bad("its declared users and roles are invalid");
        }
        // The session has the same rules as that of any other write.
        let validate_session = || Request { op: Some(Op::Noop(Noop {})), ..self.request.clone() }.validate();
        match self.known_operation() {
            None if self.request.op.is_some() => bad("it contains two operations"),
            Some(Operation::Released(_)) | None => self.request.validate(),
            Some(Operation::RotateToken(rotation)) if rotation.token_hash.len() != 32 => {
                bad("the hash of a token must have 32 bytes")
            }
            Some(Operation::RotateToken(_)) => validate_session(),
            Some(Operation::ChangeRights(RightsChange { removed, added, .. })) => {
                removed.validate_rights()?;
                added.validate_rights()?;
                validate_session()
            }
        }
    }

    /// The lowest cluster version at which this request may be logged.
    pub fn needs(&self) -> ClusterVersion {
        let Trailer {
            proposed_at_ms,
            original_bytes,
            salt,
            author,
            token_rotation,
            declared,
            purge_copy_max_bytes,
            revoke_max_keys,
            rights_change,
        } = &self.trailer;
        let of_trailer = match (proposed_at_ms, original_bytes, salt) {
            _ if !declared.is_empty() || *purge_copy_max_bytes != 0 || *revoke_max_keys != 0 => {
                ClusterVersion::SEVENTH
            }
            _ if rights_change.is_some() => ClusterVersion::SEVENTH,
            _ if !author.is_empty() || token_rotation.is_some() => ClusterVersion::SIXTH,
            (0, 0, 0) => ClusterVersion::FIRST,
            (_, _, 0) => ClusterVersion::FOURTH,
            _ => ClusterVersion::FIFTH,
        };
        self.request.needs().max(of_trailer)
    }
}

impl From<Request> for LoggedRequest {
    fn from(request: Request) -> Self {
        Self { request, trailer: Trailer::default() }
    }
}

impl From<TokenRotation> for LoggedRequest {
    fn from(rotation: TokenRotation) -> Self {
        let trailer = Trailer { token_rotation: Some(Box::new(rotation)), ..Trailer::default() };
        Self { request: Request::default(), trailer }
    }
}

impl From<RightsChange> for LoggedRequest {
    fn from(change: RightsChange) -> Self {
        let trailer = Trailer { rights_change: Some(Box::new(change)), ..Trailer::default() };
        Self { request: Request::default(), trailer }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mvcc::encoding::{decode_request, encode_with};

    fn rotation() -> LoggedRequest {
        TokenRotation { name: "a".to_owned(), token_hash: vec![7; 32].into() }.into()
    }

    #[test]
    fn authors_and_rotations_are_stable_and_need_version_6() {
        let put = LoggedRequest::from(Request::put("k", "v")).by(Bytes::from_static(b"\x01web"));
        let put_bytes = [&[0x1a, 6, 0x0a, 1, b'k', 0x12, 1, b'v', 0x9a, 2, 4, 1][..], b"web"].concat();
        let rotation_bytes = [&[0xa2, 2, 37, 0x0a, 1, b'a', 0x12, 32][..], &[7; 32]].concat();
        for (logged, bytes) in [(put, put_bytes), (rotation(), rotation_bytes)] {
            let proposal = encode_with(&logged.request, &logged.trailer).unwrap();
            assert_eq!(proposal.0, bytes);
            assert_eq!((logged.validate(), logged.needs()), (Ok(()), ClusterVersion::SIXTH));
            assert_eq!(decode_request(&proposal), Ok(logged));
        }
    }

    #[test]
    fn declared_items_are_stable_and_need_version_7() {
        let mut logged = LoggedRequest::from(Request::new(Op::Noop(Noop {})));
        logged.trailer.declared = Item::encode_all(&[Item::User("a".to_owned())]);
        assert_eq!(logged.trailer.encode_to_vec(), [0xb2, 2, 3, 0, 1, b'a']);
        assert_eq!((logged.validate(), logged.needs()), (Ok(()), ClusterVersion::SEVENTH));
        assert!(LoggedRequest { request: Request::put("k", "v"), ..logged.clone() }.validate().is_err());
        logged.trailer.declared.truncate(2);
        assert!(logged.validate().is_err());
    }

    #[test]
    fn limit_of_a_purge_is_stable_and_needs_version_7() {
        let mut logged = LoggedRequest::from(Request::new(aspen_model::HistoryPurge {}));
        logged.trailer.purge_copy_max_bytes = 5;
        assert_eq!(logged.trailer.encode_to_vec(), [0xc8, 2, 5]);
        assert_eq!((logged.validate(), logged.needs()), (Ok(()), ClusterVersion::SEVENTH));
    }

    #[test]
    fn limit_of_a_revocation_is_stable_and_needs_version_7() {
        let mut logged = LoggedRequest::from(Request::new(aspen_model::LeaseRevokeRequest { id: 1 }));
        logged.trailer.revoke_max_keys = 5;
        assert_eq!(logged.trailer.encode_to_vec(), [0xd0, 2, 5]);
        assert_eq!((logged.validate(), logged.needs()), (Ok(()), ClusterVersion::SEVENTH));
    }

    #[test]
    fn change_of_permissions_is_stable_and_needs_version_7() {
        let added = Client { read_only: true, ..Client::default() };
        let logged =
            LoggedRequest::from(RightsChange { name: "a".to_owned(), removed: Client::default(), added });
        let proposal = encode_with(&logged.request, &logged.trailer).unwrap();
        assert_eq!(proposal.0[..], [0xda, 2, 9, 0x0a, 1, b'a', 0x12, 0, 0x1a, 2, 0x40, 1]);
        assert_eq!((logged.validate(), logged.needs()), (Ok(()), ClusterVersion::SEVENTH));
        assert_eq!(decode_request(&proposal), Ok(logged));
    }

    #[test]
    fn a_rotation_beside_another_operation_is_refused() {
        let both = LoggedRequest { request: Request::put("k", "v"), ..rotation() };
        assert!(both.validate().is_err());
        assert!(decode_request(&encode_with(&both.request, &both.trailer).unwrap()).is_err());
    }
}
