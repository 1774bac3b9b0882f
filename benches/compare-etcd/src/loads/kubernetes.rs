//! What Kubernetes' API server sends: creations, updates that it also watches, and lists.

use std::cell::Cell;
use std::ops::Range;
use std::time::Instant;

use anyhow::{Context, ensure};
use aspen_model::limits::REQUEST_MAX_BYTES;
use aspen_model::{KeyRange, next_key};
use etcd_client::{Client, Compare, CompareOp, GetOptions, KvClient, Txn, TxnOp, WatchOptions, WatchStream};
use futures_util::future::try_join_all;
use site_programs::values::Values;

use super::watchers::watch;
use super::{IN_FLIGHT, workers};
use crate::drive::{STALL_TIMEOUT, Timed, Until, drive};
use crate::expected::Expected;
use crate::store::until_ok;

pub const PAGE_OBJECTS: i64 = 500;

/// Objects of the list that runs alone.
pub const LISTED_OBJECTS: u64 = 10_000;

/// Puts in flight while a store is filled. That keeps it busy, and is little enough for a slow disk's
/// timeouts.
const FILL_IN_FLIGHT: usize = 2_048;

/// The values of one transaction that fills a store. The rest of a request is left to their keys.
const FILL_MAX_BYTES: usize = REQUEST_MAX_BYTES / 2;

/// The objects of one resource.
pub struct Objects {
    prefix: &'static str,
    values: Values,
    /// The mod revision of each object, by its number.
    revisions: Vec<Cell<i64>>,
    has_older_versions: bool,
}

impl Objects {
    pub fn new(prefix: &'static str, values: Values) -> Self {
        Self { prefix, values, revisions: Vec::new(), has_older_versions: false }
    }

    pub fn count(&self) -> u64 {
        self.revisions.len() as u64
    }

    /// The number of objects whose values have this many bytes together.
    pub fn count_for(&self, bytes: u64) -> u64 {
        bytes.div_ceil(self.values.mean_bytes() as u64)
    }

    /// Creates so many more objects.
    pub async fn create(&mut self, clients: &[Client], count: u64) -> anyhow::Result<Timed> {
        let first = self.revisions.len();
        self.revisions.resize(first + usize::try_from(count)?, Cell::new(0));
        drive(workers(clients, IN_FLIGHT), Until::Count(count), async |client, number| {
            self.write(client, first + usize::try_from(number)?).await
        })
        .await
    }

    /// Updates each object once, unless an earlier call has done so. Returns whether it has updated them.
    pub async fn add_older_versions(&mut self, clients: &[Client]) -> anyhow::Result<bool> {
        if std::mem::replace(&mut self.has_older_versions, true) {
            return Ok(false);
        }
        drive(workers(clients, IN_FLIGHT), Until::Count(self.count()), async |client, number| {
            self.write(client, usize::try_from(number)?).await
        })
        .await?;
        Ok(true)
    }

    /// Adds objects until there are `count`, in transactions of up to `puts`. A failed one is repeated.
    pub async fn fill_to(&mut self, clients: &[Client], count: u64, puts: usize) -> anyhow::Result<Timed> {
        let numbers = self.revisions.len()..usize::try_from(count)?;
        self.revisions.resize(numbers.end, Cell::new(0));
        let batches = self.batches(numbers, puts);
        let until = Until::Count(batches.len() as u64);
        drive(workers(clients, FILL_IN_FLIGHT / puts), until, async |client, at| {
            let batch = &batches[usize::try_from(at)?];
            until_ok("a transaction succeeds", || self.put(client.clone(), batch.clone())).await
        })
        .await
    }

    fn batches(&self, numbers: Range<usize>, puts: usize) -> Vec<Range<usize>> {
        let (mut batches, mut bytes) = (Vec::<Range<usize>>::new(), 0);
        for number in numbers {
            let value_bytes = self.values.get(number).len();
            bytes += value_bytes;
            match batches.last_mut() {
                Some(batch) if batch.len() < puts && bytes <= FILL_MAX_BYTES => batch.end += 1,
                _ => {
                    batches.push(number..number + 1);
                    bytes = value_bytes;
                }
            }
        }
        batches
    }

    /// Overwrites a random object, whatever its revision is.
    pub async fn put_any(&self, client: KvClient) -> anyhow::Result<()> {
        let number = fastrand::usize(..self.revisions.len());
        self.put(client, number..number + 1).await
    }

    async fn put(&self, mut client: KvClient, numbers: Range<usize>) -> anyhow::Result<()> {
        let puts = numbers.clone().map(|number| TxnOp::put(self.key(number), self.values.get(number), None));
        let reply = client.txn(Txn::new().and_then(Vec::from_iter(puts))).await?;
        let revision = reply.header().context("a reply has no header")?.revision();
        for known in &self.revisions[numbers] {
            known.set(known.get().max(revision));
        }
        Ok(())
    }

