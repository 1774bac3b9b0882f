//! Collects, signs, sends and receives vouchers. A voucher is a member list that a member has signed. If a
//! peer does not know this node, this node sends its vouchers to prove that it is a member. The decision
//! logic is in [`aspen_membership::vouchers`].
//!
//! # Invariants
//!
//! This node reads only one message from an unknown caller, of at most `VOUCHERS_MAX_BYTES`.

use std::time::{Duration, Instant};

use aspen_access::log_throttle::LogThrottle;
use aspen_membership::vouchers::{self, Collection, Logged, VOUCHERS_MAX_BYTES};
use aspen_model::{NodeId, PublicKey};
use aspen_raft::RaftHandle;
use aspen_store::metadata::Metadata;
use aspen_store::metadata::vouchers::Voucher;
use futures::future::{BoxFuture, join_all};
use iroh::Signature;
use iroh::endpoint::{Connection, RecvStream, VarInt};
use tokio::time::{sleep, timeout};

use crate::network::endpoint::NodeEndpoint;
use crate::peer::connection::call::call;
use crate::peer::connection::dialer::Dialer;
use crate::ticket::node::{endpoint_addr, endpoint_id, public_key};
use crate::wire::frame::{read_first_within, write_message};
use crate::wire::messages::{ALPN_VOUCHER, AskVouchers, RaftRpcProtocol};

/// Pause between two checks whether this node lacks a member's voucher (signed member list). It is also the
/// pause between two checks whether a member rejects this node.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// An additional pause after this node has sent its vouchers (signed member lists) to the members that reject
/// it. The pause throttles a removed node, which keeps sending its vouchers for as long as it runs.
const SHOW_PAUSE: Duration = Duration::from_secs(2);

/// After each membership change, gets a voucher (a signed member list) from each member and stores it. Runs
/// until the future is dropped.
pub fn collect(dialer: Dialer) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let mut changes = dialer.book().changes();
        let metadata = &dialer.endpoint.metadata;
        let mut collection = Collection::default();
        let mut failures = LogThrottle::default();
        let mut received = metadata.vouchers();
        let is_connected = |key| !dialer.links.connections_of(key).is_empty();
        loop {
            collection.add(received, metadata.cluster_id(), verify);
            if collection.kept() != metadata.vouchers() {
                save(metadata.clone(), collection.kept().to_vec(), &mut failures).await;
            }
            timeout(CHECK_INTERVAL, changes.changed()).await.ok();
            let due = collection.due(&dialer.book().logged_members(), is_connected);
            received = join_all(due.into_iter().map(|node_id| ask(&dialer, node_id))).await.concat();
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

/// Answers a member's request for vouchers (signed member lists). Returns a new voucher that this node signs
/// for the membership in its log, plus the vouchers that it has stored from other members.
pub(crate) fn issue(endpoint: &NodeEndpoint) -> Vec<Voucher> {
    let NodeEndpoint { iroh, metadata, book, .. } = endpoint;
    let own = own_identity(endpoint);
    let sign = |message: &[u8]| iroh.secret_key().sign(message).to_bytes().to_vec();
    vouchers::issue(own, metadata.cluster_id(), &book.logged_members(), metadata.vouchers(), sign)
}

fn verify(signer: &PublicKey, message: &[u8], signature: &[u8]) -> bool {
    let signature = signature.try_into().ok().map(Signature::from_bytes);
    endpoint_id(signer)
        .zip(signature)
        .is_some_and(|(signer, signature)| signer.verify(message, &signature).is_ok())
}

/// Periodically sends this node's vouchers (signed member lists) to the members that reject it, to prove that
/// it is a member. Runs until the future is dropped.
pub fn show(dialer: Dialer) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let endpoint = &dialer.endpoint;
        loop {
            aspen_raft::ticks::pause(CHECK_INTERVAL).await;
            let rejecting = dialer.links.rejected_by().into_iter();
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
    let connection = endpoint.gate.connect(addr, ALPN_VOUCHER).await.ok()?;
    let (mut send, _recv) = connection.open_bi().await.ok()?;
    write_message(&mut send, &vouchers).await.ok()?;
    connection.closed().await;
    Some(())
}

/// Reads the vouchers (signed member lists) that a caller sends, and admits the nodes that they prove to be
/// members. Then closes the connection.
pub(crate) async fn serve(endpoint: &NodeEndpoint, raft: &RaftHandle, connection: &Connection) {
    if let Ok(Ok((_send, recv))) = timeout(endpoint.timeouts.connect, connection.accept_bi()).await {
        receive(endpoint, raft, recv).await;
    }
    connection.close(VarInt::from_u32(0), b"done");
}

/// Reads vouchers (signed member lists) from `recv`, verifies them, and admits the nodes that they prove to
/// be members.
pub(crate) async fn receive(endpoint: &NodeEndpoint, raft: &RaftHandle, mut recv: RecvStream) {
    let Some(cluster_id) = endpoint.metadata.cluster_id() else { return };
    let Ok(shown) = read_first_within::<Vec<Voucher>>(&mut recv, VOUCHERS_MAX_BYTES).await else { return };
    let own = vouchers::own_among(own_identity(endpoint), cluster_id, &shown, verify);
    let logged = match &own {
        Some(own) => timeout(endpoint.timeouts.rpc, logged_at(raft, own.log_id.index)).await.ok().flatten(),
        None => None,
    };
    endpoint.book.apply_membership_reports(|known| {
        let lost = own.filter(|own| logged.is_some_and(|logged| vouchers::history_lacks(known, own, logged)));
        vouchers::accept(known, cluster_id, shown, lost.as_ref(), verify)
    });
}

/// Returns what the log has at an index, or `None` if Raft has stopped.
async fn logged_at(raft: &RaftHandle, index: u64) -> Option<Logged> {
    let logged = raft.with_raft_state(move |state| match state.log_ids.get(index) {
        Some(log_id) => Logged::Entry(log_id),
        None if state.log_ids.purged().is_some_and(|purged| index <= purged.index) => Logged::Purged,
        None => Logged::Nothing,
    });
    logged.await.ok()
}

fn own_identity(endpoint: &NodeEndpoint) -> (NodeId, PublicKey) {
    (endpoint.node_id(), public_key(&endpoint.iroh.id()))
}

#[cfg(test)]
mod tests {
    use iroh::SecretKey;

    use super::*;

    #[test]
    fn a_signature_holds_only_for_its_key_and_its_message() {
        let [own, other] = [1, 2].map(|byte| SecretKey::from_bytes(&[byte; 32]));
        let (key, signature) = (public_key(&own.public()), own.sign(b"members").to_bytes());
        assert!(verify(&key, b"members", &signature));
        assert!(!verify(&key, b"others", &signature));
        assert!(!verify(&public_key(&other.public()), b"members", &signature));
        assert!(!verify(&key, b"members", &[]));
    }
}
