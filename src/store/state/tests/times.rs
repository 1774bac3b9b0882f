//! The times of revisions in the files of the state.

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
