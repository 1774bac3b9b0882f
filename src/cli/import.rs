//! Copies a running etcd: all keys as of one revision, with their leases, and then whatever changes there, until it is
//! interrupted. It never overwrites a key that somebody else has written in the new cluster.

mod leases;
mod source;

use std::collections::{BTreeSet, HashMap};
use std::time::Duration;

use aspen_client::KvClient;
use aspen_model::compare::{CompareResult, TargetUnion};
use aspen_model::{
    ClusterId, Compare, DeleteRangeRequest, KeyRange, PutRequest, RangeRequest, Request, RequestOp, Revision,
    TxnRequest, next_key, request_op,
};
use bytes::Bytes;
use indicatif::{ProgressBar, ProgressStyle};
use tokio::signal::unix::{SignalKind, signal};

use self::leases::Leases;
use self::source::{Old, OldEvent, OldKey};
use super::args::ImportArgs;
use super::error::{CliError, Exit};
use super::output::{Terminal, readable};

/// Operations of one write, and bytes of keys and values after which it gets no more.
const WRITE_MAX_OPS: usize = 100;
const WRITE_MAX_BYTES: usize = 512 * 1024;

/// Time to copy what is left when the command is interrupted. Programs have stopped by then, so it is little.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(30);

/// Attempts to copy keys again whose leases ended here.
const MENDS_MAX_COUNT: usize = 10;

/// Bytes of a key that an error shows.
const SHOWN_KEY_MAX_BYTES: usize = 80;

/// A copy under way.
struct Import<'c> {
    old: &'c Old,
    new: &'c KvClient,
    leases: &'c Leases,
    /// The revision as of which single keys are copied again; 0 stands for the newest one.
    read_at: u64,
    changes: Vec<Change>,
    changes_bytes: usize,
    /// How this import last wrote each key.
    written: HashMap<Bytes, Written>,
}

#[derive(Clone, Copy, Default)]
struct Written {
    /// The revision of the new cluster.
    revision: i64,
    /// The key was set without a lease, so it cannot disappear by itself.
    lasts: bool,
}

/// A change that is yet to be written.
struct Change {
    key: Bytes,
    lease: u64,
    op: RequestOp,
}

pub(super) async fn import(
    client: &KvClient,
    connector: aspen_client::tls::Connector,
    terminal: &mut Terminal<'_>,
    args: ImportArgs,
) -> Result<Exit, CliError> {
    let first = RangeRequest { limit: 1, keys_only: true, ..KeyRange::all().into() };
    if !client.read(first).await?.range.kvs.is_empty() {
        return Err(CliError::NotEmpty);
    }
    let (old, leases) = (Old::new(&args.old, connector), Leases::default());
    let own_id = client.status().await?.cluster_id.map(ClusterId::number);
    if own_id == Some(old.page(&KeyRange::all(), 0).await?.header.cluster_id) {
        return Err(CliError::SameCluster { url: old.url });
    }
    let mut copy = Import {
        old: &old,
        new: client,
        leases: &leases,
        read_at: 0,
        changes: Vec::new(),
        changes_bytes: 0,
        written: HashMap::new(),
    };
    let mut revision = leases.kept_during(client, copy.all()).await?;
    terminal.note(&format!("copied all keys at revision {revision} of {}", old.url));
    if args.once {
        return Ok(Exit::Done);
    }
    let followed = leases.kept_during(client, copy.follow(&mut revision, terminal)).await;
    followed.map_err(|source| CliError::Behind {
        url: old.url.clone(),
        revision,
        source: Box::new(source),
    })?;
    terminal.note(&format!("everything up to revision {revision} was copied"));
    Ok(Exit::Done)
}

