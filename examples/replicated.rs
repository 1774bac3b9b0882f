//! A service whose copies form one replicated store, with nothing else to deploy. `docs/embedding.md` follows
//! it from one machine to three, and through their failures.
//!
//! ```text
//! cargo run --example replicated -- [DATA_DIR SETTINGS_FILE] [store COMMAND...]
//! ```
//!
//! The defaults are `data` and `settings.toml`. The settings are those of `aspen-node`, and without that file
//! the copy runs alone. With `store`, the program runs one of the operator's commands instead of a copy, as
//! in `replicated store doctor`. That needs the feature `commands` of `aspen-embedded`.
//!
//! A copy reloads its settings on SIGHUP, and stops on SIGTERM or Ctrl-C. If the variable `PROBE_ADDR` is
//! set, it answers `GET /ready` at that address. It answers each line of its standard input with one line:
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

use std::convert::Infallible;
use std::error::Error;
use std::path::Path;
use std::pin::pin;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use aspen_embedded::KvClient;
use aspen_embedded::bootstrap::{BootstrapHandle, Builder, LOG_DIRECTIVES};
use aspen_embedded::client::ClientError;
use aspen_embedded::client::txn::{self, Txn};
use axum::http::StatusCode;
use axum::routing::{Router, get};
use tokio::net::TcpListener;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::mpsc;

/// Seconds after which a copy that has died loses the lock. One that stops in order passes it on at once.
const LOCK_TTL_S: u64 = 10;

/// The pause after a failed request for the lock, so that a lasting error does not flood the log.
const LOCK_RETRY_PAUSE: Duration = Duration::from_secs(1);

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
    let builder = || {
        let builder = Builder::on_disk(dir).command_socket();
        if Path::new(settings).exists() { builder.config_file(settings) } else { builder }
    };
    if let Some(command) = parts.next() {
        builder().run_command(&name, command);
    }

    let filter = format!("info,{LOG_DIRECTIVES}");
    tracing_subscriber::fmt().with_env_filter(filter).with_writer(std::io::stderr).init();

    let (hangups, mut shutdown) = (signal(SignalKind::hangup())?, pin!(shutdown_signal()?));
    let node = tokio::select! {
        started = builder().start() => Arc::new(started?),
        () = &mut shutdown => return Ok(()),
    };
    let outcome = tokio::select! {
        Err(error) = serve(&node) => Err(error),
        Err(error) = lead(&node) => Err(error),
        Err(error) = answer_probes(node.clone()) => Err(error),
        () = report_standing(&node) => Ok(()),
        () = reload_on(hangups, &node, builder) => Ok(()),
        // A node that fails leaves its program running. `stop` then returns the reason.
        _ = node.ended() => Ok(()),
        () = shutdown => Ok(()),
    };
    // The end of `select!` has dropped the lock, and `stop` waits until it is released.
    node.stop().await?;
    outcome
}

fn shutdown_signal() -> std::io::Result<impl Future<Output = ()>> {
    let (mut terminate, mut interrupt) = (signal(SignalKind::terminate())?, signal(SignalKind::interrupt())?);
    Ok(async move {
        tokio::select! {
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
        }
    })
}

async fn reload_on(mut hangups: Signal, node: &BootstrapHandle, builder: impl Fn() -> Builder) {
    while hangups.recv().await.is_some() {
        match node.reload(builder()).await {
            Ok(reloaded) if reloaded.needs_restart.is_empty() => eprintln!("reloaded"),
            Ok(reloaded) => eprintln!("reloaded, but restart for {}", reloaded.needs_restart.join(", ")),
            Err(error) => eprintln!("{error}"),
        }
    }
}

async fn report_standing(node: &BootstrapHandle) {
    let mut standing = node.standing();
    loop {
        eprintln!("the store is {:?}: {}", standing.kind, standing.reason);
        standing = node.standing_after(&standing).await;
    }
}

async fn answer_probes(node: Arc<BootstrapHandle>) -> Result<(), Box<dyn Error>> {
    let Ok(address) = std::env::var("PROBE_ADDR") else { return Ok(()) };
    let listener = TcpListener::bind(&address).await;
    let listener = listener.map_err(|error| format!("cannot listen on PROBE_ADDR {address}: {error}"))?;
    let probe = move || async move {
        let standing = node.standing();
        let status = if standing.is_ready { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
        (status, standing.reason)
    };
    Ok(axum::serve(listener, Router::new().route("/ready", get(probe))).await?)
}

/// One copy at a time holds the lock. `examples/service.rs` shows a job that runs under one.
async fn lead(node: &BootstrapHandle) -> Result<Infallible, Box<dyn Error>> {
    loop {
        // This fails if the member was removed, which ends the program.
        node.ready().await?;
        match node.client().lock("leader", LOCK_TTL_S).await {
            Ok(lock) => {
                eprintln!("this copy holds the lock");
                let reason = lock.lost().await;
                eprintln!("this copy has lost the lock: {reason}");
            }
            Err(error) => {
                eprintln!("cannot take the lock: {error}");
                tokio::time::sleep(LOCK_RETRY_PAUSE).await;
            }
        }
    }
}

async fn serve(node: &BootstrapHandle) -> Result<(), Box<dyn Error>> {
    node.ready().await?;
    // A read of standard input cannot be cancelled. On a thread of its own, it does not delay the exit.
    let (sender, mut lines) = mpsc::channel(1);
    std::thread::spawn(move || std::io::stdin().lines().all(|line| sender.blocking_send(line).is_ok()));
    while let Some(line) = lines.recv().await {
        match execute(node.client(), &line?).await {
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
        ["get", key] => match client.get(key).await? {
            Some(found) => format!("ok value {}", found.value.escape_ascii()),
            None => "ok absent".to_owned(),
        },
        ["put", key, value] => {
            client.put(key, value).await?;
            "ok written".to_owned()
        }
        ["cas", key, old, new] => {
            let reply =
                client.txn(Txn::new().when([txn::has_value(key, old)]).then([txn::put(key, new)])).await?;
            String::from(if reply.succeeded() { "ok written" } else { "ok unchanged" })
        }
        _ => "failed the commands are: get KEY, put KEY VALUE, cas KEY OLD NEW".to_owned(),
    })
}
