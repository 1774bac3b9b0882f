//! Resolves a host name, and asks each node at that host whether it belongs to a cluster. The answer is
//! called the node's affiliation.

use aspen_membership::bootstrap::by_name::{Polled, Reached};
use aspen_model::NodeInfo;
use aspen_transport::peer::bootstrap::by_name::caller::{Caller, PolledName};
use aspen_transport::peer::bootstrap::by_name::{Answer, Request};
use futures::future::join_all;

pub(crate) async fn one(caller: &Caller, polled: &mut PolledName) -> Polled {
    let name = polled.name.to_string();
    let nodes = match caller.find(polled).await {
        Ok(nodes) => nodes,
        Err(reason) => return (name, vec![Reached::Failed(reason)]),
    };
    let dialed = (nodes.len() == 1).then(|| name.clone());
    (name, join_all(nodes.into_iter().map(|node| ask(caller, node, dialed.clone()))).await)
}

async fn ask(caller: &Caller, node: NodeInfo, dialed: Option<String>) -> Reached {
    if node.public_key == caller.own_key() {
        return Reached::Own;
    }
    match caller.call(&node, Request::Affiliation { dialed }).await {
        Ok(Answer::Affiliation(affiliation)) => Reached::Other(node, affiliation),
        Ok(Answer::Refused(reason)) => Reached::Failed(format!("answers: {reason}")),
        Ok(Answer::Admitted(_)) => Reached::Failed("answered a different request".to_owned()),
        Err(reason) => Reached::Failed(reason),
    }
}
