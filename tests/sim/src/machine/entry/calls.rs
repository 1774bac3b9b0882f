//! The driver's actions that have an answer.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::bail;
use aspen_membership::application::{Answer, Application, ApplyCall, Decision};
use aspen_membership::bootstrap::by_name::{Polled, Reached};
use aspen_membership::entry::{Action, Event, Found, OTHERS_TIMEOUT, Observation, Probe, Secret, Ticket};
use aspen_model::{
    ClusterId, ClusterVersion, Founding, JoinCall, Joiner, NodeId, NodeInfo, Peer, PublicKey, SecretHash,
};
use aspen_service::members::{facts, markers};
use aspen_store::testing::planted::{self, Bug};
use futures::future::join_all;
use futures::stream::{FuturesUnordered, StreamExt};
use madsim::rand::random;
use madsim::time::sleep;
use uuid::Uuid;

use super::{Driver, dir};
use crate::network::Handlers;
use crate::world::lock;

impl Driver {
    pub(super) async fn call(&self, action: Action) -> anyhow::Result<Event> {
        let (network, own) = (&self.machine.site.network, self.machine.address);
        Ok(match action {
            Action::Pause(time) => {
                sleep(time).await;
                Event::Paused
            }
            Action::Observe(time) => {
                sleep(time).await;
                Event::Observed(Box::new(self.observe().await))
            }
            Action::Examine => Event::Examined(self.examine().await?),
            Action::Poll(names) => {
                if self.node.is_none() {
                    self.open_metadata()?;
                }
                Event::Polled(self.poll(names).await, network.take_dialed(own))
            }
            Action::AskForTicket { member, name, replaces } => {
                let secret = SecretHash(random());
                let claim = (name, self.host.key, replaces, secret);
                let issued = network.ask_for_ticket(own, member.public_key, claim).await;
                Event::Issued(issued.map(|()| self.keep(Secret::Issued, secret)))
            }
            Action::Join(ticket) => self.join(ticket).await?,
            Action::Probe(probe) => {
                Event::Probed(self.probe(&probe).await, markers::read(&*self.disk, dir()))
            }
            Action::Apply { member, application, ticket } => {
                Event::Answered(self.apply(&member, application, ticket).await)
            }
            Action::AskFounders(others) => {
                let asked =
                    others.into_iter().map(async |id| (id, network.ask_founder(self.station(), id).await));
                let answers = join_all(asked).await.into_iter().collect();
                let fresh = ClusterId(Uuid::from_u128(random()));
                Event::Viewed { own: self.running().bootstrap_view().await, answers, fresh }
            }
            Action::Propose(to, founding) => {
                Event::Agreed(network.propose(self.station(), to, founding).await)
            }
            Action::Bootstrap(founding) => Event::Bootstrapped(self.bootstrap(founding).await),
            other => bail!("{other:?} is not simulated"),
        })
    }

    async fn observe(&self) -> Observation {
        let (Handlers { service, metadata, .. }, network) = (self.running(), &self.machine.site.network);
        let mut node =
            facts::observation(&service.replica, metadata, &self.host.settings(), self.fresh).await;
        let connected = node.members.keys().filter(|key| network.is_connected(self.station(), key));
        node.connected =
            connected.chain([&self.host.key]).map(|key| (*key, network.announced_by(*key))).collect();
        node
    }

    async fn poll(&self, names: Vec<String>) -> Vec<Polled> {
        let (network, own) = (&self.machine.site.network, self.machine.address);
        join_all(names.into_iter().map(|name| network.poll_name(own, name))).await
    }

    /// The keys of all nodes that a running one knows.
    fn known_keys(&self) -> BTreeSet<PublicKey> {
        let Some((station, _)) = &self.node else { return BTreeSet::new() };
        let ids = station.book.known().ids();
        ids.into_iter().filter_map(|id| station.key_of(id)).collect()
    }

    async fn join(&self, Ticket { cluster_id, members, secret }: Ticket) -> anyhow::Result<Event> {
        let (incarnation, info) = match &self.node {
            Some((station, node)) => {
                (node.metadata.incarnation(), Some(self.machine.peer_as(station.id).info))
            }
            None => (self.open_metadata()?.incarnation(), None),
        };
        let joiner = Joiner {
            public_key: self.host.key,
            incarnation,
            wants_vote: true,
            supports: ClusterVersion::NEWEST,
        };
        let mut keys: Vec<PublicKey> = members.iter().map(|member| member.info.public_key).collect();
        keys.extend(&self.known_keys() - &keys.iter().copied().collect());
        let request = (cluster_id, JoinCall { hash: self.secret(secret), joiner, info });
        Ok(Event::Joined(self.machine.site.network.join(self.machine.address, keys, request).await))
    }

    async fn probe(&self, probe: &Probe) -> Vec<Found> {
        let mut keys = self.known_keys();
        keys.extend(probe.nodes.iter().map(|info| info.public_key));
        if probe.resolves {
            for reached in self.poll(self.host.settings().names).await.into_iter().flat_map(|(_, it)| it) {
                if let Reached::Other(info, _) = reached {
                    keys.insert(info.public_key);
                }
            }
        }
        keys.remove(&self.host.key);
        let (network, own) = (&self.machine.site.network, self.machine.address);
        let ask = |public_key| network.probe(own, NodeInfo { public_key, ..NodeInfo::default() });
        let (mut probes, mut found) =
            (keys.into_iter().map(ask).collect::<FuturesUnordered<_>>(), Vec::new());
        while !found.iter().any(|member| probe.is_ended_by(member))
            && let Some(answer) = probes.next().await
        {
            found.extend(answer);
        }
        while let Ok(Some(answer)) = tokio::time::timeout(OTHERS_TIMEOUT, probes.next()).await {
            found.extend(answer);
        }
        found
    }

    async fn apply(
        &self,
        member: &Found,
        application: Application,
        ticket: Option<Secret>,
    ) -> Option<Answer> {
        let position = match self.node.is_some() && !planted::has(Bug::HealsIntoFork) {
            true => self.guard().position_for(application.held).await.ok()?,
            false => *lock(&self.examined),
        };
        let (own_secret, ticket) = (self.secret(Secret::Own), ticket.map(|name| self.secret(name)));
        let call = ApplyCall { application, own_secret, ticket, position };
        let answer = self.machine.site.network.apply(self.machine.address, member, call).await?;
        if let Answer::Decided(decision, _) = &answer {
            if lock(&self.machine.state).decision.replace(decision.clone()).as_ref() != Some(decision) {
                self.machine.tell(format_args!("applies as {:?}: {decision:?}", application.cause));
            }
            if let Decision::Admitted { node_id, .. } = decision {
                self.machine.site.world.count(format!("admitted: {:?}", application.cause));
                (self.host.on_admission)(&application, *node_id);
            }
        }
        Some(answer)
    }

    async fn bootstrap(&self, Founding { cluster_id, founders, .. }: Founding) -> Result<(), String> {
        let (station, node) = (self.station(), self.running());
        let others: Option<BTreeMap<NodeId, NodeInfo>> = (founders.ids().filter(|id| *id != station.id))
            .map(|id| Some((id, node.book.known().info(id)?.clone())))
            .collect();
        let others = others.ok_or("an initial member is no longer known")?;
        node.metadata.adopt_cluster_id(cluster_id).map_err(|error| error.to_string())?;
        for info in others.values() {
            self.machine.site.network.disconnect_key(station.address, &info.public_key);
        }
        let others = others.into_iter().map(|(node_id, info)| Peer { node_id, info }).collect();
        node.cluster.bootstrap(cluster_id, others).await.map_err(|error| error.to_string())
    }
}
