//! What a node concludes from the statement of a member.

use std::time::Instant;

use aspen_membership::lineage::testimony::Introduction;
use aspen_membership::recovery::notices::Notices;
use aspen_membership::recovery::record::Record;
use aspen_model::{ClusterId, ClusterVersion, NodeId};
use aspen_store::metadata::rollback::{DurablePosition, Process};
use aspen_store::types::Vote;
use iroh::EndpointAddr;

use super::support::{Caller, Identity, framed, process, send_raw};
use super::whole_members::Member;
use crate::peer::split::watch::SplitWatch;
use crate::wire::messages::ALPN_RAFT;

/// Has a node answer a statement, on a connection whose handshake `began` then.
async fn serve(split: &SplitWatch, caller: &Caller, statement: &[u8], began: Instant) {
    let listener = Box::pin(Caller::start(Identity::of(1))).await;
    let addr = EndpointAddr::new(listener.endpoint.id()).with_ip_addr(listener.peer().info.addresses[0]);
    let accepting = Box::pin(async { listener.endpoint.accept().await.unwrap().await.unwrap() });
    let (near, far) = tokio::join!(Box::pin(caller.endpoint.connect(addr, ALPN_RAFT)), accepting);
    let near = near.unwrap();
    tokio::join!(send_raw(&near, statement), Box::pin(split.serve(&far, began)));
    listener.endpoint.close().await;
}

#[tokio::test]
async fn a_statement_that_was_overtaken_during_its_handshake_proves_no_rollback() {
    let (node, cluster_id) = (Box::pin(Member::start(1)).await, ClusterId::random());
    let caller = Box::pin(Caller::start(Identity::of(2))).await;
    let (metadata, guard) = (&node.transport.endpoint.metadata, node.transport.guard());
    metadata.adopt_cluster_id(cluster_id).unwrap();
    node.transport.book().declare(caller.peer()).unwrap();
    let (split, key) = (node.split_watch(), caller.peer().info.public_key);
    let voted = |term| DurablePosition { log: None, vote: Some(Vote::new(term, NodeId(1))) };
    let introduction = Introduction {
        node_id: NodeId(2),
        cluster_id: Some(cluster_id),
        process: Process { supports: ClusterVersion::NEWEST, reached: voted(1), ..process() },
        boots: vec![process().boot],
        testimony: None,
    };
    guard.meet(node.transport.caller(key, Instant::now()), &introduction).await.0.unwrap();
    let statement =
        framed(&(Notices::of(&Record::default(), cluster_id, 0), None::<()>, Some(&introduction)));

    let began = Instant::now();
    guard.hear_reached(key, process().boot, voted(2)).await;
    Box::pin(serve(&split, &caller, &statement, began)).await;
    assert!(guard.proofs().known.is_empty());

    Box::pin(serve(&split, &caller, &statement, Instant::now())).await;
    assert_eq!(guard.proofs().known.len(), 1, "the same statement is a proof if it was made later");
}
