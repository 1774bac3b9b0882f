//! Runs a node inside this program, in memory, and uses it through the client of its handle. It needs no
//! other process, no configuration and no client port.
//!
//! ```text
//! cargo run --example embedded
//! ```

#![allow(clippy::print_stdout, reason = "it says what it did")]

use aspen_embedded::bootstrap::Builder;

#[tokio::main]
pub async fn main() -> Result<(), Box<dyn std::error::Error>> {
    // `Builder::on_disk(directory)` keeps the data instead.
    let node = Builder::in_memory().start().await?;
    node.ready().await?;
    let client = node.client();

    let written = client.put("greeting", "hello").await?;
    let found = client.get("greeting").await?.ok_or("the key is missing")?;
    assert_eq!(found.value, "hello");
    assert_eq!(found.mod_revision, written.revision);

    // This is the ordinary client, so watches, transactions, leases and locks work too.
    let mut watch = client.watch_prefix("greeting").await?;
    let updated = client.update("greeting", |old| Some([old?, b", world"].concat())).await?;
    let updated = updated.ok_or("the key is missing")?;
    assert_eq!(updated.value, "hello, world");
    let changes = watch.next().await?;
    assert_eq!(changes.revision.0, u64::try_from(updated.mod_revision)?);
    drop(watch);

    node.stop().await?;
    println!("the greeting was '{}' at revision {}", updated.value.escape_ascii(), updated.mod_revision);
    Ok(())
}
