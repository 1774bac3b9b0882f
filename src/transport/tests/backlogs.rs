//! What waits for a member whose disk or state machine does not keep up.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use aspen_model::{NodeId, Request};
use aspen_raft::consensus::inbound;
use aspen_store::memory::MemorySizes;
use aspen_store::mvcc::encoding::encode_request;
use aspen_store::types::{Entry, LogId, TypeConfig, Vote};
use aspen_store::wal::LOG_DIR;
use futures::{StreamExt, stream};
use openraft::EntryPayload;
use openraft::raft::AppendEntriesRequest;
use openraft::testing::log_id;
use tokio::task::JoinHandle;

use super::whole_members::{Member, eventually};

const SMALLEST: MemorySizes = MemorySizes::within(0);

/// Time in which a stream without a limit would be read much further. A slow machine can only hide a fault.
const SETTLE: Duration = Duration::from_millis(300);

fn id(index: u64) -> LogId {
    log_id::<TypeConfig>(1, NodeId(9), index)
}

/// Appends and commits these entries, as the leader of term 1.
fn append(
    indexes: Range<u64>,
    payload: &<TypeConfig as openraft::RaftTypeConfig>::Payload,
) -> AppendEntriesRequest<TypeConfig> {
    AppendEntriesRequest {
        vote: Vote::new_committed(1, NodeId(9)),
        prev_log_id: indexes.start.checked_sub(1).map(id),
        leader_commit: Some(id(indexes.end - 1)),
        entries: indexes.map(|index| Entry { log_id: id(index), payload: payload.clone() }).collect(),
    }
}

/// Offers requests to a follower. Returns the number that it has read so far, and a task that counts those which it accepts.
fn offer(
    follower: &Member,
    requests: Vec<AppendEntriesRequest<TypeConfig>>,
) -> (impl Fn() -> usize + use<>, JoinHandle<usize>) {
    let read_count = Arc::new(AtomicUsize::new(0));
    let counter = read_count.clone();
    let requests = stream::iter(requests).inspect(move |_| _ = counter.fetch_add(1, Ordering::Relaxed));
    let answers = inbound::appends(
        follower.raft.clone(),
        follower.consensus.clone(),
        follower.pressure.clone(),
        requests,
    );
    let accepted = answers.filter(|answer| std::future::ready(matches!(answer, Ok(Ok(_))))).count();
    (move || read_count.load(Ordering::Relaxed), tokio::spawn(accepted))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_reads_appends_no_faster_than_its_disk_takes_them() {
    const VALUE_BYTES: usize = 500_000;
    let follower = Member::start_within(1, SMALLEST).await;
    follower.raft.append_entries(append(0..1, &EntryPayload::Blank)).await.unwrap().unwrap();
    follower.disk.hold_syncs(LOG_DIR);
    let put = EntryPayload::Normal(encode_request(&Request::put("k", vec![7; VALUE_BYTES])).unwrap());
    let (read_count, accepted) =
        offer(&follower, (1..=30).map(|index| append(index..index + 1, &put)).collect());

    let queued_count = SMALLEST.log_queue_bytes.div_ceil(VALUE_BYTES);
    eventually("the log's queue is full", async || read_count() > queued_count).await;
    tokio::time::sleep(SETTLE).await;
    assert_eq!(read_count(), queued_count + 1);

    follower.disk.release_syncs();
    assert_eq!(accepted.await.unwrap(), 30);
}
