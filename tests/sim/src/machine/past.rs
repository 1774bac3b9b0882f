//! Rollbacks of a machine's disk, and the guard that must notice them.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;

use aspen_membership::history::testimony::Stage;
use aspen_model::{ClusterVersion, NodeId, PublicKey};
use aspen_raft::RaftHandle;
use aspen_raft::consensus::staleness::Freshness;
use aspen_raft::guard::{Guard, GuardParts, OpenedStorage};
use aspen_raft::service::Services;
use aspen_store::disk::SimulatedDisk;
use aspen_store::metadata::Metadata;

use super::{End, Machine};
use crate::network::{ASK_TIMEOUT, Station};
use crate::world::{Violation, lock};

/// What has become of a disk's history, which says whether its node may be excluded.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Past {
    /// It has all that it has acknowledged, and is never excluded.
    #[default]
    Intact,
    /// It was rolled back.
    RolledBack,
    /// It was rolled back, but a majority has gone on with it. It is never excluded.
    Outgrown,
    /// It is intact, but a majority has gone on without its last writes. It may be diverged, but is never barred.
    Abandoned,
}

/// A copy of what a disk had synced at one moment.
pub struct Image {
    disk: SimulatedDisk,
    known: BTreeSet<NodeId>,
}

impl Machine {
    /// Copies its disk.
    pub fn image(&self) -> Image {
        let known = self.running().map_or_else(|| lock(&self.state).known.clone(), |it| it.station.known());
        Image { disk: self.disk().after_power_cut(), known }
    }

    /// Ends its process, and puts its disk back.
    pub fn roll_back(&self, image: &Image) {
        self.end(End::PowerCut);
        self.world.milestone(self.id, "FAULT its disk is rolled back");
        *lock(&self.disk) = image.disk.after_power_cut();
        let mut state = lock(&self.state);
        (state.past, state.known) = (Past::RolledBack, image.known.clone());
    }

    /// Says what has become of its history.
    pub fn set_past(&self, past: Past) {
        lock(&self.state).past = past;
    }

    /// The stage of its guard, if it runs with one.
    pub fn stage(&self) -> Option<Stage> {
        Some(lock(&self.state).running.as_ref()?.station.guard()?.stage())
    }

    /// Notes a new stage, and checks that its past allows that.
    pub fn check_stage(&self) {
        let Some(stage) = self.stage() else { return };
        if lock(&self.state).stage.replace(stage) == Some(stage) {
            return;
        }
        self.world.milestone(self.id, format_args!("is {}", stage.name()));
        self.world.count(format!("stage: {}", stage.name()));
        let past = lock(&self.state).past;
        let is_allowed = match past {
            Past::Intact | Past::Outgrown => !stage.is_excluded(),
            Past::Abandoned => stage != Stage::Barred,
            Past::RolledBack => true,
        };
        if !is_allowed {
            let what = format!("node {} is {}, and its past is {past:?}", self.id, stage.name());
            let found = self.running().and_then(|it| it.station.refusal()).unwrap_or_default();
            self.world.broken(Violation::new(
                "rollbacks: no needless exclusion",
                what,
                "it takes part",
                found,
            ));
        }
    }

    pub(super) fn new_guard(
        &self,
        metadata: &Metadata,
        storage: OpenedStorage,
        raft: &RaftHandle,
        freshness: &Arc<Freshness>,
    ) -> Arc<Guard> {
        let (network, own) = (self.network.clone(), self.id);
        Guard::new(GuardParts {
            metadata: metadata.clone(),
            storage,
            boot: metadata.boots()[0],
            supports: ClusterVersion::NEWEST,
            raft: raft.clone(),
            freshness: freshness.clone(),
            timings: self.settings.timings(),
            ask_timeout: ASK_TIMEOUT,
            disconnect: Box::new(move |key| network.disconnect_key(own, &key)),
        })
    }

    /// Runs the rounds of statements and the guard's upkeep, if there is a guard.
    pub(super) async fn keep_guard(self: Arc<Self>, station: Arc<Station>, services: Services) {
        let (Some(guard), wire) = (station.guard(), self.network.witnesses(self.id)) else { return };
        let asking = self.network.keep_asking(&station);
        futures::join!(asking, guard.run(&wire, &*services.replica, Path::new("/data")));
    }

    /// The keys that its settings name.
    pub(super) fn listed(&self) -> Vec<PublicKey> {
        let list = self.identity.as_ref().and_then(|identity| lock(&identity.declaration).list.clone());
        list.into_iter().flatten().filter_map(|listed| listed.public_key).collect()
    }
}
