//! A running node answers calls by name, and records which member each name leads to.
//!
//! # Invariants
//! - A name keeps its key while that key is a member's. Stale DNS therefore cannot give one member's name to another.
//! - Only a node without a log changes its initial members, and only if all of them answer that they have none either.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use aspen_model::{Finding, PublicKey, Severity};
use aspen_raft::RaftHandle;
use aspen_raft::backend::ClusterController;
use aspen_raft::service::Services;
use aspen_raft::service::membership::RaftCluster;
use aspen_store::metadata::Metadata;
use aspen_store::metadata::roster::Roster;
use aspen_transport::Dialer;
use aspen_transport::bootstrap::by_name::caller::{Caller, PolledName};
use aspen_transport::bootstrap::by_name::server::NameServer;
use aspen_transport::bootstrap::by_name::{Answer, Request};
use futures::future::{OptionFuture, try_join_all};
use tokio::sync::watch;
use tokio::time::sleep;

use super::NAMES_POLL_INTERVAL_MS;
use super::admission::Admission;
use super::newcomer::DIALED_AS_VALID_MS;
use super::poll;
use crate::declaration::{InitialCluster, MemberSettings};
use aspen_membership::bootstrap::by_name::{Decision, Reached, Standing, decide};

/// The source and the code of the findings about listed names.
const LISTS_OTHER_CLUSTER: &str = "other_cluster";

/// Pause between two polls of a name whose member is not connected.
const MEMBER_POLL_INTERVAL_MS: u64 = 2_000;

const _: () = assert!(4 * MEMBER_POLL_INTERVAL_MS < DIALED_AS_VALID_MS);

/// Serves and follows the names in force, which a reload can change. Runs until it is dropped, or until the node must restart.
pub(crate) async fn keep(
    member: impl Fn(InitialCluster) -> NamedMember,
    mut settings: watch::Receiver<MemberSettings>,
    server: watch::Sender<Option<Arc<NameServer>>>,
) -> Result<(), anyhow::Error> {
    loop {
        let member = settings.borrow_and_update().names.clone().map(&member);
        server.send_replace(member.as_ref().map(|member| Arc::new(member.server())));
        let replica = member.as_ref().map(|member| member.services.replica.clone());
        tokio::select! {
            Some(Err(error)) = OptionFuture::from(member.map(NamedMember::run)) => return Err(error),
            changed = settings.changed() => changed?,
        }
        if let Some(replica) = replica {
            replica.findings.set(LISTS_OTHER_CLUSTER, Vec::new());
        }
    }
}

/// A running node that has `initial_cluster`.
#[derive(Clone)]
pub(crate) struct NamedMember {
    pub names: InitialCluster,
    pub settings: watch::Receiver<MemberSettings>,
    pub metadata: Metadata,
    pub raft: RaftHandle,
    pub dialer: Dialer,
    pub cluster: Arc<RaftCluster>,
    pub services: Services,
}

impl NamedMember {
    /// Answers other nodes.
    fn server(&self) -> NameServer {
        let member = self.clone();
        NameServer::new(self.names.secret.clone(), move |key, request| {
            let member = member.clone();
            async move { member.answer(key, request).await.unwrap_or_else(Answer::Refused) }
        })
    }

    async fn answer(&self, key: PublicKey, request: Request) -> Result<Answer, String> {
        // It must pass neither for a cluster to join, nor for a new node to bootstrap one with.
        if self.services.replica.is_replaced() {
            return Err(
                "it has stopped serving, because `aspen-node recover` replaced its cluster".to_owned()
            );
        }
        let Request::Admit { name, mut replaces } = request else {
            return self.standing().await.map(Answer::Standing);
        };
        if !self.names.texts().contains(&name) {
            return Err(format!(
                "its initial_cluster does not list {name}. Give it the new list, and reload it"
            ));
        }
        replaces.extend(self.metadata.roster().keys.get(&name));
        let Self { cluster, services, dialer, .. } = self.clone();
        let secret = Admission { cluster, services, dialer }.admit(key, &name, &replaces).await?;
        self.record(name, key).await.map_err(|error| error.to_string())?;
        Ok(Answer::Admitted(secret))
    }

    async fn standing(&self) -> Result<Standing, String> {
        let roster = self.metadata.roster();
        if self.is_new().await {
            return Ok(roster
                .founders()
                .map_or(Standing::Manual, |founders| self.names.standing(Some(founders))));
        }
        let cluster_id = self.metadata.cluster_id().ok_or("it is stopping")?;
        Ok(Standing::Member { cluster_id, node_id: self.metadata.node_id(), keys: roster.keys })
    }

    /// A node whose Raft has stopped must not pass for a new one.
    async fn is_new(&self) -> bool {
        !self.metadata.came_in() && !self.raft.is_initialized().await.unwrap_or(true)
    }

    /// Runs until it is dropped, or until the node must restart.
    async fn run(self) -> Result<(), anyhow::Error> {
        let caller = Caller::new(&self.dialer.endpoint, self.names.secret.clone());
        let mut names = self.names.polled();
        self.resolve_recorded_names();
        while self.is_new().await {
            self.check_initial_members(&caller, &mut names).await?;
            sleep(Duration::from_millis(NAMES_POLL_INTERVAL_MS)).await;
        }
        try_join_all(names.iter_mut().map(|name| self.follow(&caller, name))).await.map(drop)
    }

    /// Has the transport follow each name to its member's new addresses.
    fn resolve_recorded_names(&self) {
        let keys = self.metadata.roster().keys;
        for name in &self.names.names {
            if let Some(key) = keys.get(&name.to_string()) {
                self.dialer.book().set_host_names(*key, std::slice::from_ref(name));
            }
        }
    }

