//! Warns if a context still lists machines that have left its cluster. Commands would go on working until the
//! last of its machines is replaced.

use std::time::Duration;

use aspen_client::Address;
use aspen_model::NodeState;
use futures::future::join_all;

use crate::commands::Session;
use crate::terminal::Terminal;
use crate::words::Words;

/// How long an address gets to answer. Only addresses that no member advertises are asked.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) async fn warn(Session { client, target, .. }: &Session, terminal: &mut Terminal<'_>) {
    let Some(name) = target.context_name().filter(|_| target.given().addr.is_empty()) else { return };
    let Ok(Ok(urls)) = tokio::time::timeout(PROBE_TIMEOUT, client.client_urls()).await else { return };
    let advertised: Vec<Address> = urls.iter().filter_map(|url| url.parse().ok()).collect();
    // An address that no member advertises may be a load balancer, a tunnel, or another name of a member.
    let is_gone = async |address: &Address| {
        let one = target.only(address).of_cluster(client.cluster_id()).with_timeout(PROBE_TIMEOUT);
        let Ok(member) = one.client(None) else { return false };
        member.health().await.ok().is_none_or(|health| health.state == NodeState::Removed)
    };
    let unknown = Vec::from_iter(target.addr.iter().filter(|address| !advertised.contains(address)));
    let found = join_all(unknown.iter().map(|address| is_gone(address))).await;
    let gone = Vec::from_iter(
        unknown.iter().zip(found).filter(|(_, is_gone)| *is_gone).map(|(address, _)| address.to_string()),
    );
    if gone.is_empty() {
        return;
    }
    let change = Words::of(&["aspen", "context", "change", name, "--addr", &urls.join(",")]);
    let gone = gone.join(", ");
    terminal.note(&format!("warning: the context {name} lists {gone}, where no member answers. To list the members' own addresses, run `{change}`"));
}
