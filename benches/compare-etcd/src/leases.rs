//! Many leases: how long it takes to grant, renew, list and revoke all of them.

use std::time::Instant;

use anyhow::{Context, ensure};
use etcd_client::{Client, LeaseGrantOptions};
use tokio::task::JoinSet;

use crate::store::grpc::GrpcTarget;

pub const LEASES: i64 = 100_000;

/// Clients that share the work, dealt out to all nodes.
const CLIENTS: i64 = 100;

/// No lease expires during a run.
const TTL_S: i64 = 3_600;

/// Runs the steps in turn, and returns the name and the milliseconds of each.
pub async fn measure(target: &GrpcTarget) -> anyhow::Result<Vec<(String, f64)>> {
    let mut clients = Vec::new();
    for (_, endpoint) in (0..CLIENTS).zip(target.endpoints.iter().cycle()) {
        clients.push(Client::connect([endpoint], None).await?);
    }
    Ok(vec![
        (format!("grant {LEASES} leases"), on_each(&clients, grant).await?),
        (format!("{LEASES} keep-alives on {CLIENTS} streams"), on_each(&clients, renew).await?),
        (format!("list {LEASES} leases"), on_each(&clients[..1], list).await?),
        (format!("revoke {LEASES} leases"), on_each(&clients, revoke).await?),
    ])
}

/// Runs a step on all clients at once. Each gets the ids of its own leases.
async fn on_each<F>(clients: &[Client], step: fn(Client, Vec<i64>) -> F) -> anyhow::Result<f64>
where
    F: Future<Output = anyhow::Result<()>> + Send + 'static,
{
    let (began, share) = (Instant::now(), LEASES / CLIENTS);
    let ids = (0..).map(|number| (number * share + 1..=(number + 1) * share).collect());
    let steps: JoinSet<_> = clients.iter().zip(ids).map(|(client, ids)| step(client.clone(), ids)).collect();
    steps.join_all().await.into_iter().collect::<anyhow::Result<()>>()?;
    Ok(began.elapsed().as_secs_f64() * 1_000.0)
}

async fn grant(mut client: Client, ids: Vec<i64>) -> anyhow::Result<()> {
    for id in ids {
        client.lease_grant(TTL_S, Some(LeaseGrantOptions::new().with_id(id))).await?;
    }
    Ok(())
}

/// This client library ties a stream to one lease, so each client renews its first lease again and again.
async fn renew(mut client: Client, ids: Vec<i64>) -> anyhow::Result<()> {
    let (mut keeper, mut answers) = client.lease_keep_alive(ids[0]).await?;
    for _ in ids {
        keeper.keep_alive().await?;
        ensure!(
            answers.message().await?.context("the stream ended")?.ttl() == TTL_S,
            "a lease was not renewed"
        );
    }
    Ok(())
}

async fn list(mut client: Client, _: Vec<i64>) -> anyhow::Result<()> {
    let count = i64::try_from(client.leases().await?.leases().len())?;
    ensure!(count == LEASES, "the list has {count} of {LEASES} leases");
    Ok(())
}

async fn revoke(mut client: Client, ids: Vec<i64>) -> anyhow::Result<()> {
    for id in ids {
        client.lease_revoke(id).await?;
    }
    Ok(())
}
