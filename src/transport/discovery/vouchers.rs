//! Lets a member prove its membership to one that was away when it joined, without a third member.
//!
//! Gossip needs a running member that both know. So each node keeps a voucher from every member: that member's answer to
//! gossip, signed in advance. It also keeps their vouchers, which lead back to members that it has never met. It shows them
//! all to a member that rejects it.
//!
//! # Invariants
//! - A voucher counts only if its signer is a member here, and its membership includes this node and is newer than the
//!   one that is known. So it cannot bring back a node whose removal is known, or that left before this one joined.
//! - An unknown caller sends at most `VOUCHERS_MAX_BYTES`, and its first wrong signature ends the check.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use aspen_access::log_throttle::LogThrottle;
use aspen_membership::members::Members;
use aspen_model::{ClusterId, ClusterVersion, NodeId, NodeInfo, PublicKey};
use aspen_store::metadata::Metadata;
use aspen_store::metadata::vouchers::Voucher;
use aspen_store::types::LogId;
use futures::future::{BoxFuture, join_all};
use iroh::endpoint::{Connection, RecvStream, VarInt};
use iroh::{SecretKey, Signature};
use tokio::time::{sleep, timeout};

use crate::address_book::AddressBook;
use crate::connection::call::call;
use crate::connection::dialer::Dialer;
use crate::endpoint::NodeEndpoint;
use crate::ticket::node::{endpoint_addr, endpoint_id, public_key};
use crate::wire::frame::{read_first_within, write_message};
use crate::wire::messages::{ALPN_VOUCHER, AskVouchers, RaftRpcProtocol, connect};

/// Vouchers that a node keeps. The oldest go first, and are missed only by a member that was away for as many joins.
const VOUCHERS_MAX_COUNT: usize = 32;

/// Their length together, which is enough for 25 members each.
pub(crate) const VOUCHERS_MAX_BYTES: u64 = 32 * 1024;

/// Pause between two checks for a missing voucher, or for a member that rejects this node.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Further pause after showing the vouchers, which a removed node does for as long as it runs.
const SHOW_PAUSE: Duration = Duration::from_secs(2);

/// Sets these signatures apart from all others by the same key. Must stay stable.
const CONTEXT: &str = "aspen voucher 1";

/// Gets a voucher from each member after each change of the membership. Runs until it is dropped.
pub fn collect(dialer: Dialer) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let (mut changes, metadata) = (dialer.book().changes(), &dialer.endpoint.metadata);
        // `recover` of an earlier release keeps the vouchers of the lost cluster.
        let is_valid = |voucher: &Voucher| metadata.cluster_id().is_some_and(|id| is_genuine(id, voucher));
        let mut received = metadata.vouchers();
        // The newest membership that each member has signed, also if its voucher did not fit.
        let mut signed: BTreeMap<PublicKey, LogId> = BTreeMap::new();
        let (mut kept, mut failures) = (Vec::new(), LogThrottle::default());
        loop {
            for voucher in received {
                if signed.get(&voucher.signer) < Some(&voucher.log_id) && is_valid(&voucher) {
                    signed.insert(voucher.signer, voucher.log_id);
                    kept.push(voucher);
                }
            }
            kept = newest(kept);
            if kept != metadata.vouchers() {
                save(metadata.clone(), kept.clone(), &mut failures).await;
            }
            timeout(CHECK_INTERVAL, changes.changed()).await.ok();
            let Members { log_id, nodes } = dialer.book().logged_members();
            let due = nodes.into_iter().filter(|(node_id, NodeInfo { public_key, .. })| {
                signed.get(public_key) < log_id.as_ref()
                    && dialer.version_supported_by(*node_id) >= Some(ClusterVersion::FOURTH)
                    && !dialer.links.connections_of(*public_key).is_empty()
            });
            received = join_all(due.map(|(node_id, _)| ask(&dialer, node_id))).await.concat();
        }
    })
}

async fn ask(dialer: &Dialer, member: NodeId) -> Vec<Voucher> {
    let ask = |client: irpc::Client<RaftRpcProtocol>| async move { client.rpc(AskVouchers).await };
    call(dialer.callee(member), dialer.endpoint.timeouts.connect, ask).await.unwrap_or_default()
}

