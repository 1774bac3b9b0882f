//! How a node learns of members that its log lacks: it asks the others, and is shown vouchers.
//!
//! # Invariants
//! A node asks in one round at a time, with a pause after it, however many unknown nodes call.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;
use std::time::Duration;

use aspen_membership::members::Members;
use aspen_membership::vouchers::{self, Collection, Logged};
use aspen_model::{NodeId, PublicKey, limits};
use aspen_raft::consensus::observe;
use aspen_store::metadata::vouchers::Voucher;
use futures::FutureExt;
use futures::future::{BoxFuture, join_all};
use madsim::time::sleep;

use super::{Address, Handlers, Lane, Network, Station};

/// Pause between two checks for a missing voucher, or for a member that rejects this node, as in the
/// transport. Shortened timeouts shorten it too.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

impl Network {
    /// An unknown node has called a process, or is to be called by it.
    pub(super) fn ask_for_members(&self, own: Address) {
        let Some(station) = self.station(own).filter(|station| station.begin_asking()) else { return };
        let network = self.clone();
        own.node().spawn(async move {
            let patience = network.0.timeouts.connect + network.0.timeouts.rpc;
            let answers = station.members().into_iter().map(|member| {
                let (network, station) = (&network, &station);
                async move {
                    let way = (own, member, Lane::Control);
                    // Boxed: a call may dial, and a dial may ask.
                    let asked = network.call(way, "members", &(), patience, serve_members).boxed().await;
                    if let Ok(members) = asked {
                        station.book.change(|known| known.vouched(member, members));
                    }
                }
            });
            join_all(answers).await;
            sleep(Duration::from_millis(limits::VOUCHING_INTERVAL_MS)).await;
            station.end_asking();
        });
    }

    /// Tells the members to a node that is about to be added, which must admit the next leader.
    pub(super) async fn tell_members(&self, own: &Station, to: NodeId) {
        let Some(handlers) = own.handlers() else { return };
        let (way, told) = ((own.address, to, Lane::Control), (own.id, logged_members(&handlers)));
        let told = self.call(way, "members told", &told, self.0.timeouts.rpc, |handlers, (by, members)| {
            handlers.book.change(|known| known.vouched(by, members));
            async {}.boxed()
        });
        told.await.ok();
    }

    /// Collects the members' vouchers, and shows them to those that reject this process, until it is dropped.
    pub async fn keep_vouchers(self, own: Arc<Station>) {
        let Some(Handlers { metadata, .. }) = own.handlers() else { return };
        let (mut collection, mut received) = (Collection::default(), metadata.vouchers());
        loop {
            collection.add(received, metadata.cluster_id(), verify);
            if collection.kept() != metadata.vouchers() {
                metadata.save_vouchers(collection.kept().to_vec()).ok();
            }
            sleep(CHECK_INTERVAL.min(self.0.timeouts.connect)).await;
            let logged = own.book.known().logged_members().clone();
            let is_connected = |key| own.guard().is_none() || self.is_connected(&own, &key);
            let due = collection.due(&logged, is_connected);
            let asked = due.into_iter().map(|member| {
                self.call((own.address, member, Lane::Control), "vouchers", &(), self.0.timeouts.rpc, issue)
            });
            received = join_all(asked).await.into_iter().flatten().flatten().collect();
            let (rejecting, kept) = (own.hellos().rejected_by.clone(), metadata.vouchers());
            let keys = rejecting.into_iter().filter_map(|member| own.key_of(member));
            join_all(keys.map(|key| self.knock(own.address, key, "vouchers shown", &kept, receive))).await;
        }
    }
}

fn logged_members(handlers: &Handlers) -> Members {
    Members::of(&observe::metrics(&handlers.raft).membership_config)
}

fn serve_members(handlers: Handlers, (): ()) -> BoxFuture<'static, Members> {
    async move { logged_members(&handlers) }.boxed()
}

fn issue(Handlers { book, metadata, .. }: Handlers, (): ()) -> BoxFuture<'static, Vec<Voucher>> {
    let (known, cluster_id) = (book.known(), metadata.cluster_id());
    let signed = |message: &[u8]| sign(&known.own().1, message);
    let issued =
        vouchers::issue(known.own(), cluster_id, known.logged_members(), metadata.vouchers(), signed);
    async { issued }.boxed()
}

fn receive(Handlers { book, metadata, raft, .. }: Handlers, shown: Vec<Voucher>) -> BoxFuture<'static, ()> {
    async move {
        let Some(cluster_id) = metadata.cluster_id() else { return };
        let own =
            vouchers::own_among((metadata.node_id(), metadata.public_key()), cluster_id, &shown, verify);
        let index = own.as_ref().map_or(0, |own| own.log_id.index);
        let logged = raft.with_raft_state(move |state| match state.log_ids.get(index) {
            Some(log_id) => Logged::Entry(log_id),
            None if state.log_ids.purged().is_some_and(|purged| index <= purged.index) => Logged::Purged,
            None => Logged::Nothing,
        });
        let Ok(logged) = logged.await else { return };
        book.change(|known| {
            let lost = own.filter(|own| vouchers::history_lacks(known, own, logged));
            vouchers::accept(known, cluster_id, shown, lost.as_ref(), verify)
        });
    }
    .boxed()
}

/// No simulated node forges a signature, so a hash is enough to tie it to its key and its message.
fn sign(key: &PublicKey, message: &[u8]) -> Vec<u8> {
    let mut hasher = DefaultHasher::new();
    (key.0, message).hash(&mut hasher);
    hasher.finish().to_be_bytes().to_vec()
}

fn verify(key: &PublicKey, message: &[u8], signature: &[u8]) -> bool {
    sign(key, message) == signature
}
