//! Learning from the members that this node knows who else belongs to the cluster, and where they are.
//!
//! A node that was away does not know who joined meanwhile: its own log will tell, but if a newcomer leads
//! now, it is the newcomer who sends that log, and would never be let in. So when somebody unknown calls,
//! or is to be called, the known members are asked. Their answers count until the own log is as new. An answer
//! only ever lets somebody in: a member that is missing in it stays.
//!
//! They are asked as well when a node does not answer where it was: of two nodes that have moved, each has
//! told those that stayed. What they answer is only a place to look: who is there shows by its key.
//!
//! A new node knows the one member whose ticket it was given, and no members that it could ask. That member does
//! not let it in yet either. So when the leader is turned away by a new node, it asks the other members to tell
//! that node who belongs to the cluster.
//!
//! # Invariants
//! - Only nodes that are let in themselves are asked, and believed. Of these, a declared peer is believed only by a
//!   node that knows of no cluster yet.
//! - Strangers and lost nodes cause one round of questions in [`limits::VOUCHING_INTERVAL_MS`], however
//!   many they are.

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
use crate::ticket::node::{endpoint_addr, public_key};
use crate::wire::messages::{ALPN_RAFT, AskMembers, TellMembers, VouchTo, connect};

/// Asks and answers who belongs to the cluster.
#[derive(Clone)]
pub struct Gossip {
    dialer: Dialer,
}

impl Gossip {
    /// Gossips over this node's connections.
    pub fn new(dialer: Dialer) -> Self {
        Self { dialer }
    }

    /// Asks whenever there is a reason to. It never ends.
    pub fn ask_members(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            loop {
                self.dialer.endpoint.book.members_are_to_be_asked().await;
                self.ask_who_belongs().await;
                tokio::time::sleep(Duration::from_millis(limits::VOUCHING_INTERVAL_MS)).await;
            }
        })
    }

    /// A membership with what its nodes have said since about where they are.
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

    /// Asks all members once that can be reached as far as is known. Those that do not answer in time are
    /// left out.
    async fn ask_who_belongs(&self) {
        let limit = self.dialer.endpoint.timeouts.connect + self.dialer.endpoint.timeouts.rpc;
        let is_lost = |peer: &Peer| {
            self.dialer.last_error(peer.node_id).is_some()
                && self.dialer.connections_of(peer.info.public_key).is_empty()
        };
        let members = self.dialer.endpoint.book.members().into_iter();
        let members = members
            .filter(|node_id| self.dialer.endpoint.book.lookup(*node_id).is_some_and(|it| !is_lost(&it)));
        let answers = members.map(|node_id| async move {
            let member = self.dialer.callee(node_id);
            match call(member, limit, |client| async move { client.rpc(AskMembers).await }).await {
                Ok(members) => {
                    let places: Vec<NodeInfo> = members.nodes.values().cloned().collect();
                    self.dialer.endpoint.book.vouched(node_id, members);
                    for info in places {
                        self.dialer.endpoint.book.told_of(&info.public_key, info.addresses);
                    }
                }
                Err(_) => {
                    tracing::debug!(peer = %node_id, "node {node_id} did not report its membership");
                }
            }
        });
        futures::future::join_all(answers).await;
    }

    /// Has another member tell a new node, which turned this one away, who belongs to the cluster. Returns whether
    /// one did: the new node was given its ticket.
    pub(crate) async fn have_vouched_for_members(&self, newcomer: &Peer) -> bool {
        let others =
            self.dialer.endpoint.book.members().into_iter().filter(|node_id| *node_id != newcomer.node_id);
        // This node may have to dial the member, which then dials the new node.
        let limit = 2 * self.dialer.endpoint.timeouts.connect + self.dialer.endpoint.timeouts.rpc;
        let told = others.map(|node_id| async move {
            let (member, request) = (self.dialer.callee(node_id), VouchTo(newcomer.clone()));
            call(member, limit, |client| async move { client.rpc(request).await }).await.unwrap_or(false)
        });
        told.collect::<FuturesUnordered<_>>().any(async |told| told).await
    }

    /// Tells a new node who belongs to the cluster, if it lets this one in. The connection is of no other use: this
    /// node does not let the new one in before it is a member.
    pub(crate) async fn vouch_to(&self, newcomer: &Peer, members: Members) -> bool {
        let limit = self.dialer.endpoint.timeouts.connect;
        let told = tokio::time::timeout(limit, async {
            let addr = endpoint_addr(&self.dialer.endpoint.dialable(&newcomer.info))?;
            let connection = connect(&self.dialer.endpoint.iroh, addr, ALPN_RAFT).await.ok()?;
            self.dialer.exchange_hellos(&connection, newcomer.node_id).await.ok()?;
            let told = tell_members(&connection, limit, members).await;
            connection.close(VarInt::from_u32(0), b"told");
            told
        });
        matches!(told.await, Ok(Some(())))
    }

    /// Sends the membership to a node that is about to be added. It may know only this leader, and must admit the next one
    /// if this one dies before the log has arrived.
    pub(crate) async fn send_members(&self, connection: Connection) {
        let (mut members, own) =
            (self.dialer.endpoint.book.logged_members(), self.dialer.endpoint.own_peer());
        members.nodes.insert(own.node_id, own.info);
        // If this fails, the node still learns the members from the log.
        tell_members(&connection, self.dialer.endpoint.timeouts.rpc, members).await;
    }

    /// Another node tells unasked who belongs to the cluster.
    pub(crate) fn hear_of_members(&self, connection: &Connection, members: Members) {
        if let Some(by) = self.dialer.endpoint.book.admitted(&public_key(&connection.remote_id())) {
            self.dialer.endpoint.book.vouched(by, members);
        }
    }
}

async fn tell_members(connection: &Connection, timeout: Duration, members: Members) -> Option<()> {
    let request = TellMembers(members);
    call(Callee::Connected(connection), timeout, |client| async move { client.rpc(request).await }).await.ok()
}
