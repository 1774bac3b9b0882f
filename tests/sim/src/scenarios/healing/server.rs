//! What an operator, or an accident, does to one host. The host then finds its way by itself.

use std::sync::{Arc, Mutex};

use aspen_membership::entry::Ticket;
use aspen_model::{NodeId, Peer, PublicKey, SecretHash};

use super::rules::Rules;
use crate::machine::{Config, Corruption, End, Host, Image, Machine, Past};
use crate::world::lock;

/// The members that a host's settings declare.
#[derive(Clone, Debug, Default)]
pub(super) struct List {
    pub peers: Vec<Peer>,
    pub names: Vec<String>,
}

/// See the module.
pub(super) struct Server {
    /// The number in its name, and the ID that lists propose for it.
    pub number: u64,
    pub key: PublicKey,
    pub machine: Arc<Machine>,
    pub host: Arc<Host>,
    pub rules: Arc<Mutex<Rules>>,
}

impl Server {
    pub fn name(&self) -> String {
        self.host.config.borrow().name.clone()
    }

    pub fn has_list(&self) -> bool {
        self.host.settings().declares_members
    }

    /// Changes its settings, and reloads them.
    pub fn configure(&self, change: impl FnOnce(&mut Config)) {
        self.host.config.send_modify(change);
    }

    pub fn set_list(&self, List { peers, names }: &List) {
        let ids = Vec::from_iter(peers.iter().map(|peer| peer.node_id.0));
        self.machine.tell(format_args!("lists {ids:?} and {names:?}"));
        self.configure(|config| (config.peers, config.names) = (peers.clone(), names.clone()));
        lock(&self.rules).listed(peers);
    }

    /// The ID of its node, if that is a member.
    pub fn member_id(&self) -> Option<NodeId> {
        Some(self.machine.id()).filter(|id| self.machine.is_observed() && lock(&self.rules).is_member(*id))
    }

    /// Switches it off permanently.
    pub fn stop(&self) {
        lock(&self.rules).observe();
        self.machine.destroy();
    }

    /// Ends its process, and lets the cluster replace its node.
    pub fn lose_data(&self) {
        if self.machine.is_observed() {
            lock(&self.rules).lost(self.machine.id());
        }
        self.machine.end(End::PowerCut);
    }

    /// Starts it on an empty disk. Without a new ticket, an old one stays in its settings.
    pub fn start_empty(&self, ticket: Option<Ticket<SecretHash>>) {
        self.lose_data();
        self.machine.wipe();
        self.configure(|config| config.ticket = ticket.or(config.ticket.take()));
        self.machine.start();
    }

    pub fn start_corrupt(&self, corruption: Corruption) {
        self.lose_data();
        self.machine.corrupt(corruption);
        self.machine.start();
    }

    /// Starts it on a copy of a disk.
    pub fn start_on(&self, image: &Image, past: Past) {
        self.lose_data();
        self.machine.mount(image, past);
        self.machine.start();
    }

    /// Ends its process.
    pub fn crash(&self) {
        self.machine.end(crate::chance::one_of(&[End::Kill, End::PowerCut]));
    }

    pub fn restart(&self) {
        self.crash();
        self.machine.start();
    }

    /// Cuts its power, and returns its disk.
    pub fn unmount(&self) -> Image {
        self.machine.end(End::PowerCut);
        self.machine.image()
    }
}
