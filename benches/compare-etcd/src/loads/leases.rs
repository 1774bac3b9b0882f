//! Many leases: granting, renewing, listing and revoking all of them.

use std::fmt;

use anyhow::{Context, ensure};
use etcd_client::{Client, LeaseGrantOptions};
use futures_util::future::try_join_all;

use crate::drive::{Timed, Until, drive};

pub const LEASES: u64 = 100_000;

const IN_FLIGHT: usize = 100;

/// No lease expires during a run.
const TTL_S: i64 = 3_600;

/// A step in the life of the leases. Each needs the grant before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    Grant,
    KeepAlive,
    List,
    Revoke,
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Grant => "grant",
            Self::KeepAlive => "keep-alive",
            Self::List => "list",
            Self::Revoke => "revoke",
        })
    }
}

impl Step {
    pub const ALL: [Self; 4] = [Self::Grant, Self::KeepAlive, Self::List, Self::Revoke];

    pub async fn run(self, clients: &[Client]) -> anyhow::Result<Timed> {
        let workers = clients.iter().cycle().take(IN_FLIGHT).map(Client::lease_client);
        let id = |number: u64| number.cast_signed() + 1;
        match self {
            Self::Grant => {
                drive(workers, Until::Count(LEASES), async |client, number| {
                    client.grant(TTL_S, Some(LeaseGrantOptions::new().with_id(id(number)))).await?;
                    Ok(())
                })
                .await
            }
            Self::KeepAlive => {
                // This client library ties a stream to one lease, so each stream renews its lease again and
                // again.
                let streams = workers.zip(1..).map(async |(mut client, id)| client.keep_alive(id).await);
                drive(try_join_all(streams).await?, Until::Count(LEASES), async |(keeper, answers), _| {
                    keeper.keep_alive().await?;
                    let answer = answers.message().await?.context("a keep-alive stream ended")?;
                    ensure!(answer.ttl() == TTL_S, "lease {} was not renewed", answer.id());
                    Ok(())
                })
                .await
            }
            Self::List => {
                drive(workers.take(1), Until::Count(1), async |client, _| {
                    let count = client.leases().await?.leases().len() as u64;
                    ensure!(count == LEASES, "the list has {count} of {LEASES} leases");
                    Ok(())
                })
                .await
            }
            Self::Revoke => {
                drive(workers, Until::Count(LEASES), async |client, number| {
                    client.revoke(id(number)).await?;
                    Ok(())
                })
                .await
            }
        }
    }
}
