//! Settings read again while the node runs, as SIGHUP asks for: tokens, clients, certificates, the log filter, the
//! leader priority, and what the node declares.
//!
//! Everything else takes effect with the next start, and the log says what that is. Settings that are refused
//! change nothing.

use std::sync::{Arc, Mutex};

use aspen_access::{AccessList, Configured};
use aspen_api::Tls;
use aspen_model::NodeState;
use aspen_raft::backend::ClusterController;
use aspen_raft::service::Services;
use aspen_raft::service::membership::RaftCluster;
use aspen_store::metadata::Metadata;
use aspen_transport::Dialer;
use tokio::sync::{Notify, watch};

use crate::config::{KEYS, Loaded};
use crate::declaration::MemberSettings;
use crate::logging::LogControl;
use crate::os::systemd;
use crate::restart::Restart;
use crate::startup::peers::apply_peers;
use crate::startup::resources::configured_access;

/// Reads all settings from where they came.
pub type LoadSettings = Arc<dyn Fn() -> Result<Loaded, anyhow::Error> + Send + Sync>;

/// How the settings of a running node are read again.
#[derive(Clone)]
pub struct SettingsSource {
    /// Reads them.
    pub load: LoadSettings,
    /// Told when they are to be read.
    pub asked: Arc<Notify>,
}

/// Why a node starts again after a reload.
pub(super) const RELOADED: &str = "the node has new settings while it waits for its cluster";

impl SettingsSource {
    /// Waits until a reload is asked for, and the settings are valid.
    pub(super) async fn asked_with_valid_settings(&self) {
        loop {
            self.asked.notified().await;
            let Err(error) = (self.load)() else { return };
            refuse(&error);
        }
    }
}

fn refuse(error: &anyhow::Error) {
    tracing::error!(
        "cannot reload the configuration: {error}. The current settings stay in effect; fix the configuration, then send SIGHUP again (`systemctl reload aspen`)"
    );
}

/// Puts settings in force that were read again.
#[derive(Clone)]
pub(super) struct Reload {
    pub source: SettingsSource,
    /// Those of the start, or read last.
    pub in_force: Arc<Mutex<Loaded>>,
    pub logs: LogControl,
    pub access: AccessList,
    pub tls: Option<Tls>,
    pub service: Services,
    pub dialer: Dialer,
    pub cluster: Arc<RaftCluster>,
    pub metadata: Metadata,
    pub members: watch::Sender<MemberSettings>,
    pub restart: Restart,
}

impl Reload {
    /// Never ends.
    pub(super) async fn run(self) {
        loop {
            self.source.asked.notified().await;
            systemd::reloading();
            let load = self.source.load.clone();
            self.tls.iter().for_each(Tls::reload);
            let read = move || {
                let loaded = load()?;
                loaded.config.file_warnings().iter().for_each(|warning| tracing::warn!("{warning}"));
                anyhow::Ok((
                    configured_access(&loaded.config)?,
                    MemberSettings::of(&loaded.config, loaded.config.listed_peers()?)?,
                    loaded,
                ))
            };
            let loaded = tokio::task::spawn_blocking(read).await;
            match loaded.map_err(anyhow::Error::from).and_then(|loaded| self.put_in_force(loaded?)) {
                Ok(()) => {}
                Err(error) => refuse(&error),
            }
            systemd::ready(&self.cluster.status());
        }
    }

    fn put_in_force(
        &self,
        (access, members, loaded): (Configured, MemberSettings, Loaded),
    ) -> Result<(), anyhow::Error> {
        for change in self.access.reload(access)? {
            self.service.audit.note("settings", "reload", &change);
        }
        let mut in_force = self.in_force.lock().expect("no code panics while it holds this lock");
        let changed = loaded.differing(&in_force);
        if changed.contains(&"log_filter") {
            let filter = &loaded.config.log_filter;
            let before = self.logs.configure(filter)?;
            tracing::info!("changed the log filter from '{before}' to '{filter}'");
        }
        let applied = apply_peers(&loaded.config, self.dialer.book(), Some(&self.metadata))?;
        self.dialer.cut_off(&applied.replaced);
        applied.ignored.iter().for_each(|entry| tracing::warn!("{entry}"));
        let gone = in_force.config.peers.iter().filter(|peer| !loaded.config.peers.contains(peer)).count();
        if gone > 0 && !loaded.config.declares_members() {
            tracing::warn!(
                "{gone} peers were removed from the configuration, but stay known until the next restart; `aspen member remove ID` disconnects a member immediately"
            );
        }
        self.members.send_replace(members);
        self.members.borrow().declare(&self.metadata, &self.service.replica);
        let has_new_list =
            ["peers", "bootstrap", "initial_cluster"].iter().any(|name| changed.contains(name));
        let is_waiting = self.cluster.status().state == NodeState::WaitingForInit && !self.metadata.came_in();
        if has_new_list && is_waiting && loaded.config.declares_members() {
            self.restart.ask(RELOADED);
        }
        let fixed = KEYS.iter().filter(|key| !key.reloadable).map(|key| key.name);
        let later: Vec<&str> = fixed.filter(|name| changed.contains(name)).collect();
        if later.is_empty() {
            tracing::info!("reloaded the configuration");
        } else {
            tracing::warn!(
                "reloaded the configuration; these settings take effect only after a restart: {}",
                later.join(", ")
            );
        }
        *in_force = loaded;
        Ok(())
    }
}
