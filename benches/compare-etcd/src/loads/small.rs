//! Puts and gets of keys with values of 256 B.

use std::time::Duration;

use anyhow::ensure;
use etcd_client::{Client, GetOptions};
use site_programs::values::Values;

use super::workers;
use crate::drive::{Timed, Until, drive};

/// Keys of the comparison.
pub const KEYS: u64 = 10_000;

pub const VALUE_BYTES: std::ops::Range<usize> = 256..257;

/// The program that fills a data directory names its keys alike.
const PREFIX: &str = "bench/";

/// Long enough for all nodes to finish their work on a put, also under Valgrind.
const PAUSE: Duration = Duration::from_millis(30);

/// A load on some keys.
pub struct Small<'a> {
    pub clients: &'a [Client],
    pub keys: u64,
    pub in_flight: usize,
    pub until: Until,
}

impl Small<'_> {
    /// Puts keys in their order.
    pub async fn fill(&self, values: &Values) -> anyhow::Result<Timed> {
        self.put_keys(values, |number| number % self.keys).await
    }

    /// Puts random keys.
    pub async fn put(&self, values: &Values) -> anyhow::Result<Timed> {
        self.put_keys(values, |_| fastrand::u64(..self.keys)).await
    }

    /// Puts random keys, and pauses after each put. The pause counts as latency.
    pub async fn put_with_pauses(&self, values: &Values) -> anyhow::Result<Timed> {
        drive(workers(self.clients, self.in_flight), self.until, async |client, number| {
            client.put(key(fastrand::u64(..self.keys)), values.get(usize::try_from(number)?), None).await?;
            tokio::time::sleep(PAUSE).await;
            Ok(())
        })
        .await
    }

    async fn put_keys(&self, values: &Values, choose: impl Fn(u64) -> u64) -> anyhow::Result<Timed> {
        drive(workers(self.clients, self.in_flight), self.until, async |client, number| {
            client.put(key(choose(number)), values.get(usize::try_from(number)?), None).await?;
            Ok(())
        })
        .await
    }

    /// Gets random keys, all of which must exist.
    pub async fn get(&self, options: GetOptions) -> anyhow::Result<Timed> {
        drive(workers(self.clients, self.in_flight), self.until, async |client, _| {
            let number = fastrand::u64(..self.keys);
            let reply = client.get(key(number), Some(options.clone())).await?;
            ensure!(reply.kvs().len() == 1, "the key {} is missing", key(number));
            Ok(())
        })
        .await
    }
}

fn key(number: u64) -> String {
    format!("{PREFIX}{number:010}")
}
