//! Real nodes for the tests of a program. A [`Cluster`] runs inside the test's process, on loopback, with its
//! data in a temporary directory. Any number of tests may run at once, each with a cluster of its own.
//!
//! ```
//! use aspen_embedded::testing::Cluster;
//!
//! # #[tokio::main]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let mut cluster = Cluster::start(3).await?;
//! let client = cluster.client().clone();
//! cluster.stop_member(1).await?;
//! client.put("greeting", "hello").await?;
//!
//! cluster.start_member(1).await?;
//! assert!(cluster.member(1).client().get("greeting").await?.is_some());
//! # Ok(())
//! # }
//! ```

use std::sync::{Arc, Mutex, PoisonError};

use aspen_access::open_files;
use aspen_access::peer_uid::{SocketOwner, ensure_tcp_users_are_known, is_operator};
use aspen_client::KvClient;
use aspen_model::{NodeId, NodeInfo, Peer};
use aspen_node::identity;
use aspen_transport::ticket::node::NodeTicket;
use futures::future::try_join_all;

use crate::bootstrap::private_dir::{PrivateDir, RemoveOnDrop};
use crate::bootstrap::{BootstrapHandle, Builder, Error, ErrorKind, Life};

/// A cluster for one test. Its members have the IDs 1, 2, 3 and so on, and all of them vote. They have the
/// `network_profile` `wan`, so a new election takes some seconds.
///
/// Dropping the cluster stops its members, blocks for the moment that they need to end, and removes their
/// data.
#[derive(Debug)]
#[must_use = "dropping the cluster stops its members"]
pub struct Cluster {
    members: Vec<Member>,
    client: KvClient,
    _dir: RemoveOnDrop,
}

#[derive(derive_more::Debug)]
struct Member {
    builder: Builder,
    /// The member's ID, its key, and its addresses at its last start.
    peer: Peer,
    handle: BootstrapHandle,
    /// The member's last start, through which the cluster's client connects.
    #[debug(skip)]
    current: Arc<Mutex<Arc<Life>>>,
}

// Tests rely on these traits, and a new private field or local variable could remove them.
const _: () = {
    const fn is_shareable<T: Send + Sync + Unpin>() {}
    is_shareable::<Cluster>();
    let _futures_are_send = |one: &'static mut Cluster, other: &'static mut Cluster| -> Box<dyn Send> {
        Box::new((Cluster::start(1), one.stop_member(1), other.start_member(1)))
    };
};

impl Cluster {
    /// Starts `count` members, usually one or three, and waits until all of them are ready.
    ///
    /// Unlike an ordinary embedded node, this raises the process's soft limit of open files to its hard
    /// limit. The usual limit of 1,024 is too low for many clusters at once.
    ///
    /// # Errors
    ///
    /// If `count` is 0, or a member cannot start.
    pub async fn start(count: u64) -> Result<Self, Error> {
        Self::start_with(count, |member| member).await
    }

    /// Like [`Self::start`], but `configure` changes the settings of each member. For example,
    /// `|member| member.set("http_addr", "127.0.0.1:0")` gives each a client port, whose address
    /// [`BootstrapHandle::addresses`] returns. If the system cannot tell the test's Unix user from others, as
    /// on macOS, such a port has `open_to_local_users`.
    ///
    /// # Errors
    ///
    /// If `count` is 0, a setting is invalid, or a member cannot start.
    pub async fn start_with(count: u64, configure: impl Fn(Builder) -> Builder) -> Result<Self, Error> {
        if count == 0 {
            return Err(Error::new(ErrorKind::InvalidSettings, "a cluster needs at least one member"));
        }
        open_files::raise_limit();
        let dir = RemoveOnDrop(PrivateDir::create()?);
        let (builders, mut peers): (Vec<_>, Vec<_>) =
            (1..=count).map(|id| declare(&dir.0, NodeId(id))).collect::<Result<_, _>>()?;
        let mut members = Vec::new();
        let mut client = KvClient::builder();
        let is_open = !is_own_user_recognized().await;
        for (index, builder) in builders.into_iter().enumerate() {
            let mut builder = configure(builder.set("open_to_local_users", is_open));
            let handle = start_among(&mut builder, &peers).await?;
            peers[index] = handle.addresses().await?;
            let current = Arc::new(Mutex::new(handle.life.clone()));
            members.push(Member { builder, peer: peers[index].clone(), handle, current: current.clone() });
            client = client
                .in_process(move || current.lock().unwrap_or_else(PoisonError::into_inner).clone().connect());
        }
        // Await all members at once, because one that has failed may keep the others from becoming ready.
        try_join_all(members.iter().map(|member| member.handle.ready())).await?;
        Ok(Self {
            members,
            client: client.build().expect("the client has addresses, and reads no file"),
            _dir: dir,
        })
    }

