//! A node without an ID polls the names until it is an initial member, or has a join ticket.
//!
//! It waits without a timeout, because the other machines may be installed days later. The log and systemd's status say
//! what it waits for.

use std::collections::{BTreeMap, BTreeSet};
use std::future::ready;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use aspen_model::NodeId;
use aspen_raft::service::membership::bootstrap_status::BootstrapStatus;
use aspen_store::metadata::Metadata;
use aspen_store::metadata::roster::Roster;
use aspen_transport::bootstrap::by_name::caller::Caller;
use aspen_transport::bootstrap::by_name::server::NameServer;
use aspen_transport::bootstrap::by_name::waiting_port::WaitingPort;
use aspen_transport::bootstrap::by_name::{Answer, Request};
use aspen_transport::ticket::join::JoinTicket;
use aspen_transport::{BindError, LinkTimeouts};

use super::{NAMES_POLL_INTERVAL_MS, poll};
use crate::declaration::InitialCluster;
use crate::identity::Identity;
use aspen_membership::bootstrap::by_name::{Decision, Existing, decide, disagreeing};

/// Time for which a node believes that a name leads to it, after another node reached it under that name. It is longer
/// than the pause between two polls of a member.
pub(super) const DIALED_AS_VALID_MS: u64 = 20_000;

/// Why a node found no cluster.
#[derive(Debug, thiserror::Error)]
pub enum NewcomerError {
    /// The peer port.
    #[error(transparent)]
    Bind(#[from] BindError),
    /// iroh closed the endpoint.
    #[error(
        "the peer port closed while the node waited for its cluster. Check that the machine still has the address in iroh_addr"
    )]
    PortClosed,
    /// The outcome could not be stored.
    #[error(transparent)]
    Metadata(#[from] aspen_store::metadata::MetadataError),
}

/// A node whose metadata has no ID.
pub(crate) struct Newcomer<'a> {
    pub cluster: &'a InitialCluster,
    pub identity: &'a Identity,
    pub bind_addr: std::net::SocketAddr,
    pub timeouts: LinkTimeouts,
    pub status: BootstrapStatus,
}

/// When other nodes last reached this one under each name.
type DialedAs = Arc<Mutex<BTreeMap<String, Instant>>>;

impl Newcomer<'_> {
    /// Waits, and then stores the node's ID among the initial members, or its join ticket.
    pub(crate) async fn settle(&self, metadata: Metadata) -> Result<(), NewcomerError> {
        let (key, secret) = (self.identity.secret_key().clone(), self.cluster.secret.clone());
        let port = WaitingPort::bind(key, self.bind_addr, &self.timeouts, secret).await?;
        tracing::info!("this node is new, and looks for its cluster at {}", self.cluster.texts().join(", "));
        let dialed_as = DialedAs::default();
        let settled = tokio::select! {
            settled = self.wait(&port.caller, &dialed_as) => Ok(settled),
            () = port.serve(self.server(dialed_as.clone())) => Err(NewcomerError::PortClosed),
        };
        port.close().await;
        match settled? {
            (Some(node_id), roster) => {
                metadata.name_initial_member(node_id, &roster)?;
                tracing::info!(
                    "all listed nodes are new, so this one bootstraps a cluster with them as node {node_id}"
                );
            }
            (None, roster) => metadata.change_roster(|stored| *stored = roster)?,
        }
        Ok(())
    }

    fn server(&self, dialed_as: DialedAs) -> NameServer {
        let (standing, names) = (self.cluster.standing(None), self.cluster.texts());
        NameServer::new(self.cluster.secret.clone(), move |_, request| {
            let Request::Standing { dialed } = request else {
                return ready(Answer::Refused("it is not a member".to_owned()));
            };
            if let Some(name) = dialed.filter(|name| names.contains(name)) {
                dialed_as
                    .lock()
                    .expect("no code panics while it holds this lock")
                    .insert(name, Instant::now());
            }
            ready(Answer::Standing(standing.clone()))
        })
    }

    async fn wait(&self, caller: &Caller, dialed_as: &DialedAs) -> (Option<NodeId>, Roster) {
        let mut names = self.cluster.polled();
        loop {
            let poll = poll::all(caller, &mut names).await;
            let reason = match decide(caller.own_key(), &still_valid(dialed_as), &poll) {
                Decision::Wait(reason) => reason,
                Decision::Bootstrap(..) if !self.cluster.may_bootstrap => {
                    "no listed node has a cluster, and bootstrap is \"manual\"".to_owned()
                }
                Decision::Bootstrap(node_id, roster) => match disagreeing(&roster, &poll) {
                    Some(name) => format!("{name} has stored different initial members, and must restart"),
                    None => return (Some(node_id), roster),
                },
                Decision::Join(existing) => match ask_for_ticket(caller, existing).await {
                    Ok(roster) => return (None, roster),
                    Err(reason) => reason,
                },
            };
            if self.status.say(&format!("waiting for its cluster: {reason}")) {
                tracing::warn!("waiting for its cluster: {reason}");
            }
            tokio::time::sleep(Duration::from_millis(NAMES_POLL_INTERVAL_MS)).await;
        }
    }
}

fn still_valid(dialed_as: &DialedAs) -> BTreeSet<String> {
    let mut dialed_as = dialed_as.lock().expect("no code panics while it holds this lock");
    dialed_as.retain(|_, at| at.elapsed() < Duration::from_millis(DIALED_AS_VALID_MS));
    dialed_as.keys().cloned().collect()
}

/// Asks the members in turn. Returns a roster with the ticket, or their reasons.
async fn ask_for_ticket(caller: &Caller, existing: Existing) -> Result<Roster, String> {
    let Existing { cluster_id, own_name, members, replaces } = existing;
    let request = Request::Admit { name: own_name.clone(), replaces: replaces.into_iter().collect() };
    let mut reasons = Vec::new();
    for (name, member) in &members {
        match caller.call(&member.info, request.clone()).await {
            Ok(Answer::Admitted(secret)) => {
                let ticket = JoinTicket { cluster_id, members: vec![member.clone()], secret };
                let keys = [(own_name, caller.own_key())].into();
                return Ok(Roster { keys, ticket: Some(ticket.to_string()), ..Roster::default() });
            }
            Ok(Answer::Refused(reason)) => reasons.push(format!("{name} answers: {reason}")),
            Ok(Answer::Standing(_)) => reasons.push(format!("{name} answered a different request")),
            Err(reason) => reasons.push(format!("{name} {reason}")),
        }
    }
    Err(format!("cluster {cluster_id} exists, but has not admitted this node. {}", reasons.join(". ")))
}
