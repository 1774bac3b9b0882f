//! Handlers of etcd's Election service, with which clients elect a leader among themselves.

use std::collections::VecDeque;

use aspen_model::messages::v3electionpb::{
    CampaignRequest, CampaignResponse, LeaderKey, LeaderRequest, LeaderResponse, ProclaimRequest,
    ProclaimResponse, ResignRequest, ResignResponse,
};
use aspen_model::{
    Event, KeyRange, KeyValue, PutRequest, RangeRequest, Revision, SortOrder, SortTarget, TxnRequest,
};
use aspen_store::state::watch::{ChunkError, Notification, WatchStream, Watched, is_put};
use futures::{StreamExt, stream};
use tonic::Status;

use super::framing::Messages;
use super::kv::outcome;
use super::lock::not_found_as_unknown;
use super::waiters::{QueueEntry, is_created_at, keys_of};
use super::{Caller, Node};
use crate::admission::open::{Charge, Priority};
use crate::error::ApiError;

pub(super) async fn campaign(
    node: Node,
    caller: Caller,
    CampaignRequest { name, lease, value }: CampaignRequest,
) -> Result<CampaignResponse, ApiError> {
    let lease = node.lease_or_new(&caller, &name, lease).await?;
    let QueueEntry { key, created: rev } =
        node.queue(&caller, &name, lease, value).await.map_err(not_found_as_unknown)?;
    Ok(CampaignResponse { header: node.header_now()?, leader: Some(LeaderKey { name, key, rev, lease }) })
}

fn entry_of(leader: Option<LeaderKey>) -> Result<(QueueEntry, i64), ApiError> {
    let missing = || Status::unknown("\"leader\" field must be provided");
    let LeaderKey { key, rev, lease, .. } = leader.ok_or_else(missing)?;
    Ok((QueueEntry { key, created: rev }, lease))
}

pub(super) async fn proclaim(
    node: Node,
    caller: Caller,
    ProclaimRequest { leader, value }: ProclaimRequest,
) -> Result<ProclaimResponse, ApiError> {
    let (entry, lease) = entry_of(leader)?;
    let proclaim = TxnRequest {
        compare: vec![is_created_at(&entry.key, entry.created)],
        success: vec![PutRequest { lease, ..PutRequest::owned(entry.key, value) }.into()],
        failure: Vec::new(),
    };
    // Map `NotFound` to `Unknown`, as etcd does. Leave an `Outdated` error (users or roles have changed) as
    // it is, so that this node retries the call under the new permissions.
    let refused =
        |refusal: ApiError| if refusal.is_outdated() { refusal } else { not_found_as_unknown(refusal) };
    let reply = node.write(&caller, proclaim).await.map_err(refused)?;
    let header = node.header(reply.revision)?;
    if !outcome!(reply, Txn).succeeded {
        return Err(Status::unknown("election: not leader").into());
    }
    Ok(ProclaimResponse { header })
}

pub(super) async fn resign(
    node: Node,
    caller: Caller,
    ResignRequest { leader }: ResignRequest,
) -> Result<ResignResponse, ApiError> {
    let revision = node.leave(&caller, &entry_of(leader)?.0).await?;
    Ok(ResignResponse { header: node.header(revision)? })
}

pub(super) async fn leader(
    node: Node,
    caller: Caller,
    LeaderRequest { name }: LeaderRequest,
) -> Result<LeaderResponse, ApiError> {
    // The oldest key in the queue belongs to the leader.
    let oldest = RangeRequest {
        limit: 1,
        sort_order: SortOrder::Ascend.into(),
        sort_target: SortTarget::Create.into(),
        ..keys_of(&name).into()
    };
    let found = node.read(&caller, oldest).await?;
    let revision = found.header.map_or(0, |header| header.revision);
    let kv = found.kvs.into_iter().next().ok_or_else(|| Status::unknown("election: no leader"))?;
    Ok(LeaderResponse { header: node.header(revision)?, kv: Some(kv) })
}

/// The state of an `Observe` stream, which reports each new leader and each value that a leader proclaims.
struct Observer {
    node: Node,
    caller: Caller,
    name: bytes::Bytes,
    range: KeyRange,
    /// The keys of all candidates in the election. The key with the lowest create revision belongs to the
    /// leader.
    queue: Vec<KeyValue>,
    /// The memory reservation for the candidates in `queue`.
    charge: Option<Charge>,
    changes: WatchStream,
    last_sent: Option<KeyValue>,
    ready: VecDeque<(KeyValue, Revision)>,
}

