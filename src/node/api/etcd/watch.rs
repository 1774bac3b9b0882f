//! Watches: one stream carries many of them.
//!
//! The stream is made piece by piece as the client takes it, so a client that takes nothing costs no memory but that of
//! its inbox ([`aspen_store::watch`]).

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use aspen_model::messages::etcdserverpb::watch_create_request::FilterType;
use aspen_model::messages::etcdserverpb::watch_request::RequestUnion;
use aspen_model::messages::etcdserverpb::{
    WatchCancelRequest, WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse,
};
use aspen_model::{Event, KeyRange, Revision, limits};
use aspen_store::watch::{News, WatchStream, Watched};
use bytes::Bytes;
use futures::{StreamExt, stream};
use prost::Message;
use tokio::time::{Interval, MissedTickBehavior};
use tonic::Status;

use super::method::Messages;
use super::{Caller, Etcd, Refusal};

/// Pause between two looks whether there is a leader, whether the client still has its rights, and which watches are idle.
const CHECK_INTERVAL_MS: u64 = 1_000;

/// Looks that must find no leader before a client is told so that asked for it. An election takes less.
const LEADERLESS_MAX_COUNT: u32 = 3;

/// Looks in which a watch told nothing, after which a client that asked for it learns how far the watch has come.
const IDLE_MAX_COUNT: u32 = 5;

/// Watches of one stream.
const WATCHES_MAX_COUNT: usize = 20_000;

/// Longest response to a client that takes longer ones in pieces.
const FRAGMENT_MAX_BYTES: usize = limits::REQUEST_MAX_BYTES;

/// The watches of a client, with what it has asked for.
struct Session {
    etcd: Etcd,
    caller: Caller,
    requests: Messages<WatchRequest>,
    has_half_closed: bool,
    changes: WatchStream,
    watches: BTreeMap<i64, Options>,
    next_id: i64,
    ready: VecDeque<WatchResponse>,
    /// Whether the client waits to be told how far all watches have come.
    wants_progress: bool,
    checks: Interval,
    leaderless_count: u32,
}

struct Options {
    range: KeyRange,
    has_fragments: bool,
    /// The looks since it told something; none if the client does not ask for progress.
    idle_count: Option<u32>,
}

pub(super) async fn watch(
    etcd: Etcd,
    caller: Caller,
    requests: Messages<WatchRequest>,
) -> Result<Messages<WatchResponse>, Refusal> {
    let mut checks = tokio::time::interval(Duration::from_millis(CHECK_INTERVAL_MS));
    checks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let session = Session {
        changes: etcd.service()?.reader().watch(),
        etcd,
        caller,
        requests,
        has_half_closed: false,
        watches: BTreeMap::new(),
        next_id: 0,
        ready: VecDeque::new(),
        wants_progress: false,
        checks,
        leaderless_count: 0,
    };
    let responses = stream::try_unfold(session, |mut session| async move {
        Ok(session.next().await?.map(|response| (response, session)))
    });
    Ok(responses.boxed())
}

impl Session {
    /// The next response; none once the client has ended its side and all watches.
    async fn next(&mut self) -> Result<Option<WatchResponse>, Refusal> {
        loop {
            if let Some(response) = self.ready.pop_front() {
                return Ok(Some(response));
            }
            if self.has_half_closed && self.watches.is_empty() {
                return Ok(None);
            }
            tokio::select! {
                request = self.requests.next(), if !self.has_half_closed => match request {
                    Some(Ok(request)) => self.take(request)?,
                    // The connection has ended.
                    Some(Err(_)) => return Ok(None),
                    None => self.has_half_closed = true,
                },
                news = self.changes.next() => {
                    let news = news?;
                    if self.etcd.ensure_current(&self.caller).is_err() {
                        self.check_rights()?;
                    }
                    self.tell(news)?;
                }
                _ = self.checks.tick() => self.check()?,
            }
        }
    }

    fn take(&mut self, request: WatchRequest) -> Result<(), Refusal> {
        match request.request_union {
            Some(RequestUnion::CreateRequest(create)) => self.create(create),
            Some(RequestUnion::CancelRequest(WatchCancelRequest { watch_id })) => {
                if self.watches.remove(&watch_id).is_some() {
                    self.changes.remove(watch_id);
                    let header = self.etcd.header_now()?;
                    self.ready.push_back(WatchResponse {
                        header,
                        watch_id,
                        canceled: true,
                        ..Default::default()
                    });
                }
                Ok(())
            }
            Some(RequestUnion::ProgressRequest(WatchProgressRequest {})) => {
                self.wants_progress = true;
                self.changes.ask_progress();
                Ok(())
            }
            None => Ok(()),
        }
    }

