//! The times and authors of revisions in the files of the state.

use aspen_model::json::AuthorSpan;
use aspen_model::{Author, AuthorKind};

use super::*;
use crate::mvcc::encoding::encode_with;
use crate::mvcc::logged::Trailer;
use crate::offline::verify;

#[tokio::test]
async fn times_come_with_refused_requests_too_and_travel_in_snapshots() {
    let (leader_disk, disk) = (Disk::new(), Disk::new());
    let (mut leader, mut state) = (leader_disk.open(), disk.open());
    let put = Request::put("k", "v");
    let refused =
        Request::new(aspen_model::PutRequest { lease: 9, ..aspen_model::PutRequest::new("k", "v") });
    let requests = [(&put, 0), (&put, 7_000), (&put, 0), (&refused, 9_000), (&put, 0)];
    let entries = (1..).zip(requests).map(|(index, (request, proposed_at_ms))| {
        let proposal = encode_with(request, &Trailer { proposed_at_ms, ..Trailer::default() }).unwrap();
        Entry::new(log_id(index), EntryPayload::Normal(proposal))
    });
    apply(&mut leader, entries.collect()).await;
    let sent = snapshot(&mut leader).await;
    let data = received(&sent, &state).await;
    state.install_snapshot(&sent.meta, data).await.unwrap();
    drop(state);
    verify::state::verify_file(&disk.state_file()).unwrap();

    let (_, spans) = disk.open().reader().time_spans(Revision(0), Revision(9), 9).await.unwrap();
    let spans: Vec<_> = spans.iter().map(|span| (span.first, span.last, span.time_ms)).collect();
    assert_eq!(spans, [(3, 4, 7_000), (5, 5, 9_000)]);
}

#[tokio::test]
async fn authors_travel_in_snapshots_and_continue_after_a_restart() {
    let (leader_disk, disk) = (Disk::new(), Disk::new());
    let (mut leader, mut state) = (leader_disk.open(), disk.open());
    let author = |index: u64| Author::new(AuthorKind::Client, format!("client-{index}"));
    let put = |index| {
        let trailer = Trailer { author: author(index).to_bytes().into(), ..Trailer::default() };
        Entry::new(
            log_id(index),
            EntryPayload::Normal(encode_with(&Request::put("k", "v"), &trailer).unwrap()),
        )
    };
    apply(&mut leader, (1..100).map(put).collect()).await;
    let sent = snapshot(&mut leader).await;
    let data = received(&sent, &state).await;
    state.install_snapshot(&sent.meta, data).await.unwrap();
    drop(state);
    verify::state::verify_file(&disk.state_file()).unwrap();

    let mut state = disk.open();
    apply(&mut state, vec![put(100)]).await;
    let (page, _) = state.reader().authors(Revision(0), Revision(999)).await.unwrap();
    let expected: Vec<_> =
        (1..=100).map(|index| AuthorSpan::new(index + 1, index + 1, author(index))).collect();
    assert_eq!(page.spans, expected);
}
