//! Watches all keys of the source etcd, and returns their changes in batches that each fit into one request
//! to the destination cluster.
//!
//! # Invariants
//!
//! Each change is returned once and in order, even if the stream breaks between two responses (fragments)
//! that carry the same revision.

use std::collections::VecDeque;

use aspen_model::messages::etcdserverpb::watch_request::RequestUnion;
use aspen_model::messages::etcdserverpb::{WatchCreateRequest, WatchRequest, WatchResponse};
use aspen_model::{Event, KeyRange, KeyValue, RangeResponse, limits};
use futures::FutureExt;

use super::grpc::{Connection, Failure, Responses};
use super::history::{RANGE, probe};
use super::source::{RETRY_PAUSE, SourceStore};
use crate::Error;

/// Target size of a batch of changes. A batch ends after the last complete revision that fits. It is larger
/// only if its first revision alone exceeds this size.
const BATCH_BYTES: usize = 512 * 1024;

/// A revision whose changes exceed this size is split over several batches. After such a split, the
/// destination cluster can no longer keep the source's revision numbers. Any transaction within etcd's
/// default limits is smaller, and so is a delete of about 50,000 keys.
const REVISION_MAX_BYTES: usize = 6 * 1024 * 1024;

const _: () = assert!(REVISION_MAX_BYTES < limits::REQUEST_CEILING_BYTES);

/// A run of consecutive changes from the source's watch, small enough for one request to the destination
/// cluster.
pub(super) struct Batch {
    pub(super) events: Vec<Event>,
    /// The revision of the last event.
    pub(super) revision: u64,
    /// Whether the next batch has more events of that revision.
    pub(super) is_partial: bool,
}

pub(super) struct SourceWatch {
    /// The current watch stream, or `None` after it has broken.
    responses: Option<Responses<WatchResponse>>,
    received: Received,
}

/// Buffers the watch events that have arrived but are not in a batch yet. Also tracks where a new watch must
/// resume if the stream breaks.
#[derive(Default)]
struct Received {
    events: VecDeque<Event>,
    /// The size of `events` in a batch.
    bytes: usize,
    /// The first revision whose events may not all have arrived. After a reconnect, the new watch starts at
    /// this revision.
    revision: i64,
    /// How many events of `revision` have arrived.
    count: usize,
    /// After a reconnect, the number of already received events that the new stream has yet to repeat. They
    /// are skipped.
    repeated_count: usize,
}

impl SourceWatch {
    pub(super) async fn new(source: &SourceStore<'_>, from: u64) -> Result<Self, Error> {
        let received = Received { revision: from.cast_signed(), ..Received::default() };
        Ok(Self { responses: Some(open(source, received.revision).await?), received })
    }

    /// Waits for the next batch, without a timeout. The batch has all complete revisions that have arrived,
    /// as far as they fit, because each batch costs the destination cluster a commit. This is cancel-safe.
    pub(super) async fn next(&mut self, source: &SourceStore<'_>) -> Result<Batch, Error> {
        loop {
            let mut received = Ok(());
            while self.received.bytes < BATCH_BYTES
                && let Some(response) = self.responses.as_mut().and_then(|it| it.next().now_or_never())
            {
                received = self.receive(source, response);
            }
            // The changes from before a failure come first. A lasting failure recurs on the next stream.
            if let Some(batch) = self.received.take_batch() {
                return Ok(batch);
            }
            received?;
            let Some(responses) = &mut self.responses else {
                tokio::time::sleep(RETRY_PAUSE).await;
                self.responses = Some(open(source, self.received.revision).await?);
                self.received.expect_repetition();
                continue;
            };
            let response = responses.next().await;
            self.receive(source, response)?;
        }
    }

    /// Buffers the events of a response. A failure closes the stream, and is an error unless it may pass.
    fn receive(
        &mut self,
        source: &SourceStore<'_>,
        response: Result<WatchResponse, Failure>,
    ) -> Result<(), Error> {
        match response.and_then(validate).inspect_err(|_| self.responses = None) {
            Ok(response) => {
                response.events.iter().map(kv).for_each(|kv| source.history.record(kv, kv.mod_revision));
                self.received.add(response);
                Ok(())
            }
            Err(
                Failure::Unavailable(_) | Failure::Ambiguous(_) | Failure::Tls(_) | Failure::StaleToken(_),
            ) => Ok(()),
            Err(failure) => Err(source.error(&failure)),
        }
    }
}

/// Opens a watch from `start_revision`, and returns its stream once the source has confirmed that the watch
/// is created.
async fn open(source: &SourceStore<'_>, start_revision: i64) -> Result<Responses<WatchResponse>, Error> {
    let KeyRange { key, range_end } = KeyRange::all();
    let create = WatchCreateRequest { key, range_end, start_revision, fragment: true, ..Default::default() };
    let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    let opened = source.retry(async |connection: &Connection| {
        // Fail if the source was compacted at `start_revision`: this read of the preceding revision then
        // returns an error. The watch alone would not detect that compaction, because older versions of etcd
        // accept a watch from the compacted revision, but omit that revision's deletions.
        connection.call::<RangeResponse>(RANGE, &probe(start_revision - 1)).await?;
        let mut responses = connection.stream::<WatchResponse>("Watch/Watch", &request).await?;
        match validate(responses.next().await?)? {
            first if first.created && first.events.is_empty() => Ok(responses),
            _ => Err(Failure::Refused("it did not confirm the watch".to_owned())),
        }
    });
    opened.await.map_err(|failure| source.error(&failure))
}

