//! A watch, and a live copy of a prefix.
//!
//! ```text
//! aspen-node &
//! cargo run --example watch &
//! aspen put weights/berlin 3
//! ```

#![allow(clippy::print_stdout, reason = "it is the example's output")]

use aspen_client::KvClient;
use aspen_model::KeyRange;

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let client = KvClient::from_env()?;

    let mut watch = client.watch(&KeyRange::prefix("jobs/"), None)?;
    watch.started().await?;
    client.put("jobs/1", "resize").await?;
    for event in watch.next().await?.events {
        println!("{:?} {:?}", event.r#type(), event.kv);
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
