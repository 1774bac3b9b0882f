//! The Unix socket on which a node under systemd, or that of a host, answers with one line: `ready`, or why
//! it is not ready.

use std::io;
use std::path::Path;
use std::time::Duration;

use aspen_client::unix_socket::ShortPath;
use aspen_client::{Address, ClientError, Unreached};
use tokio::io::AsyncReadExt;
use tokio::net::UnixStream;
use tokio::time::timeout;

use crate::connection::local_node::LocalNode;
use crate::failure::Failure;
use crate::host;

/// The Unix socket on which a node that runs as the systemd unit reports whether it is ready.
pub(crate) const UNIT_SOCKET: &str = "/run/aspen/ready.sock";

/// How long a failed command waits for the readiness socket. A node without a client port answers from
/// memory.
const EXPLAIN_TIMEOUT_MS: u64 = 2_000;

/// Maximum size of the response that is read from the readiness socket. It is enough, because the reason why
/// a node is not ready contains at most one message per member.
const ANSWER_MAX_BYTES: u64 = 64 * 1024;

/// Asks the readiness socket why the node is not ready. Returns `None` if it is ready.
pub(crate) async fn read_reason(path: &Path) -> io::Result<Option<String>> {
    let mut answer = String::new();
    let short = ShortPath::of(path)?;
    UnixStream::connect(&short.path).await?.take(ANSWER_MAX_BYTES).read_to_string(&mut answer).await?;
    match answer.trim_end() {
        "ready" => Ok(None),
        "" => Err(io::ErrorKind::UnexpectedEof.into()),
        reason => Ok(Some(reason.to_owned())),
    }
}

/// If a command has failed because the unit's or the host's node has not opened its client port, says what
/// the node waits for.
pub(super) async fn explain(failure: Failure) -> Failure {
    let Some(ClientError::Unreachable { tried, cause, outcome_unknown: None, .. }) = failure.cause() else {
        return failure;
    };
    let (socket, advice) = match host::node() {
        Some(node) if tried.contains(&node.socket) => (
            &*node.waiting_socket,
            "follow the node in the program's log, or wait for it with `aspen wait-ready`",
        ),
        _ if is_closed_port_of_unit(tried, *cause) => (
            Path::new(UNIT_SOCKET),
            "follow the node with `journalctl -fu aspen`, or wait for it with `aspen wait-ready`",
        ),
        _ => return failure,
    };
    let Ok(Ok(Some(reason))) = timeout(Duration::from_millis(EXPLAIN_TIMEOUT_MS), read_reason(socket)).await
    else {
        return failure;
    };
    let message = format!("the node on this machine runs, but does not serve clients yet: {reason}");
    failure.explained(|_| message).with_advice(advice).quoting(reason)
}

fn is_closed_port_of_unit(tried: &[Address], cause: Unreached) -> bool {
    let is_own = |node: &LocalNode, address: &Address| {
        node.listens_at(address)
            || *address == node.certified_address()
            || node.socket_instead_of_port().as_ref() == Some(address)
    };
    matches!(cause, Unreached::Refused | Unreached::NoSocket)
        && LocalNode::is_of_unit()
        && LocalNode::find().is_ok_and(|node| tried.iter().any(|address| is_own(&node, address)))
}
