//! Carries the calls by which members detect that a node has started on an older copy of its data directory.
//! The [`Guard`](aspen_raft::guard::Guard) makes these calls.

use aspen_membership::lineage::comparison::{Question, Reply};
use aspen_model::{NodeId, PublicKey};
use aspen_raft::guard::Wire;
use aspen_store::metadata::rollback::DurablePosition;
use futures::future::BoxFuture;

use super::connection::call::call;
use super::connection::dialer::Dialer;
use crate::wire::messages::{Compare, ReportDurablePosition};

/// Lets the rollback guard call the other members over this node's connections. The guard uses these calls to
/// detect a node that has started on an older copy of its data directory.
pub(crate) struct Witnesses(pub Dialer);

impl Wire for Witnesses {
    fn connected(&self) -> Vec<(NodeId, PublicKey)> {
        let book = self.0.book();
        let links = &self.0.links;
        let members =
            book.members().into_iter().filter_map(|id| Some((id, book.lookup(id)?.info.public_key)));
        members.filter(|(_, key)| !links.connections_of(*key).is_empty()).collect()
    }

    fn admits(&self, key: &PublicKey) -> bool {
        self.0.book().admitted(key).is_some()
    }

    fn tell(
        &self,
        member: NodeId,
        boot: u64,
        reached: DurablePosition,
    ) -> BoxFuture<'_, Option<DurablePosition>> {
        Box::pin(async move {
            let request = ReportDurablePosition { boot, reached };
            let limit = self.0.endpoint.timeouts.rpc;
            call(self.0.callee(member), limit, |client| async move { client.rpc(request).await }).await.ok()
        })
    }

    fn compare(&self, leader: NodeId, question: Question) -> BoxFuture<'_, Option<Reply>> {
        Box::pin(async move {
            let request = Compare(question);
            let limit = self.0.endpoint.timeouts.connect;
            call(self.0.callee(leader), limit, |client| async move { client.rpc(request).await })
                .await
                .ok()?
        })
    }
}
