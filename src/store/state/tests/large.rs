//! Long replies and large writes beside checkpoints.

use aspen_model::{HistoryPurge, KvError, PutRequest};

use super::*;
use crate::apply::batch::{BatchEntry, BatchPayload};
use crate::apply::compression::encode_compressed;
use crate::state::query::Query;

#[tokio::test]
async fn long_reply_outlives_checkpoints_and_the_compaction_of_its_revision() {
    let disk = Disk::new();
    let mut state = disk.open();
    let (reader, value) = (state.reader(), "x".repeat(40_000));
    apply(&mut state, (1..=3).map(|index| entry(index, &put(&format!("k{index}"), &value))).collect()).await;
    let (mut found, view) = reader.find(Query::Range(KeyRange::all().into())).await.unwrap();
    let (view, mut listing) = (view.unwrap(), found.missing.remove(0).1);
    let writes = [
        vec![Request::delete(KeyRange::all()), put("k0", "")],
        vec![Request::compact(Revision(6))],
        vec![Request::new(HistoryPurge {})],
    ];
    let mut index = 3;
    for (requests, expected) in writes.into_iter().zip(["k1", "k2", "k3"]) {
        for request in requests {
            index += 1;
            apply(&mut state, vec![entry(index, &request)]).await;
        }
        assert!(reader.checkpoint().unwrap());
        let kvs;
        (listing, kvs) = reader.step(view.clone(), listing, 50_000, |kvs| kvs).await.unwrap();
        assert!(kvs.len() == 1 && kvs[0].key == expected && kvs[0].value == value, "{expected}");
    }
    assert_eq!((listing.is_done(), listing.count()), (true, 3));
}

#[tokio::test]
async fn compacted_views_are_closed_from_the_oldest_on_when_changes_need_their_memory() {
    let disk = Disk::new();
    let options = StorageOptions {
        unsaved_max_bytes: 1_500_000,
        spill_threshold_bytes: 180_000,
        checkpoint_interval: Duration::from_secs(3_600),
        ..StorageOptions::default()
    };
    let mut state = store::open(disk.dir.path(), options, disk.watermarks.clone()).unwrap();
    let reader = state.reader();
    let mut indexes = 1..;
    let mut write =
        async |request: Request| apply(&mut state, vec![entry(indexes.next().unwrap(), &request)]).await;
    let value = |round: u8| vec![round; 400_000];

    // Each round leaves a paused list, whose view alone keeps a layer of 400 kB alive.
    let mut paused = Vec::new();
    for round in 0..10 {
        write(Request::put("k", value(round))).await;
        let (mut found, view) = reader.find(Query::Range(KeyRange::all().into())).await.unwrap();
        paused.push((round, view.unwrap(), found.missing.remove(0).1));
        write(put("k", "")).await;
        write(Request::compact(reader.revision())).await;
        write(Request::new(HistoryPurge {})).await;
        assert!(reader.checkpoint().unwrap());
    }
    let readable_rounds = async || {
        let mut rounds = Vec::new();
        for (round, view, listing) in paused.clone() {
            match reader.step(view, listing, 500_000, |kvs| kvs).await {
                Ok((_, kvs)) => {
                    assert!(kvs[0].value == value(round), "round {round}");
                    rounds.push(round);
                }
                Err(error) => assert_eq!(error, KvError::RepliesFull { max_bytes: 2_040_000 }),
            }
        }
        rounds
    };
    assert_eq!(readable_rounds().await, [5, 6, 7, 8, 9], "the newest layer is also the state's read cache");

    // These changes are larger than those of a round, but too few for a checkpoint.
    write(Request::put("other", vec![0; 480_000])).await;
    write(put("other", "")).await;
    assert_eq!(readable_rounds().await, [6, 7, 8, 9]);
}

#[tokio::test]
async fn a_task_leaves_a_long_expansion_to_another_thread() {
    for (bytes, applied_count) in [(10_000, 1), (1_000_000, 0)] {
        let disk = Disk::new();
        let mut state = disk.open();
        let logged = encode_compressed(&Request::put(vec![1], vec![1; bytes])).unwrap();
        apply(&mut state, vec![Entry::new(log_id(1), EntryPayload::Normal(logged))]).await;
        let keep = Request::new(PutRequest { ignore_value: true, ..PutRequest::new(vec![1], "") });
        let batch = [BatchEntry::awaited(log_id(2), BatchPayload::Request(keep.into()))];
        assert_eq!(state.state.apply_in_task(&batch).unwrap().len(), applied_count, "{bytes} bytes");
    }
}