    /// All objects, as they were acknowledged so far. The values must be real ones, because random ones are
    /// not kept.
    pub fn expected(&self) -> Expected<'_> {
        self.expected_under(self.prefix.to_owned())
    }

    /// The same for the last of the 256 namespaces, which has objects of every age.
    pub fn expected_sample(&self) -> Expected<'_> {
        self.expected_under(format!("{}team-ff/", self.prefix))
    }

    fn expected_under(&self, prefix: String) -> Expected<'_> {
        let rows = self.revisions.iter().enumerate();
        let rows = rows.map(|(number, revision)| (self.key(number), self.values.get(number), revision.get()));
        Expected::new(prefix, rows)
    }

    /// Updates random objects while a watcher at each node gets each change with the previous value. The load
    /// ends when the watchers have all events.
    pub async fn update(&self, clients: &[Client], until: Until) -> anyhow::Result<Timed> {
        let options = WatchOptions::new().with_prefix().with_prev_key();
        let watches = clients.iter().map(|client| watch(client, self.prefix, options.clone()));
        let mut watchers: Vec<_> =
            try_join_all(watches).await?.into_iter().map(|stream| (stream, 0)).collect();
        let began = Instant::now();
        let updates = drive(workers(clients, IN_FLIGHT).enumerate(), until, async |(worker, client), _| {
            // Each worker has objects of its own, so that no update meets a conflict.
            let own_count = (self.revisions.len() - *worker).div_ceil(IN_FLIGHT);
            self.write(client, *worker + IN_FLIGHT * fastrand::usize(..own_count)).await
        });
        let mut timed = tokio::select! {
            timed = updates => timed?,
            Err(error) = receive(&mut watchers, usize::MAX) => return Err(error),
        };
        let rest = tokio::time::timeout(STALL_TIMEOUT, receive(&mut watchers, timed.count())).await;
        rest.context("a watcher did not get all events")??;
        timed.elapsed = began.elapsed();
        Ok(timed)
    }

    /// Lists all objects again and again at the first node. An operation is a whole list.
    pub async fn lists(&self, clients: &[Client], until: Until) -> anyhow::Result<Timed> {
        drive(workers(clients, 1), until, async |client, _| self.list(client).await).await
    }

    /// Like [`Self::lists`], but each list is one reply.
    pub async fn whole_lists(&self, clients: &[Client], until: Until) -> anyhow::Result<Timed> {
        drive(workers(clients, 1), until, async |client, _| {
            let count = client.get(self.prefix, Some(GetOptions::new().with_prefix())).await?.kvs().len();
            ensure!(count == self.revisions.len(), "a list has {count} of {} objects", self.count());
            Ok(())
        })
        .await
    }

    /// Reads all pages at the revision of the first one.
    async fn list(&self, client: &mut KvClient) -> anyhow::Result<()> {
        let end = KeyRange::prefix(self.prefix).range_end;
        let options = GetOptions::new().with_range(end.to_vec()).with_limit(PAGE_OBJECTS);
        let (mut from, mut revision, mut count) = (self.prefix.as_bytes().to_vec(), 0, 0);
        loop {
            let page = client.get(from, Some(options.clone().with_revision(revision))).await?;
            count += page.kvs().len();
            match page.kvs().last() {
                Some(last) if page.more() => from = next_key(last.key()).to_vec(),
                _ => break,
            }
            if revision == 0 {
                revision = page.header().context("a reply has no header")?.revision();
            }
        }
        ensure!(count == self.revisions.len(), "a list has {count} of {} objects", self.count());
        Ok(())
    }

    /// Puts an object if its mod revision is the known one, which is 0 for a new object.
    async fn write(&self, client: &mut KvClient, number: usize) -> anyhow::Result<()> {
        let (key, revision) = (self.key(number), &self.revisions[number]);
        let value = self.values.get(number);
        let mut txn = Txn::new()
            .when([Compare::mod_revision(key.as_str(), CompareOp::Equal, revision.get())])
            .and_then([TxnOp::put(key.as_str(), value, None)]);
        if revision.get() != 0 {
            txn = txn.or_else([TxnOp::get(key.as_str(), None)]);
        }
        let reply = client.txn(txn).await?;
        ensure!(reply.succeeded(), "{key} is no longer at revision {}", revision.get());
        revision.set(reply.header().context("a reply has no header")?.revision());
        Ok(())
    }

    /// A name like that of a pod. Consecutive numbers are scattered over namespaces and deployments.
    fn key(&self, number: usize) -> String {
        // An odd factor maps different numbers to different hashes.
        let hash = (number as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        format!("{}team-{:02x}/service-{:x}-{hash:016x}", self.prefix, hash >> 56, (hash >> 52) & 0xf)
    }
}

/// Reads each stream until the count of events beside it reaches `wanted`.
async fn receive(watchers: &mut [(WatchStream, usize)], wanted: usize) -> anyhow::Result<()> {
    let reads = watchers.iter_mut().map(async |(stream, count)| {
        while *count < wanted {
            let reply = stream.message().await?.context("a watch ended")?;
            ensure!(!reply.canceled(), "a watch was canceled: {}", reply.cancel_reason());
            ensure!(reply.events().iter().all(|event| event.prev_kv().is_some()), "an event has no prev_kv");
            *count += reply.events().len();
        }
        Ok(())
    });
    try_join_all(reads).await.map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_distinct_and_do_not_arrive_in_order() {
        let objects = Objects::new("/registry/pods/", Values::random(1..2));
        let mut keys: Vec<String> = (0..10_000).map(|number| objects.key(number)).collect();
        assert!(keys.windows(2).filter(|pair| pair[0] > pair[1]).count() > 3_000);
        keys.sort();
        keys.dedup();
        assert_eq!(keys.len(), 10_000);
    }
}
