//! An application that counts visitors, over HTTP: it reads, writes, compares before it writes, and lists
//! many keys.
//!
//! ```text
//! aspen-node &
//! cargo run --example client -- http://127.0.0.1:4600
//! ```
//!
//! It takes the addresses of several members, too, and goes on with the others when one does not answer.

#![allow(clippy::print_stdout, reason = "it says what it did")]

use anyhow::{Context, ensure};
use aspen_client::txn::{self, Txn};
use aspen_client::{Address, KvClient};

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let addresses: Vec<Address> =
        std::env::args().skip(1).map(|given| given.parse()).collect::<Result<_, _>>()?;
    ensure!(!addresses.is_empty(), "usage: client ADDRESS...");
    for line in run(&KvClient::builder().addresses(addresses).build()?).await? {
        println!("{line}");
    }
    Ok(())
}

/// Does all of it, and says what came of it.
///
/// # Errors
/// Those of the cluster, and that somebody else changes the same keys.
pub async fn run(client: &KvClient) -> anyhow::Result<Vec<String>> {
    let mut said = Vec::new();

    let name = "visitors/name";
    let written = client.put(name, "front door").await?;
    let found = client.get(name).await?.context("it has just been written")?;
    ensure!(found.mod_revision == written.revision, "somebody else writes it, too");
    said.push(format!("{} is {}", name, text(&found.value)));

    let counter = "visitors/count";
    for _ in 0..3 {
        count_one(client, counter).await?;
    }
    let count = client.get(counter).await?.context("it has been counted")?;
    said.push(format!("{} visitors, in {} writes", text(&count.value), count.version));

    // A transaction can compare one key, and write another.
    let rename = Txn::new().when([txn::has_value(counter, "3")]).then([txn::put(name, "main door")]);
    if client.txn(rename).await?.succeeded() {
        said.push("the door has a new name".to_owned());
    }

    let visitors: Vec<_> = (0..2_500).map(|number| (format!("visitor/{number:04}"), "here")).collect();
    // Each call is one write, all of whose keys have the same revision.
    for some in visitors.chunks(100) {
        client.set_multi(some.iter().cloned()).await?;
    }
    said.push(format!("{} keys begin with visitor/", client.keys("visitor/").await?.len()));

    said.push(format!("{} keys are deleted", client.delete_prefix("visitor").await?.deleted));
    Ok(said)
}

/// Adds one to a number, whoever else does the same: it is only written if it is still what was read.
async fn count_one(client: &KvClient, counter: &str) -> anyhow::Result<()> {
    loop {
        let written = match client.get_json::<u64>(counter).await? {
            Some(old) => client.put_json_if_unchanged(counter, &(old.value + 1), old.mod_revision).await,
            None => client.create_json(counter, &1).await,
        };
        match written {
            Err(error) if error.is_conflict() => {}
            // An error whose outcome is unknown ends this: counting again might count twice.
            written => return Ok(written.map(drop)?),
        }
    }
}

fn text(bytes: &[u8]) -> std::borrow::Cow<'_, str> {
    String::from_utf8_lossy(bytes)
}
