//! `aspen wait-ready`: polls a node until it is ready.
//!
//! A node under systemd answers on a Unix socket with one line: `ready`, or why it is not ready. Other nodes,
//! and nodes whose address the user gives, are polled at `/readyz`. Other commands ask that socket too, if
//! they find the node's client port closed.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use aspen_client::environment::context::NONE;
use aspen_client::tls::Connector;
use aspen_client::unix_socket::ShortPath;
use aspen_client::{Address, AnyConnector, ClientError, KvClient, Unreached};
use bytes::Bytes;
use http_body_util::Empty;
use hyper_util::client::legacy::Client;
use hyper_util::rt::TokioExecutor;
use tokio::io::AsyncReadExt;
use tokio::net::UnixStream;
use tokio::time::{sleep, timeout};

use super::args::Globals;
use super::client_of;
use super::error::{CliError, Exit};
use super::host;
use super::local_node::LocalNode;
use super::output::Terminal;
use super::parent::Parent;
use super::target::Target;

/// The Unix socket on which a node that runs as the systemd unit reports whether it is ready.
const UNIT_SOCKET: &str = "/run/aspen/ready.sock";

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

/// How long a failed command waits for the readiness socket. A node without a client port answers from
/// memory.
const EXPLAIN_TIMEOUT_MS: u64 = 2_000;

/// Maximum size of the response that is read from the readiness socket. It is enough, because the reason why
/// a node is not ready contains at most one message per member.
const ANSWER_MAX_BYTES: u64 = 64 * 1024;

/// Keeps the current context from diverting the command on a machine that has a node. A shell's context
/// holds, because its prompt names it.
pub(super) fn prefer_local_node(globals: &mut Globals) {
    let has_node = LocalNode::has_settings() || Path::new(UNIT_SOCKET).exists();
    let is_in_shell = Parent::find().is_some_and(|parent| parent.is_shell);
    if has_node && !is_in_shell && globals.context.is_none() && globals.addr.is_empty() {
        globals.context = Some(NONE.to_owned());
    }
}

pub(super) async fn run(
    client: &KvClient,
    terminal: &mut Terminal<'_>,
    target: &Target,
    within: Option<Duration>,
    socket: Option<PathBuf>,
) -> Result<Exit, CliError> {
    let within = within.or(target.timeout).unwrap_or(Duration::from_secs(WAIT_DEFAULT_S));
    let connector = target.connector()?;
    let mut ports = Vec::new();
    for address in target.addresses() {
        let one = target.only(&address).with_timeout(Duration::from_millis(REASON_TIMEOUT_MS));
        ports.push((address, client_of(&one, None)?));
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
        return Err(CliError::NotReady { within, reason });
    }
    if target.cluster_id.is_some() {
        // Send one request through `client`, so that it saves the `--cluster-id` value for later commands.
        // The client saves an ID only after that cluster has answered one of its requests.
        client.health().await.ok();
    }
    terminal.line(if terminal.is_json() { r#"{"ready":true}"# } else { "the node is ready" })?;
    Ok(Exit::Done)
}

/// If a command has failed because the unit's or the host's node has not opened its client port, returns an
/// error that says what the node waits for.
pub(super) async fn explain(error: CliError) -> CliError {
    let socket = match (host::node(), &error) {
        (Some(node), CliError::Client(ClientError::Unreachable { tried, outcome_unknown: None, .. }))
            if tried.contains(&node.socket) =>
        {
            &node.waiting_socket
        }
        _ if is_from_closed_port_of_unit(&error) => Path::new(UNIT_SOCKET),
        _ => return error,
    };
    match timeout(Duration::from_millis(EXPLAIN_TIMEOUT_MS), read_reason(socket)).await {
        Ok(Ok(Some(reason))) => CliError::NodeWaits { reason, source: Box::new(error) },
        _ => error,
    }
}

fn is_from_closed_port_of_unit(error: &CliError) -> bool {
    let CliError::Client(ClientError::Unreachable { tried, cause, outcome_unknown: None, .. }) = error else {
        return false;
    };
    let is_own = |node: &LocalNode, address: &Address| {
        node.listens_at(address)
            || *address == node.certified_address()
            || node.socket_instead_of_port().as_ref() == Some(address)
    };
    matches!(cause, Unreached::Refused | Unreached::NoSocket)
        && LocalNode::is_of_unit()
        && LocalNode::find().is_ok_and(|node| tried.iter().any(|address| is_own(&node, address)))
}

async fn ask_socket(path: &Path) -> Result<(), String> {
    let failed = |error: io::Error| format!("it does not answer on {}: {error}", path.display());
    read_reason(path).await.map_err(failed)?.map_or(Ok(()), Err)
}

/// Asks the readiness socket why the node is not ready. Returns `None` if it is ready.
async fn read_reason(path: &Path) -> io::Result<Option<String>> {
    let mut answer = String::new();
    let short = ShortPath::of(path)?;
    UnixStream::connect(&short.path).await?.take(ANSWER_MAX_BYTES).read_to_string(&mut answer).await?;
    match answer.trim_end() {
        "ready" => Ok(None),
        "" => Err(io::ErrorKind::UnexpectedEof.into()),
        reason => Ok(Some(reason.to_owned())),
    }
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