pub(super) async fn observe(
    node: Node,
    caller: Caller,
    mut requests: Messages<LeaderRequest>,
) -> Result<Messages<LeaderResponse>, ApiError> {
    let request =
        requests.next().await.ok_or_else(|| Status::invalid_argument("the request is missing"))??;
    let range = keys_of(&request.name);
    let found = node.read(&caller, range.clone().into()).await?;
    let revision: Revision = found.header.map_or(0, |header| header.revision).into();
    let mut changes = node.service()?.replica.reader().watch();
    let watched = Watched { range: range.clone(), puts: true, deletions: true, with_previous: false };
    changes.add(0, watched, Some(revision.next()));
    let (last_sent, ready, charge) = Default::default();
    // Copy the name, because a slice would keep the whole request buffer alive as long as the stream.
    let name = request.name.to_vec().into();
    let queue = found.kvs;
    let mut observer = Observer { node, caller, name, range, queue, charge, changes, last_sent, ready };
    observer.note(revision)?;
    let leaders =
        stream::try_unfold(
            observer,
            |mut observer| async move { Ok(Some((observer.next().await?, observer))) },
        );
    Ok(leaders.boxed())
}

impl Observer {
    async fn next(&mut self) -> Result<LeaderResponse, ApiError> {
        let mut conditions = self.node.conditions();
        loop {
            self.node.ensure_may_still_read(&mut self.caller, &self.range)?;
            if let Some((kv, revision)) = self.ready.pop_front() {
                return Ok(LeaderResponse { header: self.node.header(revision)?, kv: Some(kv) });
            }
            let news = tokio::select! {
                news = self.changes.next() => news,
                () = conditions.changed() => continue,
            };
            match news? {
                Notification::Changes { events, up_to, .. } => {
                    let revision = |event: &Event| event.kv.as_ref().map(|kv| kv.mod_revision);
                    // Apply all events of a revision before reporting the leader. Otherwise a candidate that
                    // is deleted in the same revision as the leader could be reported as the next leader.
                    for events in events.chunk_by(|left, right| revision(left) == revision(right)) {
                        self.apply(events);
                        self.note(up_to)?;
                    }
                }
                Notification::Large { large, .. } => {
                    let revision = large.revision();
                    let mut chunks = self.changes.chunks(large);
                    loop {
                        match chunks.next().await {
                            Ok(Some(events)) => self.apply(&events),
                            Ok(None) => break self.note(revision)?,
                            Err(ChunkError::Compacted { .. }) => return Err(self.compacted()),
                            Err(ChunkError::State(error)) => return Err(error.into()),
                        }
                    }
                }
                Notification::Compacted { .. } => return Err(self.compacted()),
                Notification::Progress { .. } => {}
            }
        }
    }

    fn apply(&mut self, events: &[Event]) {
        for event in events {
            let kv = event.kv.as_ref().expect("an event has a key");
            self.queue.retain(|known| known.key != kv.key);
            if is_put(event) {
                self.queue.push(kv.clone());
            }
        }
    }

    fn compacted(&self) -> ApiError {
        let name = aspen_client::printable::bytes(&self.name);
        Status::unavailable(format!("the history of election {name} was compacted: observe it again")).into()
    }

    /// Updates the memory reservation for the candidates, and queues a response if the leader or its value
    /// has changed.
    fn note(&mut self, revision: Revision) -> Result<(), ApiError> {
        let bytes =
            self.queue.iter().map(|kv| size_of::<KeyValue>() + kv.key.len() + 2 * kv.value.len()).sum();
        self.charge = None;
        self.charge = Some(self.node.open.charge(&self.caller.connection, Priority::Stream, bytes)?);
        let leader = self.queue.iter().min_by_key(|kv| kv.create_revision);
        if let Some(leader) = leader
            && self.last_sent.as_ref() != Some(leader)
        {
            self.ready.push_back((leader.clone(), revision));
            self.last_sent = Some(leader.clone());
        }
        Ok(())
    }
}
