//! Departures as the state's reader sees them, and the files that hold them.

use aspen_model::Admission;

use super::*;
use crate::mvcc::table::Table;
use crate::offline::verify;

fn members(index: u64, voters: &[u64], learners: &[u64]) -> Entry {
    let voters = voters.iter().copied().map(NodeId).collect();
    let membership = Membership::new_with_defaults(vec![voters], learners.iter().copied().map(NodeId));
    Entry::new(log_id(index), EntryPayload::Membership(membership))
}

fn depart(index: u64, node_id: u64, successor: Option<u64>) -> Entry {
    entry(index, &Request::new(Admission::depart(NodeId(node_id), successor.map(NodeId))))
}

fn stay(index: u64, node_id: u64) -> Entry {
    entry(index, &Request::new(Admission::stay(NodeId(node_id))))
}

fn departures(state: &StateMachine) -> Vec<(u64, Option<u64>)> {
    let departures = state.reader().departures().unwrap();
    departures.into_iter().map(|(node_id, successor)| (node_id.0, successor.map(|id| id.0))).collect()
}

async fn backup(state: &StateMachine) -> Vec<u8> {
    let origin = BackupOrigin { cluster_id: None, node_id: NodeId(1), created_ms: 0 };
    let chunks = state.reader().backup(origin.into()).await.unwrap();
    chunks.stream().try_collect::<Vec<_>>().await.unwrap().concat()
}

#[tokio::test]
async fn departures_are_recorded_overwritten_and_deleted_only_for_members() {
    let disk = Disk::new();
    let mut state = disk.open();
    apply(&mut state, vec![members(1, &[1, 2], &[3]), depart(2, 2, Some(9)), depart(3, 3, None)]).await;
    apply(&mut state, vec![depart(4, 4, None), stay(5, 1)]).await;
    assert_eq!(departures(&state), [(2, Some(9)), (3, None)]);
    apply(&mut state, vec![depart(6, 2, None), depart(7, 3, Some(0))]).await;
    assert_eq!(departures(&state), [(2, None), (3, Some(0))]);
    apply(&mut state, vec![stay(8, 2)]).await;
    assert_eq!(departures(&state), [(3, Some(0))]);
}

#[tokio::test]
async fn departure_outlasts_a_demotion_and_ends_with_the_removal() {
    let disk = Disk::new();
    let mut state = disk.open();
    apply(&mut state, vec![members(1, &[1, 2], &[3]), depart(2, 2, Some(3))]).await;
    apply(&mut state, vec![members(3, &[1], &[2])]).await;
    assert_eq!(departures(&state), [(2, Some(3))], "the removal of the successor changes nothing");
    apply(&mut state, vec![members(4, &[1], &[]), depart(5, 2, None), members(6, &[1], &[2])]).await;
    assert_eq!(departures(&state), []);
}

#[tokio::test]
async fn departures_travel_in_snapshots_and_pass_scrub_and_verify() {
    let (leader_disk, disk) = (Disk::new(), Disk::new());
    let (mut leader, mut state) = (leader_disk.open(), disk.open());
    apply(&mut leader, vec![members(1, &[1, 2], &[]), depart(2, 2, Some(3))]).await;
    let sent = snapshot(&mut leader).await;
    let data = received(&sent, &state).await;
    state.install_snapshot(&sent.meta, data).await.unwrap();
    assert_eq!(departures(&state), [(2, Some(3))]);

    let scrubbed = state.state.scrub_rows(store::TableScrub::begin(Table::Admissions)).unwrap();
    assert_eq!(scrubbed.records, 1);
    drop(state);
    verify::state::verify_file(&disk.state_file()).unwrap();
    assert_eq!(departures(&disk.open()), [(2, Some(3))]);
}

#[tokio::test]
async fn departures_are_not_in_backups() {
    let disk = Disk::new();
    let mut state = disk.open();
    apply(&mut state, vec![members(1, &[1, 2], &[])]).await;
    let before = backup(&state).await;
    apply(&mut state, vec![depart(2, 2, None)]).await;
    assert_eq!(backup(&state).await, before);
}
