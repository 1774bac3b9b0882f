//! What becomes of a machine's disk, and the guard that must notice a rollback.

use std::path::Path;
use std::sync::Arc;

use aspen_membership::lineage::testimony::Stage;
use aspen_model::ClusterVersion;
use aspen_raft::RaftHandle;
use aspen_raft::consensus::state::ConsensusState;
use aspen_raft::guard::{Guard, GuardParts, OpenedStorage};
use aspen_service::Services;
use aspen_store::files::disk::SimulatedDisk;
use aspen_store::metadata::Metadata;
use aspen_store::metadata::rollback::DurablePosition;
use aspen_store::types::LogId;

use super::{DATA_DIR, End, Machine, empty_disk};
use crate::network::{ASK_TIMEOUT, Station};
use crate::world::{Violation, lock};

/// The rule that a node is excluded only if its past calls for that.
pub const NEEDLESS_EXCLUSION: &str = "rollbacks: no needless exclusion";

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
    /// It is intact, but a majority has gone on without its last writes. It may be diverged, but is never
    /// barred.
    Abandoned,
    /// It is a copy, or a fork that no member could prevent. The invariants do not see it.
    Stray,
}

/// The file that a start finds corrupt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Corruption {
    State,
    Log,
    /// The metadata, so that the directory's ID and cluster are unknown.
    Metadata,
    /// The state, and the log has this committed entry.
    Claims(LogId),
}

/// A copy of what a disk had synced at one moment.
pub struct Image(SimulatedDisk);

impl Machine {
    /// Copies its disk.
    pub fn image(&self) -> Image {
        Image(self.disk().after_power_cut())
    }

    /// Its disk at the moment at which it won its last election. Only from there can a leader resume, because
    /// openraft refuses to rebuild a leader whose log has entries of its own term.
    pub fn take_image_of_election(&self) -> Image {
        lock(&self.state).elected.take().expect("the host was elected")
    }

    pub(super) fn note_elected(&self) {
        if self.host.is_some() {
            let image = self.image();
            lock(&self.state).elected = Some(image);
        }
    }

    /// Ends its process, and gives it an empty disk.
    pub fn wipe(&self) {
        self.replace_disk(empty_disk(&self.site.settings), "FAULT its disk is empty");
    }

    /// Ends its process, and gives it a copy of a disk.
    pub fn mount(&self, image: &Image, past: Past) {
        self.replace_disk(image.0.after_power_cut(), &format!("FAULT it gets a disk that is {past:?}"));
        self.set_past(past);
    }

    /// Has its next process continue the one that wrote its disk, as after a snapshot with memory: it keeps
    /// the number of that start, asks no member, and leads on. The disk must come from
    /// [`Self::take_image_of_election`].
    pub fn resume_next(&self) {
        lock(&self.state).resumes = true;
    }

    /// Ends its process. No further one can start on its files.
    pub fn corrupt(&self, corruption: Corruption) {
        self.end(End::PowerCut);
        self.tell(format_args!("FAULT corruption: {corruption:?}"));
        self.forget_directory();
        lock(&self.state).corruption = Some(corruption);
    }

    /// Sets the free space that its disk reports, or makes that ample.
    pub fn set_free_bytes(&self, free_bytes: Option<u64>) {
        self.tell(format_args!("has free bytes: {free_bytes:?}"));
        lock(&self.state).free_bytes = free_bytes;
    }

    fn replace_disk(&self, disk: SimulatedDisk, fault: &str) {
        self.end(End::PowerCut);
        self.tell(fault);
        *lock(&self.disk) = disk;
        self.forget_directory();
    }

    /// Notes that its next process runs on other files.
    pub(super) fn forget_directory(&self) {
        self.site.world.register().release(self.address);
        let state = &mut *lock(&self.state);
        (state.past, state.reached, state.corruption, state.stage, state.decision) = Default::default();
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
        self.tell(format_args!("is {}", stage.name()));
        self.site.world.count(format!("stage: {}", stage.name()));
        let past = lock(&self.state).past;
        let is_allowed = match past {
            Past::Intact | Past::Outgrown => !stage.is_excluded(),
            Past::Abandoned => stage != Stage::Barred,
            Past::RolledBack | Past::Stray => true,
        };
        if !is_allowed {
            let what = format!("node {} is {}, and its past is {past:?}", self.id(), stage.name());
            let found = self.running().and_then(|it| it.station.refusal()).unwrap_or_default();
            self.site.world.broken(Violation::new(NEEDLESS_EXCLUSION, what, "it takes part", found));
        }
    }

    pub(super) fn new_guard(
        &self,
        metadata: &Metadata,
        storage: OpenedStorage,
        raft: &RaftHandle,
        consensus: &Arc<ConsensusState>,
    ) -> Arc<Guard> {
        let (network, own) = (self.site.network.clone(), self.address);
        Guard::new(GuardParts {
            metadata: metadata.clone(),
            storage,
            boot: metadata.boots()[0],
            supports: ClusterVersion::NEWEST,
            raft: raft.clone(),
            consensus: consensus.clone(),
            timings: self.site.settings.timings(),
            ask_timeout: ASK_TIMEOUT,
            disconnect: Box::new(move |key| network.disconnect_key(own, &key)),
        })
    }

    /// Runs the rounds of statements and the guard's upkeep, if there is a guard.
    pub(super) async fn keep_guard(self: Arc<Self>, station: Arc<Station>, services: Services) {
        let (Some(guard), wire) = (station.guard(), self.site.network.witnesses(self.address)) else {
            return;
        };
        let asking = self.site.network.keep_asking(&station);
        futures::join!(asking, guard.run(&wire, &*services.replica, Path::new(DATA_DIR)));
    }

    /// A disk that only lost its power never looks as if it had been rolled back: members would shut the node
    /// out.
    pub(super) fn check_progress(&self, found: &DurablePosition) {
        if !self.is_observed() || matches!(lock(&self.state).past, Past::RolledBack | Past::Outgrown) {
            return;
        }
        let said = lock(&self.state).reached;
        let acknowledged = self.site.network.acknowledged_by(self.id()).into_iter();
        let acknowledged = acknowledged.map(|log_id| DurablePosition { log: Some(log_id), vote: None });
        for before in acknowledged.chain([said]).filter(|before| found.lacks(before)) {
            let what = format!("node {} comes back with less than others know it to have had", self.id());
            let (expected, found) = (format!("{before:?}"), format!("{found:?}"));
            self.site.world.broken(Violation::new(
                "no node loses what others remember",
                what,
                expected,
                found,
            ));
        }
    }
}
