//! Host names, and the calls of machines that find each other by them. All machines have the cluster's
//! secret.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddr};

use aspen_membership::bootstrap::by_name::{Affiliation, Polled, Reached};
use aspen_model::{NodeInfo, PublicKey, SecretHash};
use aspen_service::members::name_ticket::NameTickets;
use futures::FutureExt;
use futures::future::BoxFuture;
use madsim::time::sleep;

use super::membership::KNOCK_TIMEOUT;
use super::{Address, Door, Handlers, Network};
use crate::world::lock;

/// Where the names lead, and the processes that answer before they have a node ID.
#[derive(Default)]
pub(super) struct Names {
    leads: BTreeMap<String, Address>,
    pub newcomers: BTreeMap<Address, Newcomer>,
}

#[derive(Default)]
pub(super) struct Newcomer {
    affiliation: Option<Affiliation>,
    /// The names under which others have reached it since its last poll.
    dialed: BTreeSet<String>,
}

/// A name, the key that claims it, the keys that were recorded under it, and the secret of the ticket.
type Claim = (String, PublicKey, Vec<PublicKey>, SecretHash);

impl Network {
    /// Lets a name lead to a machine.
    pub fn point(&self, name: &str, to: Address) {
        lock(&self.0.names).leads.insert(name.to_owned(), to);
    }

    /// The key of the machine that a name leads to.
    pub fn key_named(&self, name: &str) -> Option<PublicKey> {
        let address = lock(&self.0.names).leads.get(name).copied()?;
        Some(self.key_at(address))
    }

    /// The addresses that a key's owner announces. They change with the name that leads to it.
    pub fn announced_by(&self, key: PublicKey) -> Vec<SocketAddr> {
        let leads = lock(&self.0.names).leads.clone();
        let ports = (1..).zip(leads.into_values()).filter(|(_, address)| self.key_at(*address) == key);
        ports.map(|(port, _)| SocketAddr::new(Ipv4Addr::LOCALHOST.into(), port)).collect()
    }

    /// Has a process without a node ID answer with an affiliation, or turn its callers away.
    pub fn answer_with(&self, own: Address, affiliation: Option<Affiliation>) {
        lock(&self.0.names).newcomers.entry(own).or_default().affiliation = affiliation;
    }

    /// The names under which others have reached that process since the last call.
    pub fn take_dialed(&self, own: Address) -> BTreeSet<String> {
        let mut names = lock(&self.0.names);
        names.newcomers.get_mut(&own).map(|it| std::mem::take(&mut it.dialed)).unwrap_or_default()
    }

    /// Asks the node at a name for its affiliation.
    pub async fn poll_name(&self, own: Address, name: String) -> Polled {
        let to = lock(&self.0.names).leads.get(&name).copied();
        let reached = match to {
            Some(to) if self.key_at(to) == self.key_at(own) => Reached::Own,
            Some(to) => match self.affiliation(own, to, &name).await {
                Some(affiliation) => Reached::Other(
                    NodeInfo { public_key: self.key_at(to), ..NodeInfo::default() },
                    affiliation,
                ),
                None => Reached::Failed("does not answer".to_owned()),
            },
            None => Reached::Failed("does not resolve".to_owned()),
        };
        (name, vec![reached])
    }

    async fn affiliation(&self, own: Address, to: Address, name: &str) -> Option<Affiliation> {
        if !self.hop(own, to).await || !self.is_up(to) {
            sleep(self.0.timeouts.connect).await;
            return None;
        }
        if self.station(to).is_some() {
            let limit = self.0.timeouts.connect;
            return self.send((own, to, Door::Open), "standing", &(), limit, serve_affiliation).await.ok()?;
        }
        let affiliation = lock(&self.0.names).newcomers.get_mut(&to).and_then(|newcomer| {
            newcomer.dialed.extend(newcomer.affiliation.as_ref().map(|_| name.to_owned()));
            newcomer.affiliation.clone()
        });
        self.hop(to, own).await.then_some(affiliation)?
    }

    /// Asks a member for a ticket.
    ///
    /// # Errors
    /// Why it gives none.
    pub async fn ask_for_ticket(&self, own: Address, member: PublicKey, claim: Claim) -> Result<(), String> {
        let to = self.route(own, &member).ok_or("does not answer")?;
        let issued = self.send((own, to, Door::Open), "ticket", &claim, KNOCK_TIMEOUT, serve_ticket).await;
        issued.map_err(|error| error.to_string())?
    }
}

impl Handlers {
    /// What answers callers by name.
    pub fn tickets(&self) -> NameTickets {
        let (cluster, services, metadata) =
            (self.cluster.clone(), self.service.clone(), self.metadata.clone());
        NameTickets { cluster, services, metadata }
    }
}

fn serve_affiliation(handlers: Handlers, (): ()) -> BoxFuture<'static, Option<Affiliation>> {
    async move { handlers.tickets().affiliation(&handlers.host.as_ref()?.settings()).await.ok() }.boxed()
}

fn serve_ticket(
    handlers: Handlers,
    (name, key, holders, hash): Claim,
) -> BoxFuture<'static, Result<(), String>> {
    async move {
        let host = handlers.host.as_ref().ok_or("it has no names")?;
        let issued = handlers.tickets().issue(&host.settings(), (name, key), holders, hash).await;
        host.declare(&handlers.metadata, &handlers.service.replica);
        issued.map_err(|refusal| refusal.to_string())
    }
    .boxed()
}
