//! What waits for a member whose disk or state machine does not keep up.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use aspen_model::{NodeId, Request};
use aspen_raft::backend::KeyValueStore;
use aspen_raft::consensus::inbound;
use aspen_store::memory::MemorySizes;
use aspen_store::mvcc::encoding::encode_request;
use aspen_store::types::{Entry, LogId, TypeConfig, Vote};
use aspen_store::wal::LOG_DIR;
use futures::{StreamExt, stream};
use openraft::EntryPayload;
use openraft::raft::AppendEntriesRequest;
use openraft::testing::log_id;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

use super::support::{PATIENCE, agree_to_found, nodes};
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

/// Offers requests to a follower. Returns the number that it has read so far, and a task that counts those
/// which it accepts.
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

/// Stops a member's state machine, as a long delete does, until the returned sender is dropped.
async fn pause_applying(member: &Member) -> oneshot::Sender<()> {
    let (release, released) = oneshot::channel();
    member
        .raft
        .external_state_machine_request(|_| Box::pin(async move { drop(released.await) }))
        .await
        .unwrap();
    release
}

/// The end of a member's log. Raft itself answers, so it is not blocked.
async fn last_index(member: &Member) -> u64 {
    let last = member.raft.with_raft_state(|state| state.log_ids.last().map_or(0, LogId::index));
    tokio::time::timeout(PATIENCE, last).await.expect("Raft answers").unwrap()
}

async fn smallest_leader() -> Member {
    let leader = Member::start_within(1, SMALLEST).await;
    agree_to_found(&[&leader.transport]);
    leader.raft.initialize(nodes(&[leader.transport.endpoint.own_peer()])).await.unwrap();
    eventually("it leads", async || leader.leader().is_some()).await;
    leader.put("first").await;
    leader
}

/// Begins writes of random values, and gives them up as a client with a short timeout does.
async fn abandon_puts(leader: &Member, count: usize, value_bytes: usize) {
    let put = |_| {
        let value = Vec::from_iter(rand::random_iter::<u8>().take(value_bytes));
        leader.service.kv.write(Request::put("k", value).into())
    };
    let puts = futures::future::join_all((0..count).map(put));
    tokio::time::timeout(Duration::from_millis(20), puts).await.ok();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_that_does_not_apply_stops_reading_appends_and_its_raft_goes_on() {
    const SINGLE_COUNT: u64 = 3_000;
    let follower = Member::start_within(1, SMALLEST).await;
    let paused = pause_applying(&follower).await;
    // Each of these requests is a command for the state machine. openraft's default channel holds 1,024.
    let singles = (0..SINGLE_COUNT).map(|index| index..index + 1);
    let batches = (0..100).map(|batch| SINGLE_COUNT + 500 * batch..SINGLE_COUNT + 500 * (batch + 1));
    let requests = singles.chain(batches).map(|indexes| append(indexes, &EntryPayload::Blank));
    let (read_count, accepted) = offer(&follower, requests.collect());

    eventually("it has its limit", async || last_index(&follower).await >= inbound::UNAPPLIED_MAX_ENTRIES)
        .await;
    tokio::time::sleep(SETTLE).await;
    assert!(read_count() < 3_080, "it has read {} of 3,100 requests", read_count());

    drop(paused);
    assert_eq!(accepted.await.unwrap(), 3_100);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_does_not_apply_logs_a_limited_number_of_writes() {
    let leader = smallest_leader().await;
    let before = last_index(&leader).await;
    eventually("it has applied its log", async || {
        leader.service.replica.reader().applied_index() >= Some(before)
    })
    .await;
    let paused = pause_applying(&leader).await;
    let limit = before + SMALLEST.requests_count as u64 + 1_024;
    eventually("it has logged its limit", async || {
        abandon_puts(&leader, 200, 10).await;
        last_index(&leader).await >= limit
    })
    .await;
    for _ in 0..20 {
        abandon_puts(&leader, 200, 10).await;
    }
    assert!(last_index(&leader).await <= limit + 1_024);

    drop(paused);
    leader.put("afterwards").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn abandoned_writes_do_not_pile_up_before_the_disk_of_a_leader() {
    const VALUE_BYTES: usize = 100_000;
    let leader = smallest_leader().await;
    let before = last_index(&leader).await;
    leader.disk.hold_syncs(LOG_DIR);
    for _ in 0..30 {
        abandon_puts(&leader, 3, VALUE_BYTES).await;
    }
    leader.disk.release_syncs();
    leader.put("afterwards").await;
    // A few entries only carry the time.
    let max_count = (SMALLEST.log_queue_bytes + SMALLEST.log_batch_bytes) / VALUE_BYTES + 15;
    let logged_count = last_index(&leader).await - before;
    assert!(logged_count <= max_count as u64, "{logged_count} of 90 abandoned writes were kept");
}
