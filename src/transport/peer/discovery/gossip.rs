//! Gossip: asks the known members which other nodes belong to the cluster, and at which addresses. It covers
//! three cases.
//!
//! First, a node that was down does not know which nodes joined meanwhile. Normally it learns that from the
//! log. But if one of the new nodes is now the leader, this node would reject it as unknown, and never get
//! the log. So this node asks the known members whenever an unknown node calls or must be dialed. It uses
//! their answers until its own log has a membership that is at least as new. An answer can only admit nodes:
//! a member that is missing from it stays admitted.
//!
//! Second, the members are asked if a node does not answer at its known addresses. If two nodes have both
//! changed addresses, neither can reach the other, but each has announced itself to the remaining nodes. The
//! addresses in an answer are only hints, because the handshake proves which node is there.
//!
//! Third, a new node knows only the member whose ticket it was given, so it may reject the leader as unknown.
//! The new node cannot ask that member for the membership, because the member does not admit it yet. So the
//! leader asks the other members to send the membership to the new node.
//!
//! # Invariants
//!
//! - Only admitted nodes are asked, and only their answers are used. If a peer is known only from the
//!   settings, its answer is used only while this node knows of no cluster.
//! - Any number of unknown callers and unreachable nodes cause at most one round of queries per
//!   [`limits::VOUCHING_INTERVAL_MS`].

use std::time::Duration;

use aspen_membership::members::Members;
use aspen_model::{NodeInfo, Peer, limits};
use aspen_store::types::StoredMembership;
use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use iroh::endpoint::{Connection, VarInt};

use crate::peer::connection::call::{Callee, call};
use crate::peer::connection::dialer::Dialer;
use crate::ticket::node::public_key;
use crate::wire::messages::{ALPN_RAFT, AskMembers, GossipTo, ReportMembers};

/// Asks other nodes for the cluster's membership, and answers their queries.
#[derive(Clone)]
pub struct Gossip {
    dialer: Dialer,
}

impl Gossip {
    /// Creates a `Gossip` that sends over the connections of `dialer`.
    pub fn new(dialer: Dialer) -> Self {
        Self { dialer }
    }

    /// Queries the members for the cluster's membership and addresses, each time that
    /// `AddressBook::have_members_asked` requests it. The future never completes.
    pub fn ask_members(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            loop {
                self.dialer.endpoint.book.members_are_to_be_asked().await;
                self.ask_who_belongs().await;
                tokio::time::sleep(Duration::from_millis(limits::VOUCHING_INTERVAL_MS)).await;
            }
        })
    }

    /// Returns `membership` with up-to-date addresses. Each other node gets the addresses from its last hello
    /// message, if there was one, and this node gets its current addresses.
    pub(crate) fn members_where_they_are(&self, membership: &StoredMembership) -> Members {
        let mut members = Members::of(membership);
        for (node_id, info) in &mut members.nodes {
            let heard = match *node_id == self.dialer.endpoint.node_id() {
                true => Some(self.dialer.endpoint.own_peer().info),
                false => self.dialer.endpoint.book.heard_of(*node_id),
            };
            if let Some(heard) = heard.filter(|heard| heard.public_key == info.public_key) {
                *info = heard;
            }
        }
        members
    }

    /// Asks each member once for the cluster's membership, and records the answers in the address book. Skips
    /// members that are known to be unreachable, and ignores late answers.
    async fn ask_who_belongs(&self) {
        let limit = self.dialer.endpoint.timeouts.connect + self.dialer.endpoint.timeouts.rpc;
        let is_lost = |peer: &Peer| {
            self.dialer.last_error(peer.node_id).is_some() && !self.dialer.is_connected(peer.info.public_key)
        };
        let members = self.dialer.endpoint.book.members().into_iter();
        let members = members
            .filter(|node_id| self.dialer.endpoint.book.lookup(*node_id).is_some_and(|it| !is_lost(&it)));
        let answers = members.map(|node_id| async move {
            let member = self.dialer.callee(node_id);
            match call(member, limit, |client| async move { client.rpc(AskMembers).await }).await {
                Ok(members) => {
                    let infos: Vec<NodeInfo> = members.nodes.values().cloned().collect();
                    self.dialer.endpoint.book.vouched(node_id, members);
                    for info in infos {
                        self.dialer.endpoint.book.note_unverified(&info.public_key, info.addresses);
                    }
                }
                Err(_) => {
                    tracing::debug!(peer = %node_id, "node {node_id} did not report its membership");
                }
            }
        });
        futures::future::join_all(answers).await;
    }

    /// Asks the other members to send the membership to `newcomer`, a new node that has rejected this node as
    /// unknown. Returns whether any of them succeeded. All members are asked, because the new node accepts
    /// connections only from the member whose ticket it was given.
    pub(crate) async fn ask_members_to_gossip(&self, newcomer: &Peer) -> bool {
        let others =
            self.dialer.endpoint.book.members().into_iter().filter(|node_id| *node_id != newcomer.node_id);
        // Allow time for two dials: this node may have to dial the member, which then dials the new node.
        let limit = 2 * self.dialer.endpoint.timeouts.connect + self.dialer.endpoint.timeouts.rpc;
        let sent = others.map(|node_id| async move {
            let member = self.dialer.callee(node_id);
            let request = GossipTo(newcomer.clone());
            call(member, limit, |client| async move { client.rpc(request).await }).await.unwrap_or(false)
        });
        sent.collect::<FuturesUnordered<_>>().any(async |sent| sent).await
    }

    /// Sends `members` to `newcomer`, a node that is about to be added, and returns whether that succeeded.
    /// It succeeds only if the new node accepts connections from this node. The connection is closed
    /// afterwards, because the new node is not a member yet, and so may not stay connected.
    pub(crate) async fn gossip_to(&self, newcomer: &Peer, members: Members) -> bool {
        let limit = self.dialer.endpoint.timeouts.connect;
        let sent = tokio::time::timeout(limit, async {
            let addr = self.dialer.endpoint.addr_with_known(&newcomer.info)?;
            let connection = self.dialer.endpoint.gate.connect(addr, ALPN_RAFT).await.ok()?;
            self.dialer.exchange_hellos(&connection, newcomer.node_id).await.ok()?;
            let sent = report_members(&connection, limit, members).await;
            connection.close(VarInt::from_u32(0), b"told");
            sent
        });
        matches!(sent.await, Ok(Some(())))
    }

    /// Sends the membership to a node that this leader is about to add. That node may know no other member.
    /// It needs the list to accept the next leader, in case this leader dies before replicating the log to
    /// it.
    pub(crate) async fn send_members(&self, connection: Connection) {
        let mut members = self.dialer.endpoint.book.logged_members();
        let own = self.dialer.endpoint.own_peer();
        members.nodes.insert(own.node_id, own.info);
        // If this fails, the node still learns the members from the log.
        report_members(&connection, self.dialer.endpoint.timeouts.rpc, members).await;
    }

    /// Records in the address book a membership that a peer has sent unasked. It is ignored unless the peer's
    /// key is admitted.
    pub(crate) fn hear_of_members(&self, connection: &Connection, members: Members) {
        if let Some(by) = self.dialer.endpoint.book.admitted(&public_key(&connection.remote_id())) {
            self.dialer.endpoint.book.vouched(by, members);
        }
    }
}

async fn report_members(connection: &Connection, timeout: Duration, members: Members) -> Option<()> {
    let request = ReportMembers(members);
    call(Callee::Connected(connection), timeout, |client| async move { client.rpc(request).await }).await.ok()
}