fn validate(response: WatchResponse) -> Result<WatchResponse, Failure> {
    if response.compact_revision != 0 {
        Err(Failure::Compacted)
    } else if response.canceled {
        Err(Failure::of_message(&format!("it closed the watch: {}", response.cancel_reason)))
    } else if response.events.iter().any(|event| event.kv.is_none()) {
        Err(Failure::Refused("it sent a change without a key".to_owned()))
    } else {
        Ok(response)
    }
}

pub(super) fn kv(event: &Event) -> &KeyValue {
    event.kv.as_ref().expect("each event of the source has a key")
}

fn bytes_of(event: &Event) -> usize {
    kv(event).key.len() + kv(event).value.len() + limits::KV_OVERHEAD_BYTES
}

impl Received {
    fn expect_repetition(&mut self) {
        self.repeated_count = self.count;
    }

    fn add(&mut self, response: WatchResponse) {
        // Work out whether this response completes a revision. A response without events never does: it is
        // only a progress notification, and may arrive between two fragments of one revision.
        let ends_revision = !response.fragment && !response.events.is_empty();
        let repeated = self.repeated_count.min(response.events.len());
        self.repeated_count -= repeated;
        for event in response.events.into_iter().skip(repeated) {
            if kv(&event).mod_revision != self.revision {
                (self.revision, self.count) = (kv(&event).mod_revision, 0);
            }
            self.count += 1;
            self.bytes += bytes_of(&event);
            self.events.push_back(event);
        }
        if ends_revision {
            (self.revision, self.count) = (self.revision.saturating_add(1), 0);
        }
    }

    fn take_batch(&mut self) -> Option<Batch> {
        let (count, is_partial) = next_batch(&self.events, self.count > 0)?;
        let revision = kv(&self.events[count - 1]).mod_revision.cast_unsigned();
        let events: Vec<Event> = self.events.drain(..count).collect();
        self.bytes -= events.iter().map(bytes_of).sum::<usize>();
        Some(Batch { events, revision, is_partial })
    }
}

/// Returns how many of `events` go into the next batch, and whether that batch ends in the middle of a
/// revision. Returns `None` if more events must arrive first.
fn next_batch(events: &VecDeque<Event>, is_fragment: bool) -> Option<(usize, bool)> {
    let mut complete_count = 0;
    let mut bytes = 0;
    for (count, event) in events.iter().enumerate() {
        if count > 0 && kv(&events[count - 1]).mod_revision != kv(event).mod_revision {
            complete_count = count;
        }
        bytes += bytes_of(event);
        if complete_count > 0 && bytes > BATCH_BYTES {
            return Some((complete_count, false));
        }
        if count > 0 && bytes > REVISION_MAX_BYTES {
            return Some((count, true));
        }
    }
    let count = if is_fragment { complete_count } else { events.len() };
    (count > 0).then_some((count, false))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Builds events from pairs of a revision and the size of the value in KiB.
    fn events(of: &[(i64, usize)]) -> VecDeque<Event> {
        let kv = |&(mod_revision, kib): &(i64, usize)| KeyValue {
            mod_revision,
            value: vec![0; kib * 1024].into(),
            ..KeyValue::default()
        };
        of.iter().map(|event| Event { kv: Some(kv(event)), ..Event::default() }).collect()
    }

    #[test]
    fn a_stream_that_breaks_after_any_fragment_gives_each_change_once() {
        let all = Vec::from(events(&[(5, 1), (6, 4_000), (6, 4_001), (6, 2), (7, 3), (7, 4)]));
        for (cut, fragment_count) in (0..=all.len()).flat_map(|cut| [(cut, 1), (cut, 2), (cut, 9)]) {
            let (mut received, mut given) = (Received { revision: 5, ..Received::default() }, Vec::new());
            for end in [cut, cut, all.len()] {
                let start = all.partition_point(|event| kv(event).mod_revision < received.revision);
                received.expect_repetition();
                for events in all[start..end].chunks(fragment_count) {
                    let fragment = events.last() != all.last();
                    received.add(WatchResponse { events: events.to_vec(), fragment, ..Default::default() });
                    received.add(WatchResponse::default());
                    given.extend(std::iter::from_fn(|| received.take_batch()).flat_map(|batch| batch.events));
                }
            }
            assert!(
                given == all && (received.revision, received.bytes) == (8, 0),
                "cut after {cut}, in fragments of {fragment_count}"
            );
        }
    }

    #[test]
    fn a_batch_ends_inside_a_revision_only_if_that_fits_into_no_request() {
        assert_eq!(next_batch(&events(&[]), false), None);
        assert_eq!(next_batch(&events(&[(1, 1), (2, 1), (2, 1)]), false), Some((3, false)));
        assert_eq!(next_batch(&events(&[(1, 1), (2, 1), (2, 1)]), true), Some((1, false)));
        assert_eq!(next_batch(&events(&[(2, 1), (2, 1)]), true), None);
        assert_eq!(next_batch(&events(&[(1, 400), (1, 400), (2, 1)]), false), Some((2, false)));
        assert_eq!(next_batch(&events(&[(1, 9_000)]), false), Some((1, false)));
        assert_eq!(next_batch(&events(&[(1, 4_000), (1, 4_000)]), true), Some((1, true)));
    }
}
