//! Connections for the control plane, which manages nodes and the cluster. The transport authenticates these
//! connections and hands them to the control plane, but does not read from them.
//!
//! # Invariants
//!
//! - Only members get such a connection. Both the peer's key and its opening hello message are checked.
//! - A failure of such a connection never marks the member as unreachable, and closes no other connection.

use aspen_model::NodeId;
use futures::future::BoxFuture;
use iroh::endpoint::{Connection, VarInt};
use tokio::sync::mpsc;

use super::dialer::Dialer;
use super::errors::DialFailure;
use super::links::ConnectionClass;
use crate::network::address_book::AddressBook;
use crate::ticket::node::public_key;

/// An authenticated connection with a member. It is closed when this is dropped.
#[derive(Debug)]
pub struct ControlConnection {
    /// The ID of the member at the other end.
    pub peer: NodeId,
    /// The QUIC connection. Its opening hello exchange is already complete.
    pub connection: Connection,
}

impl ControlConnection {
    /// Opens a control plane connection to the member `peer`. The dialer's usual timeouts apply.
    ///
    /// # Errors
    ///
    /// A [`DialFailure`] that says why the connection failed.
    pub fn dial(dialer: &Dialer, peer: NodeId) -> BoxFuture<'_, Result<Self, DialFailure>> {
        Box::pin(async move {
            let connection =
                dialer.connection(peer, ConnectionClass::Actor).await.map_err(|error| error.to_failure())?;
            Ok(ControlConnection { peer, connection })
        })
    }

    /// Passes an accepted connection to the control plane. If the queue is full, the connection is closed,
    /// and the member dials again.
    pub(crate) fn pass_on(
        book: &AddressBook,
        connection: Connection,
        queue: &mpsc::Sender<ControlConnection>,
    ) {
        let Some(peer) = book.admitted(&public_key(&connection.remote_id())) else { return };
        if queue.try_send(ControlConnection { peer, connection }).is_err() {
            tracing::debug!(%peer, "a control connection of node {peer} was closed: the queue is full");
        }
    }
}

impl Drop for ControlConnection {
    fn drop(&mut self) {
        self.connection.close(VarInt::from_u32(0), b"the session ended");
    }
}
