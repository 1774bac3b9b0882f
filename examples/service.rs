//! A service with live settings, a registration, a fenced periodic job and a counter. Run several copies:
//!
//! ```text
//! aspen-node &
//! cargo run --example service -- berlin &
//! cargo run --example service -- paris &
//! aspen put /app/settings/web '{"greeting": "Welcome"}'
//! ```

#![allow(clippy::print_stdout, reason = "it is the example's output")]

use std::convert::Infallible;
use std::time::Duration;

use aspen_client::{ClientError, KvClient, Lock, Mirror};

/// Seconds after which a copy that has died loses its registration and its leadership.
const TTL_S: u64 = 10;

#[derive(serde::Deserialize)]
struct Settings {
    greeting: String,
}

#[tokio::main]
pub async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let name = std::env::args().nth(1).ok_or("usage: service NAME")?;
    let client = KvClient::from_env()?;
    let settings = client.mirror_json::<Settings>("/app/settings/").await?;
    let registration = client.register(format!("/app/copies/{name}"), "ready", TTL_S).await?;
    let reason = tokio::select! {
        reason = registration.ended() => reason,
        Err(error) = greet(&client, &settings) => error,
        Err(error) = lead(&client, &name) => error,
    };
    Err(reason.into())
}

/// Every copy greets visitors as the current settings say, and counts them in one shared key.
async fn greet(client: &KvClient, settings: &Mirror<Settings>) -> Result<Infallible, ClientError> {
    let add_one = |old: Option<&[u8]>| {
        let count: u64 = str::from_utf8(old.unwrap_or(b"0")).ok()?.parse().ok()?;
        Some((count + 1).to_string())
    };
    loop {
        let view = settings.view();
        let greeting = view.get("/app/settings/web").map_or("Hello", |web| &web.greeting);
        match client.update("/app/visitors", add_one).await {
            Ok(Some(count)) => println!("{greeting}, visitor {}", count.value.escape_ascii()),
            Ok(None) => println!("/app/visitors holds no number"),
            // The write may have been applied, so a retry could count this visitor twice.
            Err(error) if error.is_outage() => println!("perhaps not counted: {error}"),
            Err(error) => return Err(error),
        }
        tokio::time::sleep(Duration::from_millis(250)).await;
    }
}

/// One copy at a time runs the job. If it loses the leadership, it stops the job and campaigns again.
async fn lead(client: &KvClient, name: &str) -> Result<Infallible, ClientError> {
    loop {
        let leadership = client.campaign("/app/leader", name, TTL_S).await?;
        tokio::select! {
            reason = leadership.lost() => println!("no longer the leader: {reason}"),
            Err(error) = report(&leadership, name) => println!("the job has failed: {error}"),
        }
    }
}

/// The cluster refuses these writes once the leadership has passed on, even if this process has not noticed.
async fn report(leadership: &Lock, name: &str) -> Result<Infallible, ClientError> {
    loop {
        tokio::time::sleep(Duration::from_secs(1)).await;
        leadership.put("/app/report", format!("by {name} with token {}", leadership.token())).await?;
    }
}