    /// Fails if an initial member lost its data directory before the bootstrap, after storing that member's new key.
    async fn check_initial_members(
        &self,
        caller: &Caller,
        names: &mut [PolledName],
    ) -> Result<(), anyhow::Error> {
        let (stored, own_key) = (self.metadata.roster(), caller.own_key());
        let own_names = stored.keys.iter().filter(|(_, key)| **key == own_key).map(|(name, _)| name.clone());
        let own_names: BTreeSet<String> = own_names.collect();
        let Decision::Bootstrap(node_id, found) =
            decide(own_key, &own_names, &poll::all(caller, names).await)
        else {
            return Ok(());
        };
        let has_changed = stored.founders().is_some_and(|stored| Some(stored) != found.founders());
        if has_changed && node_id == self.metadata.node_id() && self.is_new().await {
            self.change_roster(|stored| *stored = found).await?;
            anyhow::bail!(
                "an initial member was replaced before the cluster was bootstrapped: start this node again"
            );
        }
        Ok(())
    }

    /// Polls a name while its member is unknown or not connected. That also tells a new node there its name.
    async fn follow(&self, caller: &Caller, polled: &mut PolledName) -> Result<(), anyhow::Error> {
        let is_connected =
            |key: &PublicKey| *key == caller.own_key() || !self.dialer.connections_of(*key).is_empty();
        loop {
            let mut is_split = false;
            let recorded = self.metadata.roster().keys.get(&polled.name.to_string()).copied();
            if !recorded.as_ref().is_some_and(is_connected) {
                let (name, reached) = poll::one(caller, polled).await;
                is_split = self.is_of_another_cluster(&reached);
                if let Some(key) = self.member_at(&name, &reached) {
                    self.record(name, key).await?;
                }
            }
            self.report_other_cluster(&polled.name.to_string(), is_split);
            aspen_raft::ticks::pause(Duration::from_millis(MEMBER_POLL_INTERVAL_MS)).await;
        }
    }

    /// Adds or ends the finding about one name. All names are followed in one task, so no update is lost.
    fn report_other_cluster(&self, name: &str, is_split: bool) {
        let replica = &self.services.replica;
        let message = format!(
            "{name} is listed in initial_cluster, but its node belongs to another cluster, so the two hold different data"
        );
        let action = "keep one of the clusters, and start the other's nodes with empty data directories";
        let mut findings = replica.findings.all();
        findings.retain(|finding| finding.code == LISTS_OTHER_CLUSTER && finding.message != message);
        if is_split && !replica.is_replaced() {
            findings.push(Finding::new(Severity::Critical, LISTS_OTHER_CLUSTER, message, action));
        }
        for Finding { message, action, .. } in replica.findings.set(LISTS_OTHER_CLUSTER, findings) {
            tracing::error!("two clusters run: {message}; {action}");
        }
    }

    fn is_of_another_cluster(&self, reached: &[Reached]) -> bool {
        let own = self.metadata.cluster_id();
        reached.iter().any(|node| matches!(node, Reached::Other(_, Standing::Member { cluster_id, .. }) if Some(*cluster_id) != own))
    }

    /// The key of the one node of this cluster that a name leads to, unless that node knows itself by another name.
    fn member_at(&self, name: &str, reached: &[Reached]) -> Option<PublicKey> {
        match reached {
            [Reached::Own] => Some(self.metadata.public_key()),
            [Reached::Other(info, Standing::Member { cluster_id, keys, .. })] => {
                let names = self.names.texts();
                let is_elsewhere = keys
                    .iter()
                    .any(|(other, key)| *key == info.public_key && other != name && names.contains(other));
                (Some(*cluster_id) == self.metadata.cluster_id() && !is_elsewhere).then_some(info.public_key)
            }
            _ => None,
        }
    }

    async fn record(&self, name: String, key: PublicKey) -> Result<(), anyhow::Error> {
        let members: Vec<PublicKey> =
            self.cluster.status().members.iter().filter_map(|it| it.public_key).collect();
        let names = self.names.texts();
        self.change_roster(move |roster| assign(&mut roster.keys, &names, &members, name, key)).await?;
        self.settings.borrow().declare(&self.metadata, &self.services.replica);
        self.resolve_recorded_names();
        Ok(())
    }

    async fn change_roster(
        &self,
        change: impl FnOnce(&mut Roster) + Send + 'static,
    ) -> Result<(), anyhow::Error> {
        let metadata = self.metadata.clone();
        Ok(tokio::task::spawn_blocking(move || metadata.change_roster(change)).await??)
    }
}

/// Records a key under one of `names`, unless a member has that name or the key has another one.
fn assign(
    keys: &mut BTreeMap<String, PublicKey>,
    names: &[String],
    members: &[PublicKey],
    name: String,
    key: PublicKey,
) {
    keys.retain(|name, _| names.contains(name));
    let is_taken = keys.get(&name).is_some_and(|holder| members.contains(holder));
    if names.contains(&name) && !is_taken && !keys.values().any(|known| *known == key) {
        keys.insert(name, key);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_changes_its_key_only_after_its_member_was_removed() {
        let ([a, b, new], names) =
            ([1, 2, 3].map(|byte| PublicKey([byte; 32])), ["a", "b"].map(String::from));
        let mut keys: BTreeMap<_, _> = names.clone().into_iter().zip([a, b]).collect();
        let before = keys.clone();
        assign(&mut keys, &names, &[a, b], "a".to_owned(), new);
        assign(&mut keys, &names, &[b], "a".to_owned(), b);
        assign(&mut keys, &names, &[b], "unlisted".to_owned(), new);
        assert_eq!(keys, before);
        assign(&mut keys, &names, &[b], "a".to_owned(), new);
        assert_eq!((keys["a"], keys["b"]), (new, b));
    }
}
