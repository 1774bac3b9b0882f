//! A service of which three copies form one replicated store, with nothing else to deploy.
//!
//! ```text
//! cargo run --example replicated -- [DATA_DIR SETTINGS_FILE] [store COMMAND...]
//! ```
//!
//! The defaults are `data` and `settings.toml`. With `store`, it runs one of the operator's commands instead
//! of a copy, as in `replicated store doctor`. That needs the feature `commands` of `aspen-embedded`.
//!
//! The settings are those of `aspen-node`. On one machine, the copies differ only in `iroh_addr`:
//!
//! ```toml
//! iroh_addr = "127.0.0.1:4611"
//! initial_cluster = ["127.0.0.1:4611", "127.0.0.1:4612", "127.0.0.1:4613"]
//! cluster_secret_file = "secret" # (umask 077 && openssl rand -hex 32 >secret)
//! ```
//!
//! A copy answers each line of its standard input with one line, and stops when the input ends.
//!
//! | command | answer |
//! |---|---|
//! | `get KEY` | `ok value VALUE` or `ok absent` |
//! | `put KEY VALUE` | `ok written` |
//! | `cas KEY OLD NEW` | `ok written`, or `ok unchanged` if the value is not `OLD` |
//!
//! After `failed REASON`, the command had no effect. After `unknown REASON`, the write may have taken effect,
//! or may still do so.

#![allow(clippy::print_stdout, clippy::print_stderr, reason = "it answers on its standard output")]

use std::error::Error;
use std::process::ExitCode;

use aspen_embedded::KvClient;
use aspen_embedded::bootstrap::Builder;
use aspen_embedded::client::ClientError;
use aspen_embedded::model::compare::{CompareResult, TargetUnion};
use aspen_embedded::model::{Compare, PutRequest, TxnRequest};
use tokio::sync::mpsc;

#[tokio::main]
pub async fn main() -> ExitCode {
    let Err(error) = run().await else { return ExitCode::SUCCESS };
    eprintln!("error: {error}");
    ExitCode::FAILURE
}

async fn run() -> Result<(), Box<dyn Error>> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let mut parts = arguments.splitn(2, |word| word == "store");
    let (dir, settings, name) = match parts.next().unwrap_or_default() {
        [] => ("data", "settings.toml", "replicated store".to_owned()),
        [dir, settings, ..] => (&**dir, &**settings, format!("replicated {dir} {settings} store")),
        [_] => return Err("usage: replicated [DATA_DIR SETTINGS_FILE] [store COMMAND...]".into()),
    };
    let builder = Builder::on_disk(dir).config_file(settings).command_socket();
    if let Some(command) = parts.next() {
        builder.run_command(&name, command);
    }
    let node = builder.start().await?;
    tokio::select! {
        served = serve(node.client()) => served?,
        // A node that fails leaves its host running. This service is of no use without its node.
        ended = node.ended() => ended?,
    }
    Ok(node.stop().await?)
}

async fn serve(client: &KvClient) -> std::io::Result<()> {
    // A read of standard input cannot be cancelled. On a thread of its own, it does not delay the exit.
    let (sender, mut lines) = mpsc::channel(1);
    std::thread::spawn(move || std::io::stdin().lines().all(|line| sender.blocking_send(line).is_ok()));
    while let Some(line) = lines.recv().await {
        match execute(client, &line?).await {
            Ok(answer) => println!("{answer}"),
            Err(error) if error.is_outcome_unknown() => println!("unknown {error}"),
            Err(error) => println!("failed {error}"),
        }
    }
    Ok(())
}

async fn execute(client: &KvClient, line: &str) -> Result<String, ClientError> {
    let words: Vec<&str> = line.split_whitespace().collect();
    Ok(match words[..] {
        ["get", key] => match client.get(key.to_owned()).await? {
            Some(found) => format!("ok value {}", found.value.escape_ascii()),
            None => "ok absent".to_owned(),
        },
        ["put", key, value] => {
            client.put(key.to_owned(), value.to_owned()).await?;
            "ok written".to_owned()
        }
        ["cas", key, old, new] => {
            let old = TargetUnion::Value(old.to_owned().into());
            let compare = vec![Compare::new(key.to_owned(), CompareResult::Equal, old)];
            let success = vec![PutRequest::new(key.to_owned(), new.to_owned()).into()];
            let reply = client.txn(TxnRequest { compare, success, failure: Vec::new() }).await?;
            String::from(if reply.succeeded() { "ok written" } else { "ok unchanged" })
        }
        _ => "failed the commands are: get KEY, put KEY VALUE, cas KEY OLD NEW".to_owned(),
    })
}
