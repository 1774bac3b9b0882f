//! The example in the README of `aspen-client`. It needs a node on the default port.

#![allow(clippy::print_stdout, reason = "it is the example's output")]

use aspen_client::{Address, KvClient};

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let address: Address = "http://127.0.0.1:4600".parse()?;
    let client = KvClient::builder().addresses([address]).build()?;
    client.put("greeting", "hello").await?;
    println!("{:?}", client.get("greeting").await?);
    Ok(())
}
