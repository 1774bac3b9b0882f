//! A watch, and a live copy of a prefix.
//!
//! ```text
//! aspen-node &
//! cargo run --example watch &
//! aspen put weights/berlin 3
//! ```

#![allow(clippy::print_stdout, reason = "it is the example's output")]

use aspen_client::KvClient;

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let client = KvClient::from_env()?;

    let mut watch = client.watch_prefix("jobs/").await?;
    client.put("jobs/1", "resize").await?;
    for event in watch.next().await?.events {
        match event.value() {
            Some(value) => println!("{} is {}", event.key().escape_ascii(), value.escape_ascii()),
            None => println!("{} is deleted", event.key().escape_ascii()),
        }
    }

    let mut weights = client.mirror_json::<u32>("weights/").await?;
    loop {
        let view = weights.view();
        println!("berlin: {:?}, in touch: {}", view.get("weights/berlin"), view.is_in_touch());
        for (key, error) in view.invalid() {
            println!("ignoring {key:?}: {error}");
        }
        weights.changed().await;
    }
}