async fn save(metadata: Metadata, vouchers: Vec<Voucher>, failures: &mut LogThrottle) {
    let count = vouchers.len();
    match aspen_store::runtime::blocking(move || metadata.save_vouchers(vouchers)).await {
        Ok(Ok(())) => tracing::debug!("stored the vouchers of {count} members"),
        Ok(Err(error)) if failures.note(Instant::now()).is_some() => {
            tracing::warn!("could not store the other members' vouchers for this node, retrying: {error}");
        }
        _ => {}
    }
}

/// The newest voucher of each signer, within the limits. The newest of all comes first.
fn newest(mut vouchers: Vec<Voucher>) -> Vec<Voucher> {
    vouchers.sort_by_key(|voucher| Reverse(voucher.log_id));
    let mut signers = BTreeSet::new();
    vouchers.retain(|voucher| signers.insert(voucher.signer));
    vouchers.truncate(VOUCHERS_MAX_COUNT);
    while encode(&vouchers).len() as u64 > VOUCHERS_MAX_BYTES {
        vouchers.pop();
    }
    vouchers
}

/// The answer to a member: this node's voucher for the membership in its log, and those that it keeps.
pub(crate) fn issue(endpoint: &NodeEndpoint) -> Vec<Voucher> {
    let mut members = endpoint.book.logged_members();
    members.nodes.insert(endpoint.node_id(), endpoint.own_peer().info);
    let own = endpoint.metadata.cluster_id().and_then(|id| sign(endpoint.iroh.secret_key(), id, &members));
    own.into_iter().chain(endpoint.metadata.vouchers()).collect()
}

fn sign(key: &SecretKey, cluster_id: ClusterId, members: &Members) -> Option<Voucher> {
    let mut voucher = Voucher {
        signer: public_key(&key.public()),
        log_id: members.log_id?,
        members: members.nodes.iter().map(|(node_id, info)| (*node_id, info.public_key)).collect(),
        signature: Vec::new(),
    };
    voucher.signature = key.sign(&statement(cluster_id, &voucher)).to_bytes().to_vec();
    Some(voucher)
}

fn is_genuine(cluster_id: ClusterId, voucher: &Voucher) -> bool {
    let signature = voucher.signature[..].try_into().ok().map(Signature::from_bytes);
    endpoint_id(&voucher.signer)
        .zip(signature)
        .is_some_and(|(signer, signature)| signer.verify(&statement(cluster_id, voucher), &signature).is_ok())
}

fn statement(cluster_id: ClusterId, voucher: &Voucher) -> Vec<u8> {
    encode(&(CONTEXT, cluster_id, voucher.log_id, &voucher.members))
}

fn encode(value: &impl serde::Serialize) -> Vec<u8> {
    postcard::to_stdvec(value).expect("all lengths in a voucher are known")
}

/// Shows this node's vouchers to the members that reject it. Runs until it is dropped.
pub fn show(dialer: Dialer) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let endpoint = &dialer.endpoint;
        loop {
            aspen_raft::ticks::pause(CHECK_INTERVAL).await;
            let rejecting = dialer.links.shut_out_by().into_iter();
            let shown = rejecting.map(|member| timeout(endpoint.timeouts.connect, show_to(endpoint, member)));
            if !join_all(shown).await.is_empty() {
                sleep(SHOW_PAUSE).await;
            }
        }
    })
}

async fn show_to(endpoint: &NodeEndpoint, member: NodeId) -> Option<()> {
    let vouchers = Some(endpoint.metadata.vouchers()).filter(|vouchers| !vouchers.is_empty())?;
    let addr = endpoint_addr(&endpoint.dialable(&endpoint.book.to_dial(member)?.info))?;
    let connection = connect(&endpoint.iroh, addr, ALPN_VOUCHER).await.ok()?;
    let (mut send, _recv) = connection.open_bi().await.ok()?;
    write_message(&mut send, &vouchers).await.ok()?;
    connection.closed().await;
    Some(())
}

/// Takes the vouchers of a caller, and closes its connection.
pub(crate) async fn serve(endpoint: &NodeEndpoint, connection: &Connection) {
    if let Ok(Ok((_send, recv))) = timeout(endpoint.timeouts.connect, connection.accept_bi()).await {
        receive(endpoint, recv).await;
    }
    connection.close(VarInt::from_u32(0), b"done");
}