impl Import<'_> {
    /// Copies all keys as of one revision, and returns that.
    async fn all(&mut self) -> Result<u64, CliError> {
        let mut rest = KeyRange::all();
        let bar = ProgressBar::new(0).with_style(
            ProgressStyle::with_template("{pos} of {len} keys {wide_bar} {eta}")
                .expect("the template is right"),
        );
        loop {
            let page = self.old.page(&rest, self.read_at).await?;
            if self.read_at == 0 {
                self.read_at = page.header.revision;
                bar.set_length(page.count);
            }
            bar.inc(page.kvs.len() as u64);
            let last = page.kvs.last().map(|kv| next_key(&kv.key));
            for kv in page.kvs {
                self.put(kv).await?;
            }
            self.mend().await?;
            match last {
                Some(next) if page.more => rest.key = next,
                _ => break,
            }
        }
        self.write().await?;
        self.leases.renew_all(self.new).await?;
        self.mend().await?;
        bar.finish_and_clear();
        Ok(std::mem::take(&mut self.read_at))
    }

    async fn put(&mut self, OldKey { key, value, lease, .. }: OldKey) -> Result<(), CliError> {
        if lease != 0 && !self.leases.has(lease) {
            let ttl_s = self.old.lease_ttl_s(lease).await?;
            self.leases.grant(self.new, lease, ttl_s).await?;
        }
        let put = PutRequest { lease: lease.cast_signed(), ..PutRequest::new(key.clone(), value) };
        Request::new(put.clone()).validate().map_err(|source| CliError::Uncopyable {
            start: readable(&key[..key.len().min(SHOWN_KEY_MAX_BYTES)]),
            source,
        })?;
        self.add(put.value.len(), Change { key, lease, op: put.into() }).await
    }

    async fn delete(&mut self, key: Bytes) -> Result<(), CliError> {
        let op = DeleteRangeRequest::from(KeyRange::key(key.clone())).into();
        self.add(0, Change { key, lease: 0, op }).await
    }

    async fn add(&mut self, value_bytes: usize, change: Change) -> Result<(), CliError> {
        // The key is in the comparison too.
        let bytes = 2 * change.key.len() + value_bytes;
        self.leases.attach(&change.key, change.lease);
        if self.changes.len() == WRITE_MAX_OPS || self.changes_bytes + bytes > WRITE_MAX_BYTES {
            self.write().await?;
        }
        self.changes.push(change);
        self.changes_bytes += bytes;
        Ok(())
    }

    /// Writes the collected changes. If one of their leases has ended here, none is written, and [`Import::mend`] copies
    /// their keys again.
    async fn write(&mut self) -> Result<(), CliError> {
        self.changes_bytes = 0;
        let changes = std::mem::take(&mut self.changes);
        if changes.is_empty() {
            return Ok(());
        }
        let success = changes.iter().map(|change| change.op.clone()).collect();
        let compare = changes.iter().map(|change| self.unchanged_by_others(&change.key)).collect();
        match self.new.txn(TxnRequest { compare, success, failure: Vec::new() }).await {
            Err(error) if error.code() == "lease_not_found" => {
                for Change { key, lease, .. } in changes {
                    self.leases.note_end(lease);
                    self.leases.note_lost(key);
                }
                Ok(())
            }
            Err(error) => Err(error.into()),
            Ok(reply) if !reply.succeeded() => Err(CliError::ChangedInBoth),
            Ok(reply) => {
                let revision = i64::from(Revision::from(reply.revision));
                for Change { key, lease, op } in changes {
                    let lasts = lease == 0 && matches!(op.request, Some(request_op::Request::RequestPut(_)));
                    self.written.insert(key, Written { revision, lasts });
                }
                Ok(())
            }
        }
    }

    /// Holds if a key is as this import left it. A key with a lease may also be gone.
    fn unchanged_by_others(&self, key: &Bytes) -> Compare {
        let Written { revision, lasts } = self.written.get(key).copied().unwrap_or_default();
        let (result, operand) =
            if lasts { (CompareResult::Equal, revision) } else { (CompareResult::Less, revision + 1) };
        Compare::new(key.clone(), result, TargetUnion::ModRevision(operand))
    }

    /// Copies keys again that are gone here because their leases ended before they were renewed.
    async fn mend(&mut self) -> Result<(), CliError> {
        for _ in 0..MENDS_MAX_COUNT {
            let lost = self.leases.take_lost();
            if lost.is_empty() {
                return Ok(());
            }
            // One write sets a key once, and these may be among the collected changes.
            self.write().await?;
            for key in lost {
                let found = self.old.page(&KeyRange::key(key.clone()), self.read_at).await?;
                match found.kvs.into_iter().next() {
                    Some(kv) => self.put(kv).await?,
                    None => self.delete(key).await?,
                }
            }
            self.write().await?;
        }
        Err(self.old.failed("the copied leases expire faster than their keys can be imported"))
    }

    /// Copies changes behind a revision as they come, and moves the revision on. When it is interrupted, it goes on to
    /// the last change that the old store has made by then.
    async fn follow(&mut self, revision: &mut u64, terminal: &mut Terminal<'_>) -> Result<(), CliError> {
        let mut watch = self.old.watch(*revision + 1).await?;
        let (mut stop, mut interrupt) = (signal(SignalKind::terminate())?, signal(SignalKind::interrupt())?);
        terminal
            .note("mirroring changes. To switch over, stop the applications, interrupt this command, and then start them against this cluster");
        loop {
            tokio::select! {
                events = watch.next(self.old) => *revision = self.take(events?).await?,
                () = self.leases.some_ended() => self.mend().await?,
                _ = stop.recv() => break,
                _ = interrupt.recv() => break,
            }
        }
        let last = self.old.revision().await?;
        let rest = async {
            while *revision < last {
                *revision = self.take(watch.next(self.old).await?).await?;
            }
            self.leases.renew_all(self.new).await?;
            self.mend().await
        };
        let late = || format!("the import did not catch up with revision {last} within {CATCH_UP_TIMEOUT:?}");
        tokio::time::timeout(CATCH_UP_TIMEOUT, rest).await.map_err(|_| self.old.failed(late()))?
    }

    /// Copies changes, and returns the revision of the last one.
    async fn take(&mut self, events: Vec<OldEvent>) -> Result<u64, CliError> {
        let last = events.iter().map(|event| event.kv.mod_revision).max().unwrap_or_default();
        let mut written: BTreeSet<Bytes> = BTreeSet::new();
        for event in events {
            // Changes of several revisions may come together, and one write sets a key once.
            if !written.insert(event.kv.key.clone()) {
                self.write().await?;
                written = [event.kv.key.clone()].into();
            }
            if event.is_deletion() {
                self.delete(event.kv.key).await?;
            } else {
                self.put(event.kv).await?;
            }
        }
        self.write().await?;
        self.mend().await?;
        Ok(last)
    }
}
