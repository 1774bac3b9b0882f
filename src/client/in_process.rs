//! Connections to nodes that run inside this process. The crate `aspen` opens them as streams in memory.

use std::sync::Arc;
use std::task::{Context, Poll};
use std::{fmt, io};

use aspen_model::json::HealthForm;
use hyper::Uri;
use hyper_util::rt::TokioIo;
use tokio::io::DuplexStream;
use tower::{BoxError, Service};

use crate::Address;
use crate::any_connector::{AnyConnector, AnyStream, Opening};

/// A node in this process, with the address by which the client knows it.
#[derive(Clone)]
pub(crate) struct EmbeddedNode {
    address: Address,
    open: Arc<dyn Fn() -> Opening + Send + Sync>,
}

impl fmt::Debug for EmbeddedNode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.address, f)
    }
}

impl EmbeddedNode {
    /// `open` opens a connection to the node.
    pub(crate) fn new<F>(address: Address, open: impl Fn() -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = io::Result<DuplexStream>> + Send + 'static,
    {
        let open = move || -> Opening {
            let stream = open();
            Box::pin(async { Ok(Box::new(TokioIo::new(stream.await?)) as Box<dyn AnyStream>) })
        };
        Self { address, open: Arc::new(open) }
    }
}

/// Returns the health of a client's own node while that takes no connections, and otherwise `None`.
#[derive(Clone)]
pub(crate) struct OwnHealth(pub(crate) Arc<dyn Fn() -> Option<HealthForm> + Send + Sync>);

impl fmt::Debug for OwnHealth {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("OwnHealth").finish_non_exhaustive()
    }
}

/// Opens the connections of a client: in memory to its embedded nodes, and over sockets to all others.
#[derive(Clone, Debug)]
pub(crate) struct MemberConnector {
    pub(crate) sockets: AnyConnector,
    pub(crate) embedded: Arc<[EmbeddedNode]>,
}

impl Service<Uri> for MemberConnector {
    type Response = Box<dyn AnyStream>;
    type Error = BoxError;
    type Future = Opening;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Opening {
        match self.embedded.iter().find(|node| uri.host() == Some(node.address.authority())) {
            Some(node) => (node.open)(),
            None => self.sockets.open(uri),
        }
    }
}
