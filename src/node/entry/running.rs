//! Carries out actions for the state machine that keeps this machine a member of its cluster
//! (`aspen_membership::entry`). This module covers the time while the node's Raft is running.

use std::future::pending;
use std::sync::Arc;

use aspen_membership::entry::names::NameRefusal;
use aspen_membership::entry::{Event, Failure, Observation, Record, Secret, Settings};
use aspen_model::status::Finding;
use aspen_model::{ClusterId, Founders, Founding, NodeId, Peer, PublicKey, Severity};
use aspen_raft::RaftHandle;
use aspen_service::members::bootstrap_status::BootstrapStatus;
use aspen_service::members::facts;
use aspen_service::members::name_ticket::NameTickets;
use aspen_service::replica::Replica;
use aspen_transport::Dialer;
use aspen_transport::peer::bootstrap::by_name::server::NameServer;
use aspen_transport::peer::bootstrap::by_name::{Answer, Request};
use aspen_transport::peer::bootstrap::static_cluster::StaticBootstrap;
use aspen_transport::ticket::join::{JoinSecret, JoinTicket};
use futures::future::join_all;
use tokio::sync::watch;

use super::{Driver, NameServers, Node, blocking};
use crate::declaration::MemberSettings;
use crate::error::NodeError;
use crate::restart::Restart;

/// The handles to a node whose Raft is running. They are used to carry out the actions that keep the node a
/// member of its cluster.
#[derive(Clone)]
pub(crate) struct Running {
    pub dialer: Dialer,
    pub raft: RaftHandle,
    pub bootstrap: StaticBootstrap,
    pub tickets: NameTickets,
    /// The status message that tells the operator what the node is waiting for before it has a cluster. It is
    /// `None` if the node may bootstrap a cluster by itself.
    pub progress: Option<BootstrapStatus>,
}

/// Drives the state machine that keeps a running node in its cluster. Runs until this future is dropped, or
/// until the state machine fails. If the state machine asks for a restart, the request is passed on to
/// `restart`.
pub(crate) async fn keep_member(
    node: Running,
    settings: watch::Receiver<MemberSettings>,
    servers: NameServers,
    ticket: Option<JoinTicket>,
    founders: Option<Founders>,
    restart: Restart,
) -> Result<(), anyhow::Error> {
    node.follow_names(&settings, &servers);
    let driver = Driver::new(Node::Running(&node, &servers), node.key(), settings);
    let ticket = driver.conceal(Secret::Given, ticket);
    match Box::pin(driver.run(Event::Started { ticket, founders })).await {
        Err(NodeError::Restart(reason)) => restart.ask(reason),
        ended => drop(ended?),
    }
    // Never return, because the supervisor treats a task as failed if it ends before the node stops.
    pending().await
}

impl Running {
    pub(super) fn replica(&self) -> &Replica {
        &self.tickets.services.replica
    }

    fn key(&self) -> PublicKey {
        self.tickets.metadata.public_key()
    }

    pub(super) async fn observe(&self, settings: &Settings, fresh: u64) -> Observation {
        let mut node = facts::observation(self.replica(), &self.tickets.metadata, settings, fresh).await;
        if !settings.names.is_empty() {
            for (key, node_id) in &node.members {
                if self.dialer.is_connected(*key) {
                    node.connected
                        .insert(*key, self.dialer.book().heard_of(*node_id).unwrap_or_default().addresses);
                }
            }
            node.connected.insert(self.key(), self.dialer.endpoint.own_peer().info.addresses);
        }
        node
    }

    pub(super) fn show(&self, message: &str) {
        if let Some(progress) = &self.progress {
            progress.set_message(message);
        }
    }

    pub(super) fn report(&self, code: &'static str, findings: Vec<Finding>) {
        for Finding { severity, message, action, .. } in self.replica().findings.set(code, findings) {
            match severity {
                Severity::Critical => tracing::error!("two clusters run: {message}; {action}"),
                _ => tracing::warn!("{message}; {action}"),
            }
        }
    }

    pub(super) async fn store(
        &self,
        record: Record,
        settings: &watch::Receiver<MemberSettings>,
    ) -> Result<(), NodeError> {
        let metadata = self.tickets.metadata.clone();
        match record {
            Record::Agreement(founding) => blocking(move || metadata.agree_to(&founding)).await?,
            Record::Roster(roster) => {
                blocking(move || metadata.change_roster(|stored| *stored = roster)).await?;
            }
            Record::Peers(admission) => admission
                .ticket
                .members
                .into_iter()
                .try_for_each(|member| self.dialer.book().declare(member))?,
            Record::Names(leads) => {
                let listed = settings.borrow().for_entry(self.key());
                let recorded = self.tickets.record(&listed, leads).await;
                recorded.map_err(|error| NodeError::Entry(Failure::NotStored(error.to_string())))?;
                self.publish_names(&settings.borrow());
            }
            Record::NotDiverged => {
                let ended = self.dialer.guard().end_divergence().await;
                ended.map_err(|error| NodeError::Entry(Failure::NotStored(error.to_string())))?;
            }
            Record::Copy => self.dialer.guard().note_copy().await,
            other => panic!("{other:?} is stored only before the start"),
        }
        Ok(())
    }