    /// A client that fails over between the members, and keeps working after they were stopped and started.
    pub fn client(&self) -> &KvClient {
        &self.client
    }

    /// The handle of the last start of member `id`. Its client talks only to that member.
    ///
    /// # Panics
    ///
    /// If there is no member `id`.
    pub fn member(&self, id: u64) -> &BootstrapHandle {
        &self.members[self.index_of(id)].handle
    }

    /// Stops member `id`, which keeps its data. A leader first hands over its leadership.
    ///
    /// # Errors
    ///
    /// As for [`BootstrapHandle::stop`].
    ///
    /// # Panics
    ///
    /// If there is no member `id`.
    pub async fn stop_member(&mut self, id: u64) -> Result<(), Error> {
        self.member(id).stop().await
    }

    /// Starts member `id` again, unless it runs. This does not wait until the member is ready, because that
    /// needs a majority. If the member has a client port, it gets the same one.
    ///
    /// # Errors
    ///
    /// As for [`Builder::start`].
    ///
    /// # Panics
    ///
    /// If there is no member `id`.
    pub async fn start_member(&mut self, id: u64) -> Result<(), Error> {
        let index = self.index_of(id);
        let peers: Vec<Peer> = self.members.iter().map(|member| member.peer.clone()).collect();
        let member = &mut self.members[index];
        if member.handle.life.is_running() {
            return Ok(());
        }
        let handle = start_among(&mut member.builder, &peers).await?;
        member.peer = handle.addresses().await?;
        *member.current.lock().unwrap_or_else(PoisonError::into_inner) = handle.life.clone();
        member.handle = handle;
        Ok(())
    }

    fn index_of(&self, id: u64) -> usize {
        let count = self.members.len();
        let index = usize::try_from(id).ok().filter(|id| (1..=count).contains(id));
        index.unwrap_or_else(|| panic!("there is no member {id}: the cluster has the members 1 to {count}"))
            - 1
    }
}

impl Drop for Cluster {
    /// A member that still ran would log errors about the removal of its directory. The removal cannot be
    /// left to the last member either, because the process may exit after this test.
    fn drop(&mut self) {
        self.members.iter().for_each(|member| member.handle.life.ask_to_stop_with_cluster());
        self.members.iter().for_each(|member| member.handle.life.block_until_ended());
    }
}

/// Whether a node recognizes this process's TCP connections as those of its own user. On Linux, it does not
/// if that user is `nobody`, whose ID also stands for all users outside a container.
async fn is_own_user_recognized() -> bool {
    ensure_tcp_users_are_known().is_ok() && SocketOwner::this_process().user().await.is_ok_and(is_operator)
}

/// Generates a member's key, and returns its settings and its entry for `peers`, which has no addresses yet.
fn declare(dir: &Arc<PrivateDir>, node_id: NodeId) -> Result<(Builder, Peer), Error> {
    let key_file = dir.path().join(format!("{node_id}.key"));
    let public_key = identity::keygen(&key_file).map_err(|error| Error::new(ErrorKind::Failed, error))?;
    let mut builder = Builder::on_disk(dir.path().join(node_id.to_string()))
        .set("name", format!("member-{node_id}"))
        .set("secret_key_file", key_file.display())
        .set("bootstrap", "static")
        .set("iroh_addr", "127.0.0.1:0")
        // Unoptimized members that share a few cores with other tests answer slowly. With the timeouts of a
        // local network, they would keep deposing their leaders.
        .set("network_profile", "wan")
        .set("threads", 1);
    builder.within = Some(dir.clone());
    let info = NodeInfo { public_key, addresses: Vec::new(), relay_url: None, http_addr: None };
    Ok((builder, Peer { node_id, info }))
}

/// Starts a member on a free peer port. It dials the members that run, and so tells them its new address.
/// Afterwards `builder` names the member's client port, if it has one, so that the test's clients find the
/// member after a restart.
async fn start_among(builder: &mut Builder, peers: &[Peer]) -> Result<BootstrapHandle, Error> {
    let tickets: Vec<String> = peers.iter().map(|peer| NodeTicket(peer.clone()).to_string()).collect();
    let handle = builder.clone().set("peers", tickets.join(",")).start().await?;
    if let Some(addr) = handle.addresses().await?.info.http_addr {
        *builder = builder.clone().set("http_addr", addr);
    }
    Ok(handle)
}
