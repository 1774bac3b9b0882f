//! Raises the cluster version, which real members do once all have reported what they support.

use std::time::Duration;

use aspen_model::admission::Op;
use aspen_model::{Admission, ClusterVersion, MemberRecord, MemberRecords, Request};
use aspen_store::mvcc::encoding::encode_request;
use bytes::Bytes;
use openraft::impls::ProgressResponder;

use crate::cluster::Cluster;

/// Pause between two attempts.
const RETRY: Duration = Duration::from_millis(100);

/// Returns once a leader has applied the newest version.
pub async fn raise(cluster: &Cluster) {
    loop {
        let leader = cluster.leader().and_then(|leader| cluster.machine(leader)?.running());
        if let Some(leader) = leader {
            if leader.reader.cluster_version().is_ok_and(|version| version == ClusterVersion::NEWEST) {
                return;
            }
            let admissions = [records(cluster), Admission::raise_version(ClusterVersion::NEWEST)];
            // A leader with a guard has heard the members' hellos, and records them itself.
            for admission in admissions.into_iter().filter(|_| !cluster.settings().is_guarded) {
                let proposal = encode_request(&Request::new(admission)).expect("it is small");
                let (responder, _completed) = ProgressResponder::complete_only();
                // A leader that is paused takes nothing. The next attempt repeats what was lost.
                tokio::time::timeout(RETRY, leader.raft.write(proposal).responder(responder).into_future())
                    .await
                    .ok();
            }
        }
        madsim::time::sleep(RETRY).await;
    }
}

fn records(cluster: &Cluster) -> Admission {
    let members = cluster.members().into_iter().map(|id| MemberRecord {
        node_id: id.0,
        public_key: Bytes::copy_from_slice(&crate::machine::peer(id).info.public_key.0),
        incarnation: 1,
        starts: 1,
        supports: ClusterVersion::NEWEST.0,
    });
    Admission { op: Some(Op::RecordMembers(MemberRecords { members: members.collect() })) }
}