    fn create(&mut self, create: WatchCreateRequest) -> Result<(), Refusal> {
        let first = Bytes::from_static(b"\0");
        let key = if create.key.is_empty() { first } else { create.key };
        let range = KeyRange { key, range_end: create.range_end };
        let header = self.etcd.header_now()?;
        let watch_id = match create.watch_id {
            0 => {
                while self.watches.contains_key(&self.next_id) {
                    self.next_id += 1;
                }
                self.next_id
            }
            id => id,
        };
        let refusal = match self.etcd.ensure_may_read(&self.caller, &range) {
            // Clients of Go read the error out of this text.
            Err(denied) => {
                let denied = Status::from(denied);
                Some(format!("rpc error: code = {:?} desc = {}", denied.code(), denied.message()))
            }
            Ok(()) if create.start_revision < 0 => {
                Some("etcdserver: mvcc: required revision has been compacted".to_owned())
            }
            Ok(()) if range.is_empty() => Some("mvcc: watcher range is empty".to_owned()),
            Ok(()) if self.watches.contains_key(&watch_id) => {
                Some("mvcc: duplicate watch ID provided on the WatchStream".to_owned())
            }
            Ok(()) if self.watches.len() >= WATCHES_MAX_COUNT => Some(format!(
                "this stream has {WATCHES_MAX_COUNT} watches, the most that one has: open another"
            )),
            Ok(()) => None,
        };
        if let Some(cancel_reason) = refusal {
            let refused = WatchResponse {
                header,
                watch_id: -1,
                created: true,
                canceled: true,
                cancel_reason,
                ..Default::default()
            };
            self.ready.push_back(refused);
            return Ok(());
        }
        let created = WatchResponse { header, watch_id, created: true, ..Default::default() };
        let from = (create.start_revision > 0).then(|| Revision::from(create.start_revision));
        let oldest = self.etcd.service()?.reader().compacted_revision();
        if from.is_some_and(|from| from < oldest) {
            self.ready.push_back(created);
            return self.end_compacted(watch_id, oldest);
        }
        let filters = |kind: FilterType| create.filters.contains(&kind.into());
        let watched = Watched {
            range: range.clone(),
            puts: !filters(FilterType::Noput),
            deletions: !filters(FilterType::Nodelete),
            with_previous: create.prev_kv,
        };
        let idle_count = create.progress_notify.then_some(0);
        self.watches.insert(watch_id, Options { range, has_fragments: create.fragment, idle_count });
        let newest = self.changes.add(watch_id, watched, from);
        // A client that reconnects before it has seen an event goes on behind this revision.
        self.ready.push_back(WatchResponse { header: self.etcd.header(newest)?, ..created });
        Ok(())
    }

    fn end_compacted(&mut self, watch_id: i64, oldest: Revision) -> Result<(), Refusal> {
        self.watches.remove(&watch_id);
        let header = self.etcd.header_now()?;
        let compact_revision = oldest.into();
        let ended =
            WatchResponse { header, watch_id, canceled: true, compact_revision, ..Default::default() };
        self.ready.push_back(ended);
        Ok(())
    }

    fn tell(&mut self, news: News) -> Result<(), Refusal> {
        match news {
            News::Changes { id, events, up_to } => self.tell_changes(id, events, up_to),
            News::Compacted { id, oldest } => self.end_compacted(id, oldest),
            News::Progress { revision } => {
                let header = self.etcd.header(revision)?;
                if std::mem::take(&mut self.wants_progress) {
                    self.ready.push_back(WatchResponse { header, watch_id: -1, ..Default::default() });
                }
                for (watch_id, options) in &mut self.watches {
                    if options.idle_count.is_some_and(|count| count >= IDLE_MAX_COUNT) {
                        options.idle_count = Some(0);
                        self.ready.push_back(WatchResponse {
                            header,
                            watch_id: *watch_id,
                            ..Default::default()
                        });
                    }
                }
                Ok(())
            }
        }
    }

    fn tell_changes(&mut self, watch_id: i64, events: Vec<Event>, up_to: Revision) -> Result<(), Refusal> {
        let header = self.etcd.header(up_to)?;
        let Some(options) = self.watches.get_mut(&watch_id) else { return Ok(()) };
        options.idle_count = options.idle_count.map(|_| 0);
        let response = WatchResponse { header, watch_id, ..Default::default() };
        if !options.has_fragments {
            self.ready.push_back(WatchResponse { events, ..response });
            return Ok(());
        }
        let (mut piece, mut bytes) = (Vec::new(), 0);
        for event in events {
            let event_bytes = event.encoded_len();
            if bytes + event_bytes > FRAGMENT_MAX_BYTES && !piece.is_empty() {
                let events = std::mem::take(&mut piece);
                self.ready.push_back(WatchResponse { fragment: true, events, ..response.clone() });
                bytes = 0;
            }
            bytes += event_bytes;
            piece.push(event);
        }
        self.ready.push_back(WatchResponse { events: piece, ..response });
        Ok(())
    }

    fn check(&mut self) -> Result<(), Refusal> {
        if self.caller.credentials().needs_leader {
            let has_leader = self.etcd.service()?.has_leader();
            self.leaderless_count = if has_leader { 0 } else { self.leaderless_count + 1 };
            if self.leaderless_count >= LEADERLESS_MAX_COUNT {
                return Err(Status::unavailable("etcdserver: no leader").into());
            }
        }
        if self.etcd.ensure_current(&self.caller).is_err() {
            self.check_rights()?;
        }
        let mut is_idle = false;
        for count in self.watches.values_mut().filter_map(|options| options.idle_count.as_mut()) {
            *count += 1;
            is_idle |= *count >= IDLE_MAX_COUNT;
        }
        if is_idle {
            self.changes.ask_progress();
        }
        Ok(())
    }

    /// Ends the watches that the client may not have any more.
    fn check_rights(&mut self) -> Result<(), Refusal> {
        self.caller = self.etcd.caller(self.caller.credentials())?;
        let (etcd, caller) = (&self.etcd, &self.caller);
        let denied =
            self.watches.extract_if(.., |_, options| etcd.ensure_may_read(caller, &options.range).is_err());
        for (watch_id, _) in denied {
            self.changes.remove(watch_id);
            let (header, cancel_reason) = (etcd.header_now()?, "etcdserver: permission denied".to_owned());
            let ended =
                WatchResponse { header, watch_id, canceled: true, cancel_reason, ..Default::default() };
            self.ready.push_back(ended);
        }
        Ok(())
    }
}
