//! Finds the machines that the settings list, but that this node does not know as cluster members. If this
//! node's data directory was rolled back to an older copy, they may be members that it has forgotten.

use aspen_membership::bootstrap::by_name::{Affiliation, Reached};
use aspen_model::NodeInfo;
use aspen_store::metadata::Metadata;
use aspen_transport::Dialer;
use aspen_transport::peer::bootstrap::by_name::caller::Caller;
use aspen_transport::peer::split::watch::Listed;
use futures::FutureExt;
use futures::future::ready;
use tokio::sync::watch;

use crate::declaration::MemberSettings;
use crate::entry::poll;

pub(crate) fn machines(
    dialer: Dialer,
    metadata: Metadata,
    settings: watch::Receiver<MemberSettings>,
) -> Listed {
    Box::new(move |members| {
        let settings = settings.borrow();
        let recorded = metadata.roster().keys;
        let is_other = |key| key != metadata.public_key() && !members.contains_key(&key);
        let by_key = settings.peers.iter().filter(|peer| is_other(peer.info.public_key));
        let by_key = by_key.map(|peer| {
            // Prefer the address book's entry for the peer, because it has the addresses that the peer's host
            // names resolve to.
            let known = dialer.book().admitted(&peer.info.public_key).and_then(|id| dialer.book().lookup(id));
            ready(Some(vec![known.unwrap_or_else(|| peer.clone()).info])).boxed()
        });
        let by_name = settings.names.iter().flat_map(|names| {
            let caller = Caller::new(&dialer.endpoint, names.secret.clone());
            let unknown = names
                .polled()
                .into_iter()
                .filter(|it| recorded.get(&it.name.to_string()).copied().is_none_or(is_other));
            unknown.map(move |mut name| {
                let caller = caller.clone();
                async move { members_among(poll::one(&caller, &mut name).await.1) }.boxed()
            })
        });
        by_key.chain(by_name).collect()
    })
}

fn members_among(reached: Vec<Reached>) -> Option<Vec<NodeInfo>> {
    let has_answered = reached.iter().any(|it| !matches!(it, Reached::Failed(_)));
    let member = |reached| match reached {
        Reached::Other(info, Affiliation::Member { .. }) => Some(info),
        _ => None,
    };
    has_answered.then(|| reached.into_iter().filter_map(member).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_that_does_not_resolve_is_no_answer_but_a_new_node_is() {
        assert_eq!(members_among(vec![Reached::Failed("does not resolve".to_owned())]), None);
        assert_eq!(
            members_among(vec![Reached::Other(NodeInfo::default(), Affiliation::Manual)]),
            Some(Vec::new())
        );
    }
}
