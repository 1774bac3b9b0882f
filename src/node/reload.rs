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
use aspen_raft::service::membership::applicant::WAITS_TO_JOIN;
use aspen_store::metadata::Metadata;
use aspen_transport::Dialer;
use aspen_transport::ticket::join::JoinTicket;
use tokio::sync::{Notify, watch};

use crate::config::{Config, KEYS, Loaded};
use crate::declaration::MemberSettings;
use crate::entry::ticket_of;
use crate::logging::LogControl;
use crate::os::systemd;
use crate::restart::Restart;
use crate::startup::peers::apply_peers;
use crate::startup::resources::{configured_access, read_join_ticket};

/// Reads all settings from where they came.
pub type LoadSettings = Arc<dyn Fn() -> Result<Loaded, anyhow::Error> + Send + Sync>;

/// How the settings of a running node are read again.
#[derive(Clone)]
pub struct SettingsSource {
    /// Reads them.
    pub load: LoadSettings,
    /// Told when they are to be read.
    pub asked: Arc<Notify>,
    /// Why the settings in force may not be those that were asked for. A deployment must not go on meanwhile.
    pub unapplied: watch::Sender<Option<&'static str>>,
}

/// Why a node starts again after a reload.
pub(super) const RELOADED: &str = "the node has new settings while it waits for its cluster";

impl SettingsSource {
    async fn begin(&self) {
        self.asked.notified().await;
        self.unapplied.send_replace(Some("it is reloading its settings"));
    }

    fn finish(&self) {
        self.unapplied.send_replace(None);
    }

    fn refuse(&self, error: &anyhow::Error) {
        self.unapplied.send_replace(Some("its last reload was refused, and its log says why"));
        tracing::error!(
            "cannot reload the configuration: {error}. The current settings stay in effect; fix the configuration, then send SIGHUP again (`systemctl reload aspen`)"
        );
    }

    /// Waits until a reload is asked for, and the settings are valid.
    pub(super) async fn asked_with_valid_settings(&self) {
        loop {
            self.begin().await;
            let Err(error) = (self.load)() else { return };
            self.refuse(&error);
        }
    }
}

/// Reloads the tokens of a node on Hiqlite. Its client port follows the TLS files by itself. Never ends.
#[cfg(feature = "hiqlite")]
pub(super) async fn tokens(source: SettingsSource, access: AccessList) {
    loop {
        source.begin().await;
        let (load, access) = (source.load.clone(), access.clone());
        let reload = move || anyhow::Ok(access.reload(configured_access(&load()?.config)?)?);
        match tokio::task::spawn_blocking(reload).await.unwrap_or_else(|panic| Err(panic.into())) {
            Ok(_) => {
                source.finish();
                tracing::info!(
                    "reloaded the token; on Hiqlite, other settings take effect only after a restart"
                );
            }
            Err(error) => source.refuse(&error),
        }
    }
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
    /// The join ticket that the node has started with.
    pub ticket: Option<JoinTicket>,
    pub restart: Restart,
}

impl Reload {
    /// Never ends.
    pub(super) async fn run(self) {
        loop {
            self.source.begin().await;
            systemd::reloading();
            let (load, reload) = (self.source.load.clone(), self.clone());
            self.tls.iter().for_each(Tls::reload);
            let read = move || {
                let loaded = load()?;
                loaded.config.file_warnings().iter().for_each(|warning| tracing::warn!("{warning}"));
                anyhow::Ok((
                    configured_access(&loaded.config)?,
                    MemberSettings::of(&loaded.config, loaded.config.listed_peers()?)?,
                    reload.has_new_ticket(&loaded.config),
                    loaded,
                ))
            };
            let loaded = tokio::task::spawn_blocking(read).await;
            match loaded.map_err(anyhow::Error::from).and_then(|loaded| self.put_in_force(loaded?)) {
                Ok(()) => self.source.finish(),
                Err(error) => self.source.refuse(&error),
            }
            systemd::ready(&self.cluster.status());
        }
    }

    /// Whether the node waits to join, and a start would use another ticket. It blocks.
    fn has_new_ticket(&self, config: &Config) -> bool {
        let is_waiting = self.cluster.status().state == NodeState::WaitingForInit
            || self.service.replica.findings.first_of(WAITS_TO_JOIN).is_some();
        if !is_waiting {
            return false;
        }
        let new = read_join_ticket(config).and_then(|given| ticket_of(config, &self.metadata, given));
        let new = new.inspect_err(|error| tracing::warn!("the reload ignores the join ticket: {error}"));
        new.ok().flatten().is_some_and(|new| self.ticket.as_ref() != Some(&new))
    }

    fn put_in_force(
        &self,
        (access, members, has_new_ticket, loaded): (Configured, MemberSettings, bool, Loaded),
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
                "{gone} peers were removed from the configuration, but stay admitted; disconnect a member with `aspen member remove ID`, and any other peer with `aspen peer remove ID`"
            );
        }
        self.members.send_replace(members);
        self.members.borrow().declare(&self.metadata, &self.service.replica);
        let has_new_list =
            ["peers", "bootstrap", "initial_cluster"].iter().any(|name| changed.contains(name));
        let is_waiting = self.cluster.status().state == NodeState::WaitingForInit && !self.metadata.came_in();
        if has_new_ticket || (has_new_list && is_waiting && loaded.config.declares_members()) {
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
