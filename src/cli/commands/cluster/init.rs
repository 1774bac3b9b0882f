//! `aspen init`.

use aspen_client::{Address, ClientError, KvClient, Unreached};
use aspen_model::ClusterStatus;

use crate::commands::overview::{exit_for_state, print_members_below, print_summary};
use crate::commands::prelude::*;
use crate::failure::Unanswered;
use crate::host;

/// Bootstrap a new cluster with the node at --addr as its only member; exits with 3 if it is not serving
/// yet
#[derive(Debug, Args)]
pub(crate) struct InitArgs {
    /// Bootstrap even if another cluster was seen at this address before
    #[arg(long)]
    force: bool,
}

impl Run for InitArgs {
    fn row(&self) -> Row {
        Row::new(Contact::Anonymous, Effect::Administers, Output::Report, Writing::Once)
            .suggested(Suggested::ForOneNode)
    }

    async fn run(self, session: &Session, terminal: &mut Terminal<'_>) -> Result<Exit, Failure> {
        let Session { client, target, known, .. } = session;
        if target.cluster_id.is_some() {
            return Err(Failure::usage(
                "cluster_id_to_init",
                "init generates a new cluster ID, so it cannot be used with --cluster-id; nothing was changed",
                "to bootstrap a new cluster, omit --cluster-id and unset ASPEN_CLUSTER_ID",
            ));
        }
        let addresses = target.addresses();
        let [address] = &addresses[..] else {
            return Err(Failure::usage(
                "too_many_addresses",
                format!(
                    "init takes one address, but {} were given: a retry at another address could bootstrap a second cluster",
                    addresses.len()
                ),
                "pass only the address of the first member with --addr",
            ));
        };
        if !self.force {
            refuse_second_cluster(client, address).await?;
        }
        let status = client.admin().init().await.map_err(explain)?;
        if let (Some(known), Some(cluster_id)) = (known, status.cluster_id) {
            // Remember the new cluster's ID for this address, in place of any earlier ID. Ignore an error:
            // saving the ID fails if the home directory is not writable, which is harmless.
            known.note(address, cluster_id).ok();
        }
        if terminal.is_json() {
            terminal.json(&status)?;
        } else {
            terminal.node_state(status.node_id, status.state, &status.detail)?;
            print_summary(terminal, &status)?;
            print_members_below(terminal, &status)?;
        }
        Ok(exit_for_state(&status))
    }
}

/// Refuses `aspen init` if the node at `address` belongs to no cluster, although a cluster has answered at
/// that address before. The node has most likely lost its data directory, and `init` would bootstrap a second
/// cluster.
async fn refuse_second_cluster(client: &KvClient, address: &Address) -> Result<(), Failure> {
    let Some(known) = client.cluster_id() else { return Ok(()) };
    match client.status().await.map_err(explain)? {
        ClusterStatus { cluster_id: None, node_id, .. } => Err(Failure::refused(
            "second_cluster",
            format!(
                "node {node_id} at {address} belongs to no cluster, but cluster {known} was seen there before: init would bootstrap a second cluster, so nothing was changed"
            ),
            "the node has probably lost its data directory. Put the directory back, or run `aspen member remove ID` and `aspen ticket new` on another member, and start this node on an empty directory with `aspen-node --join TICKET`. To bootstrap a new cluster anyway, run `aspen init --force`",
        )),
        // A node that already belongs to a cluster refuses `init` by itself.
        _ => Ok(()),
    }
}

/// If the client port is closed, gives advice that covers nodes that wait for each other.
fn explain(error: ClientError) -> Failure {
    let is_closed = matches!(
        error,
        ClientError::Unreachable {
            cause: Unreached::Refused | Unreached::NoSocket,
            outcome_unknown: None,
            ..
        }
    );
    if !is_closed || host::is_lending() {
        return error.into();
    }
    Failure::from(error).caused_by(Unanswered).with_advice("check the address, and the node with `systemctl status aspen`. Nodes with initial_cluster need no init, and open their client ports only once they have a cluster. Their logs say what they wait for, and how to let them form a new, empty one")
}