    /// Returns the nodes that this node can ask to let it join: those in `of_ticket`, and all others in the
    /// address book. `of_ticket` holds the members that the join ticket names, beginning with the one that
    /// answered most recently. Those members come first in the result, in the same order.
    pub(super) fn known_members(&self, of_ticket: &[Peer]) -> Vec<Peer> {
        let mut members = self.dialer.book().all();
        let known: Vec<PublicKey> = members.iter().map(|peer| peer.info.public_key).collect();
        members.extend(of_ticket.iter().filter(|peer| !known.contains(&peer.info.public_key)).cloned());
        let rank = |peer: &Peer| of_ticket.iter().position(|it| it.info.public_key == peer.info.public_key);
        members.sort_by_key(|peer| rank(peer).unwrap_or(usize::MAX));
        members
    }

    pub(super) async fn ask_founders(&self, others: Vec<NodeId>) -> Event {
        let asked = others
            .into_iter()
            .map(|node_id| async move { (node_id, self.bootstrap.ask_bootstrap(node_id).await) });
        let answers = join_all(asked).await.into_iter().collect();
        Event::Viewed {
            own: self.bootstrap.bootstrap_view(&self.raft).await,
            answers,
            fresh: ClusterId::random(),
        }
    }

    pub(super) async fn initialize(
        &self,
        Founding { cluster_id, founders, .. }: Founding,
    ) -> Result<(), String> {
        let known = |node_id| {
            self.dialer
                .book()
                .lookup(node_id)
                .ok_or_else(|| format!("node {node_id} is no longer a known peer"))
        };
        let others = founders.ids().filter(|node_id| *node_id != self.dialer.node_id());
        let others: Vec<Peer> = others.map(known).collect::<Result<_, _>>()?;
        let metadata = self.tickets.metadata.clone();
        blocking(move || metadata.adopt_cluster_id(cluster_id)).await.map_err(|error| error.to_string())?;
        others.iter().for_each(|peer| self.bootstrap.close_connections_to(peer));
        self.tickets.cluster.bootstrap(cluster_id, others).await.map_err(|error| error.to_string())
    }

    /// Applies the current `initial_cluster` setting, which a reload can change. It updates the host names in
    /// the address book, and replaces the `NameServer` that answers nodes calling this one by host name.
    pub(super) fn follow_names(&self, settings: &watch::Receiver<MemberSettings>, servers: &NameServers) {
        let in_force = settings.borrow().clone();
        self.resolve_names(&in_force);
        servers.send_replace(in_force.names.map(|names| {
            let node = self.clone();
            let settings = settings.clone();
            Arc::new(NameServer::new(names.secret, move |key, request| {
                let node = node.clone();
                let settings = settings.clone();
                async move {
                    let answer = node.answer(&settings, key, request).await;
                    answer.unwrap_or_else(|refusal| Answer::Refused(refusal.to_string()))
                }
            }))
        }));
    }

    async fn answer(
        &self,
        settings: &watch::Receiver<MemberSettings>,
        key: PublicKey,
        request: Request,
    ) -> Result<Answer, NameRefusal> {
        let listed = settings.borrow().for_entry(self.key());
        let Request::Admit { name, replaces } = request else {
            return self.tickets.affiliation(&listed).await.map(Answer::Affiliation);
        };
        let secret = JoinSecret::random();
        self.tickets.issue(&listed, (name, key), replaces, secret.hash()).await?;
        self.publish_names(&settings.borrow());
        Ok(Answer::Admitted(secret))
    }

    /// Publishes which member is at each host name in `initial_cluster`, as recorded in this node's metadata.
    /// The mapping from host names to public keys goes into this node's reports to the leader, and into the
    /// transport's address book.
    fn publish_names(&self, settings: &MemberSettings) {
        settings.declare(&self.tickets.metadata, self.replica());
        self.resolve_names(settings);
    }

    /// Tells the address book which host name in `initial_cluster` belongs to which member, so that the
    /// transport can resolve the name to find the member's new addresses.
    fn resolve_names(&self, settings: &MemberSettings) {
        let keys = self.tickets.metadata.roster().keys;
        for name in settings.names.iter().flat_map(|listed| &listed.names) {
            if let Some(key) = keys.get(&name.to_string()) {
                self.dialer.book().set_host_names(*key, std::slice::from_ref(name));
            }
        }
    }
}
