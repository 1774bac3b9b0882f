//! `aspen wait-ready`: polls a node until it is ready.
//!
//! A node under systemd answers on its [readiness socket](crate::connection::readiness). Other nodes, and
//! nodes whose address the user gives, are polled at `/readyz`.

use std::io::{self, IsTerminal};
use std::path::{Path, PathBuf};
use std::time::Duration;

use aspen_client::environment::context::NONE;
use aspen_client::tls::Connector;
use aspen_client::{Address, AnyConnector, KvClient};
use bytes::Bytes;
use http_body_util::Empty;
use hyper_util::client::legacy::Client;
use hyper_util::rt::TokioExecutor;
use tokio::time::{sleep, timeout};

use crate::arguments::{Globals, duration, home_path};
use crate::commands::prelude::*;
use crate::connection::local_node::LocalNode;
use crate::connection::parent::Parent;
use crate::connection::readiness::{UNIT_SOCKET, read_reason};
use crate::failure::Unanswered;
use crate::host;

/// Default time that `aspen wait-ready` waits for the node. It equals the time that a new node is allowed for
/// joining its cluster.
const WAIT_DEFAULT_S: u64 = 60;

/// Pause between two polls.
const POLL_INTERVAL_MS: u64 = 200;

/// Timeout of one poll. It is longer than the node's own timeout for a read.
const POLL_TIMEOUT_MS: u64 = 10_000;

/// Timeout of the health request that asks a node why it is not ready, after `/readyz` has failed. It can be
/// short, because the node answers from memory.
const REASON_TIMEOUT_MS: u64 = 500;

/// Wait until the local node serves and, unless it is a permanent learner, votes; exits with 3 at the
/// timeout
#[derive(Debug, Args)]
pub(crate) struct WaitReadyArgs {
    /// Longest wait [default: --timeout, or 60s]
    #[arg(long, value_name = "TIME", value_parser = duration::wait)]
    within: Option<Duration>,
    /// Ask only this socket, which needs no credentials [default: /run/aspen/ready.sock if it exists and
    /// --addr is not set; otherwise the client port]
    #[arg(long, value_name = "FILE", value_parser = home_path())]
    socket: Option<PathBuf>,
}

impl Run for WaitReadyArgs {
    fn row(&self) -> Row {
        let effect = if self.socket.is_some() { Effect::Ordinary } else { Effect::Administers };
        Row::new(Contact::Anonymous, effect, Output::Data, Writing::Once)
    }

    /// Keeps the current context from diverting the command on a machine that has a node. A shell's context
    /// holds, because its prompt names it.
    fn adapt(&mut self, globals: &mut Globals) {
        let has_node = LocalNode::has_settings() || Path::new(UNIT_SOCKET).exists();
        let is_in_shell = Parent::find().is_some_and(|parent| parent.is_shell);
        if has_node && !is_in_shell && globals.context.is_none() && globals.addr.is_empty() {
            globals.context = Some(NONE.to_owned());
        }
    }

    async fn run(self, session: &Session, terminal: &mut Terminal<'_>) -> Result<Exit, Failure> {
        let Session { client, target, .. } = session;
        let Self { within, socket } = self;
        // Without this note, a log would suggest that the node on this machine is ready.
        if let Some(name) = target
            .context_name()
            .filter(|_| socket.is_none() && !terminal.is_json() && !io::stderr().is_terminal())
        {
            terminal.note(&format!("using the context {name}"));
        }
        let within = within.or(target.timeout).unwrap_or(Duration::from_secs(WAIT_DEFAULT_S));
        let connector = target.connector()?;
        let mut ports = Vec::new();
        for address in target.addresses() {
            let one = target.only(&address).with_timeout(Duration::from_millis(REASON_TIMEOUT_MS));
            ports.push((address, one.client(None)?));
        }
        let is_of_unit = target.addr.is_empty() && LocalNode::is_of_unit();
        let poll = async || {
            let of_unit = Some(Path::new(UNIT_SOCKET)).filter(|path| is_of_unit && path.exists());
            if let Some(socket) = socket.as_deref().or(of_unit) {
                return ask_socket(socket).await;
            }
            if let Some(node) = host::node().filter(|_| target.addr.is_empty())
                && let Ok(Some(reason)) = read_reason(&node.waiting_socket).await
            {
                return Err(reason);
            }
            for (address, client) in &ports {
                ask_port(&connector, address, client).await?;
            }
            Ok(())
        };
        let unresponsive = || "it does not answer".to_owned();
        let mut reason = unresponsive();
        let wait = async {
            let limit = Duration::from_millis(POLL_TIMEOUT_MS);
            while let Err(found) = timeout(limit, poll()).await.unwrap_or_else(|_| Err(unresponsive())) {
                reason = found;
                sleep(Duration::from_millis(POLL_INTERVAL_MS)).await;
            }
        };
        if timeout(within, Box::pin(wait)).await.is_err() {
            let advice = if host::is_lending() {
                host::NO_ANSWER_ADVICE
            } else {
                "check the node with `systemctl status aspen` and `journalctl -u aspen`"
            };
            let message = format!("the node is not ready after {} s: {reason}", within.as_secs_f64());
            return Err(Failure::unavailable("not_ready", message, advice)
                .quoting(reason)
                .caused_by(Unanswered));
        }
        if target.cluster_id.is_some() {
            // Send one request through `client`, so that it saves the `--cluster-id` value for later
            // commands. The client saves an ID only after that cluster has answered one of its requests.
            client.health().await.ok();
        }
        terminal.result(&serde_json::json!({ "ready": true }), "the node is ready")?;
        Ok(Exit::Done)
    }
}

async fn ask_socket(path: &Path) -> Result<(), String> {
    let failed = |error: io::Error| format!("it does not answer on {}: {error}", path.display());
    read_reason(path).await.map_err(failed)?.map_or(Ok(()), Err)
}

async fn ask_port(connector: &Connector, address: &Address, client: &KvClient) -> Result<(), String> {
    let http =
        Client::builder(TokioExecutor::new()).build::<_, Empty<Bytes>>(AnyConnector::from(connector.clone()));
    // With `verbose`, the node also tries a linearizable read.
    let url = format!("{address}/readyz?verbose");
    let answer = http.get(address.uri("/readyz?verbose")).await;
    if answer.as_ref().is_ok_and(|answer| answer.status().is_success()) {
        return Ok(());
    }
    let detail = client.health().await.map_or_else(|error| error.to_string(), |health| health.detail);
    Err(match answer {
        Ok(answer) => format!("{url} answers {}; {detail}", answer.status()),
        Err(_) => detail,
    })
}
