//! The handle by which a program uses and stops its node.

use std::sync::Arc;
use std::{fmt, io};

use aspen_client::KvClient;
use aspen_model::Peer;
use tokio::io::DuplexStream;

use super::error::Error;
use super::farewell;
use super::life::Life;
use super::private_dir::RemoveOnDrop;

/// A node that runs inside this program.
///
/// Dropping the handle stops the node, but does not wait for that. Before the program exits, await
/// [`Self::stop`], so that a leader can hand over its leadership. Every future of the handle may be dropped
/// at any `await`.
#[must_use = "dropping the handle stops the node"]
pub struct BootstrapHandle {
    pub(crate) life: Arc<Life>,
    client: KvClient,
    /// The temporary directory of a lone node in memory.
    own_dir: Option<RemoveOnDrop>,
}

impl BootstrapHandle {
    pub(super) fn new(life: Arc<Life>, own_dir: Option<RemoveOnDrop>) -> Self {
        let (node, asked) = (life.clone(), life.clone());
        let client =
            KvClient::of_own_node(move || connect(node.clone()), move || asked.health_without_ports());
        Self { life, client, own_dir }
    }

    /// A client of this node, which is cheap to clone. It needs no port and no token, and has all
    /// permissions.
    ///
    /// It reaches the cluster only through this node, and keeps working after the node has healed. Once the
    /// node has ended, its calls, locks and mirrors fail with the code `node_ended`. A new start has a new
    /// client. On a removed member they fail with `removed`, and do not wait as they do through an outage.
    pub fn client(&self) -> &KvClient {
        &self.client
    }

    /// Waits until the node's ports are open, and returns its ID, its public key and its addresses:
    /// `info.addresses` are those of the peer port, and `info.http_addr` is the client port, if there is one.
    ///
    /// A node that heals gets a new ID, and chooses a port of 0 again.
    ///
    /// # Errors
    ///
    /// If the node has ended.
    pub async fn addresses(&self) -> Result<Peer, Error> {
        Ok(self.life.ports().await?.peer)
    }

    /// Waits until the node is a member of a cluster with a leader, has caught up, and has answered a
    /// linearizable read. There is no time limit, and [`Self::standing`] says what the node waits for.
    ///
    /// # Errors
    ///
    /// If the node has ended, or was [removed](super::ErrorKind::Removed).
    pub async fn ready(&self) -> Result<(), Error> {
        self.life.ready().await
    }

    /// Stops the node, and waits until it has given back its threads, ports, files and memory. A leader first
    /// hands over its leadership. The node stays a member of its cluster.
    ///
    /// Before that, it waits up to 3 s for the revocations that dropping a lock, a lease or a registration of
    /// [`Self::client`] has begun. It revokes nothing that the program still holds.
    ///
    /// # Errors
    ///
    /// If the node had failed, or is [stuck](super::ErrorKind::Stuck).
    pub async fn stop(&self) -> Result<(), Error> {
        self.life.ask_to_stop_after(self.client.revocations());
        let ended = self.ended().await;
        self.own_dir.iter().for_each(RemoveOnDrop::remove);
        ended
    }

    /// Waits until the node has ended. A node that fails stops serving at once, and leaves the program
    /// running, so await this beside the program's own work. A node that heals does not end.
    ///
    /// # Errors
    ///
    /// The reason, unless the program has stopped the node.
    pub async fn ended(&self) -> Result<(), Error> {
        self.life.ended().await
    }
}

async fn connect(life: Arc<Life>) -> io::Result<DuplexStream> {
    match life.reason_of_end() {
        Some(reason) => Ok(farewell::connect(&reason)),
        None => life.connect().await,
    }
}

impl Drop for BootstrapHandle {
    fn drop(&mut self) {
        self.life.ask_to_stop();
    }
}

impl fmt::Debug for BootstrapHandle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("BootstrapHandle").field("data_dir", &self.life.data_dir).finish_non_exhaustive()
    }
}
