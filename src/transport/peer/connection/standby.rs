//! Keeps connections between voters open in advance, so that they are ready when the leader fails.
//!
//! A dial takes two round trips. Without these connections, a failover between sites would wait for up to
//! three dials in turn: for the vote, for the first append, and for the first forwarded write.

use std::time::Duration;

use aspen_raft::RaftHandle;
use aspen_raft::consensus::observe;
use futures::future::BoxFuture;

use super::dialer::Dialer;
use super::links::ConnectionClass;

/// Pause between two checks that the connections to the other voters are open.
const CHECK_INTERVAL_MS: u64 = 1_000;

const CLASSES: [ConnectionClass; 2] = [ConnectionClass::Control, ConnectionClass::Data];

/// Keeps connections to the other voters open while this node is a voter. It never returns.
pub fn keep_open(raft: RaftHandle, dialer: Dialer) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let own = dialer.node_id();
        loop {
            aspen_raft::ticks::pause(Duration::from_millis(CHECK_INTERVAL_MS)).await;
            let voters: Vec<_> =
                observe::with_metrics(&raft, |metrics| metrics.membership_config.voter_ids().collect());
            if !voters.contains(&own) {
                continue;
            }
            // Dial only the voters to which some connection is already open. Other tasks dial an unreachable
            // voter, and report it.
            let peers = voters
                .into_iter()
                .filter(|voter| *voter != own)
                .filter_map(|voter| dialer.book().lookup(voter));
            let reachable =
                peers.filter(|peer| !dialer.links.connections_of(peer.info.public_key).is_empty());
            let dials =
                reachable.flat_map(|peer| CLASSES.map(|class| dialer.connection(peer.node_id, class)));
            // Each dial has a timeout, and the next check repeats one that fails.
            futures::future::join_all(dials).await;
        }
    })
}
