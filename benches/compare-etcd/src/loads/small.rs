//! Puts, gets and ranges on keys with values of 256 B.

use anyhow::ensure;
use etcd_client::{Client, GetOptions};

use super::{Values, workers};
use crate::drive::{Timed, Until, drive};

/// Keys of the comparison.
pub const KEYS: u64 = 10_000;

const VALUE_BYTES: usize = 256;

/// The program that fills a data directory names its keys alike.
const PREFIX: &str = "bench/";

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

    async fn put_keys(&self, values: &Values, choose: impl Fn(u64) -> u64) -> anyhow::Result<Timed> {
        drive(workers(self.clients, self.in_flight), self.until, async |client, number| {
            client.put(key(choose(number)), values.draw(VALUE_BYTES), None).await?;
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

    /// Ranges over all keys, with options that leave none of them in the reply.
    pub async fn scan(&self, options: GetOptions) -> anyhow::Result<Timed> {
        drive(workers(self.clients, self.in_flight), self.until, async |client, _| {
            let reply = client.get(PREFIX, Some(options.clone().with_prefix())).await?;
            let (counted, returned) = (u64::try_from(reply.count())?, reply.kvs().len());
            ensure!(
                (counted, returned) == (self.keys, 0),
                "a range over {} keys counted {counted} and returned {returned}",
                self.keys
            );
            Ok(())
        })
        .await
    }
}

fn key(number: u64) -> String {
    format!("{PREFIX}{number:010}")
}