/// Admits the nodes that the vouchers on a stream prove to be members.
pub(crate) async fn receive(endpoint: &NodeEndpoint, mut recv: RecvStream) {
    if let Some(cluster_id) = endpoint.metadata.cluster_id()
        && let Ok(vouchers) = read_first_within(&mut recv, VOUCHERS_MAX_BYTES).await
    {
        accept(&endpoint.book, endpoint.node_id(), cluster_id, vouchers);
    }
}

fn accept(book: &AddressBook, own: NodeId, cluster_id: ClusterId, mut vouchers: Vec<Voucher>) {
    vouchers.retain(|voucher| voucher.members.contains_key(&own));
    // An older voucher may introduce the signer of a newer one.
    for voucher in newest(vouchers).into_iter().rev() {
        let Some(signer) = book.admitted(&voucher.signer) else { continue };
        if !is_genuine(cluster_id, &voucher) {
            return;
        }
        let info = |(node_id, public_key)| (node_id, NodeInfo { public_key, ..NodeInfo::default() });
        let nodes = voucher.members.into_iter().map(info).collect();
        book.vouched(signer, Members { log_id: Some(voucher.log_id), nodes });
    }
}

#[cfg(test)]
mod tests {
    use aspen_store::fuzz::a_cluster;
    use aspen_store::types::TypeConfig;
    use openraft::testing::log_id;

    use super::*;

    fn key(node: u8) -> PublicKey {
        public_key(&SecretKey::from_bytes(&[node; 32]).public())
    }

    fn members(index: u64, nodes: &[u8]) -> Members {
        let node = |id: &u8| (NodeId((*id).into()), NodeInfo { public_key: key(*id), ..NodeInfo::default() });
        Members {
            log_id: Some(log_id::<TypeConfig>(1, NodeId(1), index)),
            nodes: nodes.iter().map(node).collect(),
        }
    }

    fn voucher(signer: u8, index: u64, nodes: &[u8]) -> Voucher {
        sign(&SecretKey::from_bytes(&[signer; 32]), a_cluster(), &members(index, nodes)).unwrap()
    }

    /// Whether these vouchers make node 3 admit node 6. Its log has the members 1 to 3 at index 10.
    fn admit(cluster_id: ClusterId, vouchers: &[Voucher]) -> bool {
        let book = AddressBook::new(NodeId(3), key(3));
        book.set_members(members(10, &[1, 2, 3]));
        accept(&book, NodeId(3), cluster_id, vouchers.to_vec());
        book.admitted(&key(6)).is_some()
    }

    #[test]
    fn a_chain_of_vouchers_leads_from_a_known_member_to_the_caller() {
        let chain = [voucher(5, 40, &[3, 5, 6]), voucher(1, 20, &[1, 3, 4]), voucher(4, 30, &[3, 4, 5])];
        assert!(admit(a_cluster(), &chain));
        assert!(!admit(a_cluster(), &chain[..2]));
    }

    #[test]
    fn an_outdated_altered_foreign_or_self_signed_voucher_admits_nobody() {
        let genuine = voucher(1, 20, &[1, 3, 6]);
        let altered = Voucher { members: genuine.members.clone(), ..voucher(1, 20, &[1, 3]) };
        let redated = Voucher { log_id: genuine.log_id, ..voucher(1, 9, &[1, 3, 6]) };
        let unsigned = Voucher { signature: Vec::new(), ..genuine.clone() };
        for bad in [
            voucher(1, 9, &[1, 3, 6]),
            voucher(6, 20, &[3, 6]),
            voucher(1, 20, &[1, 6]),
            altered,
            redated,
            unsigned,
        ] {
            assert!(!admit(a_cluster(), std::slice::from_ref(&bad)), "{bad:?}");
        }
        assert!(!admit(ClusterId::random(), std::slice::from_ref(&genuine)));
        assert!(admit(a_cluster(), &[genuine]));
    }

    #[test]
    fn the_newest_vouchers_are_kept_and_fit_into_one_message() {
        let nodes: Vec<u8> = (1..=40).collect();
        let large = voucher(1, 1, &nodes);
        let by = |id: &u8| Voucher { members: large.members.clone(), ..voucher(*id, (*id).into(), &[]) };
        let kept = newest(nodes.iter().chain(&nodes).map(by).collect());
        assert_eq!([kept[0].signer, kept[1].signer], [key(40), key(39)]);
        assert!(encode(&kept).len() as u64 <= VOUCHERS_MAX_BYTES);
    }
}
