//! A watch of all keys of the source, which gives their changes in batches that each fit into one request.

use std::collections::VecDeque;

use aspen_model::{Event, EventType, limits};
use bytes::BytesMut;
use http_body_util::BodyExt;
use hyper::body::Incoming;
use serde::Deserialize;
use serde_json::{Value, json};

use super::source::{ANSWER_MAX_BYTES, Old, OldKey, number};
use crate::error::CliError;

/// Bytes after which a batch gets no further revision.
const BATCH_BYTES: usize = 512 * 1024;

/// Bytes after which a revision is split, so that the cluster cannot keep its number. Each transaction that etcd takes by
/// default fits, and so does a delete of about 50,000 keys.
const REVISION_MAX_BYTES: usize = 6 * 1024 * 1024;

const _: () = assert!(REVISION_MAX_BYTES < limits::REQUEST_CEILING_BYTES);

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Line {
    result: Response,
    error: Option<Value>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Response {
    canceled: bool,
    cancel_reason: String,
    /// Set if changes that were asked for are gone.
    #[serde(deserialize_with = "number")]
    compact_revision: u64,
    /// The next response may have more events of the last revision.
    fragment: bool,
    events: Vec<OldEvent>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct OldEvent {
    r#type: String,
    kv: OldKey,
}

/// Consecutive changes.
pub(super) struct Batch {
    pub(super) events: Vec<Event>,
    /// The revision of the last one.
    pub(super) revision: u64,
    /// That revision has more changes.
    pub(super) is_partial: bool,
}

pub(super) struct OldWatch {
    body: Incoming,
    input: BytesMut,
    /// Bytes of the input that have no line end.
    scanned: usize,
    events: VecDeque<OldEvent>,
    is_fragment: bool,
}

impl OldWatch {
    pub(super) async fn new(old: &Old, from: u64) -> Result<Self, CliError> {
        let create = json!({ "create_request": {
            "key": "AA==", "range_end": "AA==", "start_revision": from.to_string(), "fragment": true,
        }});
        let body = old.open("watch", &create).await?;
        Ok(Self { body, input: BytesMut::new(), scanned: 0, events: VecDeque::new(), is_fragment: false })
    }

    /// The next changes. It waits for them as long as it takes, and can be dropped at any time.
    pub(super) async fn next(&mut self, old: &Old) -> Result<Batch, CliError> {
        loop {
            if let Some((count, is_partial)) = next_batch(&self.events, self.is_fragment) {
                let revision = self.events[count - 1].kv.mod_revision;
                return Ok(Batch {
                    events: self.events.drain(..count).map(Event::from).collect(),
                    revision,
                    is_partial,
                });
            }
            let response = self.next_response(old).await?;
            // A progress notification may come between two fragments.
            if !response.events.is_empty() {
                self.is_fragment = response.fragment;
                self.events.extend(response.events);
            }
        }
    }

    async fn next_response(&mut self, old: &Old) -> Result<Response, CliError> {
        let end = loop {
            if let Some(end) = self.input[self.scanned..].iter().position(|byte| *byte == b'\n') {
                break std::mem::take(&mut self.scanned) + end;
            }
            self.scanned = self.input.len();
            if self.scanned > ANSWER_MAX_BYTES {
                return Err(old.too_large());
            }
            let frame = self.body.frame().await.ok_or_else(|| old.failed("the source closed the watch"))?;
            self.input.extend_from_slice(
                &frame.map_err(|error| old.failed(error))?.into_data().unwrap_or_default(),
            );
        };
        let line = self.input.split_to(end + 1);
        let Line { result, error } = serde_json::from_slice(&line).map_err(|error| old.failed(error))?;
        match (error, result.canceled, result.compact_revision) {
            (None, false, _) => Ok(result),
            (Some(error), ..) => Err(old.failed(format!("the source closed the watch: {error}"))),
            (None, true, 0) => {
                Err(old.failed(format!("the source closed the watch: {}", result.cancel_reason)))
            }
            (None, true, oldest) => Err(old.failed(format!(
                "the source compacted changes before revision {oldest} that were not imported yet"
            ))),
        }
    }
}

/// How many events the next batch has, and whether it ends inside a revision; none if more events are needed first.
fn next_batch(events: &VecDeque<OldEvent>, is_fragment: bool) -> Option<(usize, bool)> {
    let (mut whole_count, mut bytes) = (0, 0);
    for (count, event) in events.iter().enumerate() {
        if count > 0 && events[count - 1].kv.mod_revision != event.kv.mod_revision {
            whole_count = count;
        }
        bytes += event.kv.key.len() + event.kv.value.len() + limits::KV_OVERHEAD_BYTES;
        if whole_count > 0 && bytes > BATCH_BYTES {
            return Some((whole_count, false));
        }
        if count > 0 && bytes > REVISION_MAX_BYTES {
            return Some((count, true));
        }
    }
    let count = if is_fragment { whole_count } else { events.len() };
    (count > 0).then_some((count, false))
}

impl From<OldEvent> for Event {
    fn from(old: OldEvent) -> Self {
        let kind = if old.r#type == "DELETE" { EventType::Delete } else { EventType::Put };
        Self { r#type: kind.into(), ..old.kv.into() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Events from their revisions and the KiB of their values.
    fn events(of: &[(u64, usize)]) -> VecDeque<OldEvent> {
        let kv = |&(mod_revision, kib): &(u64, usize)| OldKey {
            mod_revision,
            value: vec![0; kib * 1024].into(),
            ..OldKey::default()
        };
        of.iter().map(|event| OldEvent { kv: kv(event), ..OldEvent::default() }).collect()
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
