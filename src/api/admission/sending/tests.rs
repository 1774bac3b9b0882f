//! What a reply holds while its client reads slowly, or not at all.

use aspen_store::memory::MemorySizes;
use http_body_util::BodyExt;
use tokio::time::Instant;

use super::*;
use crate::fakes::FakeStore;
use crate::{Api, ApiState};

const REPLY_BYTES: usize = 1_000_000;

fn smallest() -> Arc<Shared> {
    Api::new(ApiState { memory: MemorySizes::within(0), ..crate::tests::state(FakeStore::default()) }).shared
}

/// Waits for all of one pool, and returns a reply that holds it.
async fn reply(shared: &Arc<Shared>, flow: u64) -> Option<Sending> {
    let permit = shared.replies.reserve_operations(Flow(flow), 1 << 20).await.ok()?;
    let response = crate::admission::output::json(vec![7; REPLY_BYTES], ReplyShare::new(permit));
    let call = shared.open.try_charge(Priority::Call, 1).unwrap();
    Some(send(shared.clone(), Flow(flow), Version::HTTP_2, call, response).into_body())
}

async fn piece(reply: &mut Sending) -> Result<Bytes, axum::Error> {
    Ok(reply.frame().await.unwrap()?.into_data().unwrap())
}

#[tokio::test(start_paused = true)]
async fn a_paused_reply_stays_until_another_needs_its_memory_and_then_ends_with_an_error() {
    let shared = smallest();
    let mut paused = reply(&shared, 1).await.unwrap();
    piece(&mut paused).await.unwrap();
    tokio::time::sleep(Duration::from_secs(100)).await;
    let (_unsent, began) = (piece(&mut paused).await.unwrap(), Instant::now());
    assert!(reply(&shared, 2).await.is_some());
    assert_eq!(began.elapsed().as_secs(), 3);
    assert!(piece(&mut paused).await.is_err());
}

#[tokio::test(start_paused = true)]
async fn a_slow_reader_keeps_its_reply_while_another_waits() {
    let shared = smallest();
    let mut slow = reply(&shared, 1).await.unwrap();
    tokio::spawn(async move { reply(&shared, 2).await });
    for _ in 0..10 {
        piece(&mut slow).await.unwrap();
        tokio::time::sleep(Duration::from_secs(2)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn without_spare_memory_a_reply_is_sent_in_full_with_one_short_piece_at_a_time() {
    let shared = smallest();
    let _all = Vec::from_iter(std::iter::from_fn(|| shared.open.try_spare(100)));
    let (mut reply, mut received) = (reply(&shared, 1).await.unwrap(), Vec::new());
    while received.len() < REPLY_BYTES {
        let unsent = piece(&mut reply).await.unwrap();
        assert!(
            unsent.len() <= UNCHARGED_PIECE_MAX_BYTES && reply.frame().now_or_never().flatten().is_none()
        );
        received.extend_from_slice(&unsent);
    }
    assert!(received == vec![7; REPLY_BYTES]);
}

/// A stream that always has more to send, and that holds `kept` until it is reset.
fn endless_stream(shared: &Arc<Shared>, kept: impl Send + 'static) -> Sending {
    let frames = futures::stream::repeat_with(move || {
        let _held_until_the_end = &kept;
        Ok::<_, axum::Error>(vec![7_u8; REPLY_BYTES])
    });
    let mut response = Response::new(Body::from_stream(frames));
    response.extensions_mut().insert(Streamed::Messages);
    let call = shared.open.try_charge(Priority::Call, 1).unwrap();
    send(shared.clone(), Flow(1), Version::HTTP_2, call, response).into_body()
}

#[tokio::test(start_paused = true)]
async fn a_paused_stream_releases_its_messages_once_writes_are_refused() {
    let shared = smallest();
    let messages = shared.open.try_charge(Priority::Stream, 100_000).unwrap();
    let mut paused = endless_stream(&shared, messages);
    piece(&mut paused).await.unwrap();
    tokio::time::sleep(Duration::from_secs(100)).await;
    piece(&mut paused).await.unwrap();

    let _all = Vec::from_iter(std::iter::from_fn(|| shared.open.try_charge(Priority::Bulk, CALL_BYTES)));
    tokio::time::sleep(Duration::from_secs(4)).await;
    assert!(shared.open.try_charge(Priority::Bulk, CALL_BYTES).is_some());
    assert!(piece(&mut paused).await.is_err());
}

#[tokio::test(start_paused = true)]
async fn a_paused_stream_releases_its_line_for_another_line_of_the_gateway() {
    let shared = smallest();
    let spare = &shared.replies.spare;
    let mut paused = endless_stream(&shared, spare.try_acquire(spare.usage().capacity).unwrap());
    piece(&mut paused).await.unwrap();
    assert!(spare.acquire(Flow(2), 100_000, Duration::from_secs(5)).await.is_some());
    assert!(piece(&mut paused).await.is_err());
}
