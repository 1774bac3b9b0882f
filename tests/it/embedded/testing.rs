//! Clusters for the tests of users, of which one process runs many.

use aspen::bootstrap::Builder;
use aspen::model::NodeId;
use aspen::testing::Cluster;

use super::{ANY_PORT, Data, client_port, counter, in_time, stored, write};
use crate::support::eventually;

const MEMBERS: [u64; 3] = [1, 2, 3];

/// Starts a cluster, and writes `keys_count` keys that begin with its name.
async fn filled(members_count: u64, name: &str, keys_count: usize) -> (Cluster, Data) {
    let (cluster, mut written) = (in_time(Cluster::start(members_count)).await.unwrap(), Data::new());
    for _ in 0..keys_count {
        write(cluster.client(), name, &mut written).await;
    }
    (cluster, written)
}

async fn restart(cluster: &mut Cluster, members: &[u64]) {
    for id in members {
        in_time(cluster.stop_member(*id)).await.unwrap();
    }
    for id in members {
        in_time(cluster.start_member(*id)).await.unwrap();
    }
    for id in members {
        in_time(cluster.member(*id).ready()).await.unwrap();
    }
}

#[tokio::test]
async fn a_cluster_of_one_keeps_its_keys_and_its_client_across_a_restart() {
    let (mut cluster, written) = filled(1, "key", 3).await;
    let client = cluster.client().clone();
    restart(&mut cluster, &[1]).await;
    assert_eq!(stored(&client).await, written);
}

#[tokio::test]
async fn a_cluster_of_three_survives_a_stop_of_its_leader_and_of_all_members() {
    let (mut cluster, mut written) = filled(3, "key", 3).await;
    let leader = cluster.client().status().await.unwrap().leader.expect("a write has just succeeded").0;
    in_time(cluster.stop_member(leader)).await.unwrap();
    write(cluster.client(), "key", &mut written).await;
    in_time(cluster.start_member(leader)).await.unwrap();
    assert_eq!(stored(cluster.member(leader).client()).await, written);

    restart(&mut cluster, &MEMBERS).await;
    write(cluster.client(), "key", &mut written).await;
    for id in MEMBERS {
        assert_eq!(cluster.member(id).addresses().await.unwrap().node_id, NodeId(id));
        assert_eq!(stored(cluster.member(id).client()).await, written);
    }
}

/// Asks each member for what it needs its peers for. A member's revision shows to which cluster it belongs.
async fn assert_answers_for_itself(cluster: &Cluster, written: &Data) {
    let status = cluster.client().status().await.unwrap();
    let tickets_before = cluster.client().admin().tickets().await.unwrap().len();
    for id in MEMBERS {
        let client = cluster.member(id).client();
        assert_eq!(stored(client).await, *written);
        let own = client.status().await.unwrap();
        assert_eq!((own.node_id, own.cluster_id), (NodeId(id), status.cluster_id));
        eventually("all members report the revision of their own cluster", async || {
            let nodes = client.admin().inspect_cluster().await.unwrap().nodes;
            let revisions = nodes.iter().map(|node| node.report.as_ref().map(|report| report.revision));
            revisions.eq([Some(own.revision); 3])
        })
        .await;
        client.admin().new_ticket(600, 1).await.unwrap();
        eventually("the member takes the leadership of its own cluster", async || {
            client.admin().transfer_leader(Some(NodeId(id))).await.ok();
            client.status().await.unwrap().leader == Some(NodeId(id))
        })
        .await;
    }
    assert_eq!(cluster.client().admin().tickets().await.unwrap().len(), tickets_before + MEMBERS.len());
}

#[tokio::test]
async fn clusters_with_the_same_node_ids_never_answer_for_each_other() {
    let (mut first, in_first) = filled(3, "first", 2).await;
    let (second, in_second) = filled(3, "second", 12).await;
    assert_answers_for_itself(&first, &in_first).await;
    assert_answers_for_itself(&second, &in_second).await;
    assert_ne!(first.client().cluster_id(), second.client().cluster_id());

    println!("phase: the nodes that had these IDs first restart meanwhile");
    tokio::join!(restart(&mut first, &MEMBERS), assert_answers_for_itself(&second, &in_second));
    assert_answers_for_itself(&first, &in_first).await;

    println!("phase: another cluster takes their place");
    drop(first);
    let ((third, in_third), ()) =
        tokio::join!(filled(3, "third", 22), assert_answers_for_itself(&second, &in_second));
    assert_answers_for_itself(&third, &in_third).await;
}

#[test]
fn twenty_tests_with_clusters_pass_in_parallel_in_one_process() {
    async fn test(number: usize) {
        let members_count = if number.is_multiple_of(4) { 3 } else { 1 };
        let (mut cluster, written) = filled(members_count, &format!("test {number}"), 3).await;
        restart(&mut cluster, &[1]).await;
        assert_eq!(stored(cluster.member(1).client()).await, written);
    }
    std::thread::scope(|scope| {
        for number in 0..20 {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
            scope.spawn(move || runtime.block_on(test(number)));
        }
    });
}

#[tokio::test]
async fn the_metrics_of_a_node_count_only_its_own_writes_and_syncs() {
    const WRITES_COUNT: u64 = 100;
    let with_port = |builder: Builder| builder.set("http_addr", ANY_PORT);
    let busy = in_time(Cluster::start_with(1, with_port)).await.unwrap();
    let quiet = in_time(Cluster::start_with(1, with_port)).await.unwrap();
    quiet.client().put("key", "value").await.unwrap();
    for _ in 0..WRITES_COUNT {
        busy.client().put("key", "value").await.unwrap();
    }
    let ports = [client_port(busy.member(1)).await, client_port(quiet.member(1)).await];
    assert_eq!(ports.map(|port| counter(port, "aspen_puts_total")), [WRITES_COUNT, 1]);
    // The log's own thread records these.
    for name in ["aspen_storage_fsync_seconds_count{file=\"log\"}", "aspen_log_batch_entries_count"] {
        let [many, few] = ports.map(|port| counter(port, name));
        assert!(many >= WRITES_COUNT && (1..WRITES_COUNT).contains(&few), "{name}: {many} and {few}");
    }
}
