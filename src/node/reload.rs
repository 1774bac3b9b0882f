//! Reloads the settings, on SIGHUP or when the [program] that embeds the node asks. A reload applies:
//! - Tokens, clients and certificates.
//! - The log filter and the leader priority.
//! - The settings that the node reports to its cluster, such as the list of members.
//!
//! All other settings take effect at the next start, and each reload logs those that differ from their values
//! at startup. If the new settings are refused, the node keeps its current ones, and reports the refusal
//! until a reload succeeds. Valid new TLS files are used even then, because the node also watches them
//! between reloads. A reload also checks the files that only the next start would use, so that a mistake
//! shows while the node still serves.

mod findings;
mod program;

use std::sync::{Arc, Mutex};

use aspen_access::{AccessList, Configured};
use aspen_api::Tls;
use aspen_model::NodeState;
use aspen_model::status::Finding;
use aspen_raft::backend::ClusterController;
use aspen_service::Services;
use aspen_service::members::RaftCluster;
use aspen_service::members::applicant::WAITS_TO_JOIN;
use aspen_service::replica::own_findings::RELOAD_REFUSED;
use aspen_store::metadata::Metadata;
use aspen_store::mutex::lock;
use aspen_transport::Dialer;
use aspen_transport::ticket::join::JoinTicket;
use tokio::sync::{Notify, watch};

pub use self::program::ProgramReloads;
use crate::Host;
use crate::config::{Config, KEYS, Loaded};
use crate::declaration::MemberSettings;
use crate::entry::ticket_of;
use crate::logging::LogControl;
use crate::os::systemd;
use crate::restart::Restart;
use crate::startup::files::check_files;
use crate::startup::peers::apply_peers;
use crate::startup::resources::read_join_ticket;

/// A function that reads all settings again, from the same sources that the node read at startup.
pub type LoadSettings = Arc<dyn Fn() -> Result<Loaded, anyhow::Error> + Send + Sync>;

/// What a running node needs to reload its settings: a function that reads them, the reload trigger, and the
/// state of the last reload.
#[derive(Clone)]
pub struct SettingsSource {
    /// Reads the settings.
    pub load: LoadSettings,
    /// Notified when a reload is requested.
    pub asked: Arc<Notify>,
    /// Why the node may not be running with its configured settings: a reload is in progress, or the last one
    /// was refused. While this is `Some`, the node reports that it is not ready, so that a deployment does
    /// not proceed.
    pub unapplied: watch::Sender<Option<&'static str>>,
    /// Takes the outcome of each reload, if a program embeds the node.
    program: Option<Arc<ProgramReloads>>,
}

/// The restart reason that is given if a node reloads its settings while it is still waiting to form or join
/// a cluster. Such a node applies new settings by restarting.
pub(super) const RELOADED: &str = "the node has new settings while it waits for its cluster";

/// This constant and the next are the possible reasons in [`SettingsSource::unapplied`].
const RELOADING: &str = "it is reloading its settings";
const REFUSED: &str = "its last reload was refused, and its log says why";

impl SettingsSource {
    /// Creates a source whose settings `load` reads.
    pub fn new(load: impl Fn() -> Result<Loaded, anyhow::Error> + Send + Sync + 'static) -> Self {
        Self {
            load: Arc::new(load),
            asked: Arc::default(),
            unapplied: watch::Sender::new(None),
            program: None,
        }
    }

    async fn begin(&self) {
        self.asked.notified().await;
        self.unapplied.send_replace(Some(RELOADING));
    }

    /// Reads the settings and checks the files that they name, on a blocking thread. Returns the settings,
    /// and the tokens, clients and users that the settings allow to access the node.
    async fn read(&self) -> Result<(Loaded, Configured), anyhow::Error> {
        let load = self.load.clone();
        let read = move || -> Result<_, anyhow::Error> {
            let loaded = load()?;
            let access = check_files(&loaded.config)?;
            Ok((loaded, access))
        };
        tokio::task::spawn_blocking(read).await?
    }

    /// Reports that the most recently read settings have been applied. This clears `unapplied` and the gauge
    /// `aspen_reload_is_refused`, and lets `systemctl reload` succeed.
    pub(super) fn finish(&self) {
        self.unapplied.send_replace(None);
        metrics::gauge!("aspen_reload_is_refused").set(0.0);
        systemd::settings_applied();
    }

    /// Ends a reload that has succeeded. `later` are the settings that still need a restart.
    fn accept(&self, later: Vec<&'static str>) {
        self.finish();
        if let Some(program) = &self.program {
            program.answer(Ok(later));
        }
    }

    fn refuse(&self, error: &anyhow::Error) {
        // A program gets the error, and no later start uses the refused settings. So its node stays ready.
        if let Some(program) = &self.program {
            self.finish();
            return program.answer(Err(error.to_string()));
        }
        self.unapplied.send_replace(Some(REFUSED));
        metrics::gauge!("aspen_reload_is_refused").set(1.0);
        tracing::error!(
            "cannot reload the configuration: {error}. The current settings stay in effect; fix the configuration, then send SIGHUP again (`systemctl reload aspen`)"
        );
        systemd::settings_refused();
    }

    /// Waits for a reload request that finds valid settings, and returns so that a restart applies them. A
    /// request that finds invalid settings is refused, and the wait continues.
    pub(super) async fn asked_with_valid_settings(&self) {
        loop {
            self.begin().await;
            let Err(error) = self.read().await else { return self.accept(Vec::new()) };
            self.refuse(&error);
        }
    }
}

/// Handles reload requests on a node with the Hiqlite backend, by reloading the tokens and the TLS files.
/// Never returns.
#[cfg(feature = "hiqlite")]
pub(super) async fn tokens(source: SettingsSource, access: AccessList, tls: Option<Tls>) {
    loop {
        source.begin().await;
        let reload = async {
            let ((_, new), tls) = (source.read().await?, tls.clone());
            tokio::task::spawn_blocking(move || tls.as_ref().map_or(Ok(()), Tls::reload)).await??;
            access.reload(new).map_err(anyhow::Error::from)
        };
        match reload.await {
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

/// Handles a running node's reload requests, by reading the settings again and applying them.
#[derive(Clone)]
pub(super) struct Reload {
    pub source: SettingsSource,
    /// The settings that were loaded at startup. The node still uses these values for each setting that needs
    /// a restart.
    pub at_start: Arc<Loaded>,
    /// The settings that were loaded at startup, or by the last successful reload.
    pub in_force: Arc<Mutex<Loaded>>,
    pub logs: LogControl,
    pub access: AccessList,
    pub tls: Option<Tls>,
    pub service: Services,
    pub dialer: Dialer,
    pub cluster: Arc<RaftCluster>,
    pub metadata: Metadata,
    pub members: watch::Sender<MemberSettings>,
    /// The join ticket that the node had at startup, if any. A reload compares it with the configured ticket
    /// to detect a new one.
    pub ticket: Option<JoinTicket>,
    pub restart: Restart,
}

impl Reload {
    /// Handles reload requests until this future is dropped.
    pub(super) async fn run(self) {
        // If a reload was still in progress when the node finished starting, it was interrupted. Request it
        // again.
        if *self.source.unapplied.borrow() == Some(RELOADING) {
            self.source.asked.notify_one();
        }
        loop {
            self.report();
            self.source.begin().await;
            systemd::reloading();
            match self.read().await.and_then(|read| self.put_in_force(read)) {
                Ok(later) => self.source.accept(later),
                Err(error) => self.source.refuse(&error),
            }
            systemd::ready(&self.cluster.status());
        }
    }

    /// Reloads the TLS files, and reads the input for [`Self::put_in_force`]. Returns, in this order:
    /// - The tokens, clients and users that may access the node.
    /// - The membership settings.
    /// - Whether there is a new join ticket.
    /// - All settings.
    async fn read(&self) -> Result<(Configured, MemberSettings, bool, Loaded), anyhow::Error> {
        let (loaded, access) = self.source.read().await?;
        let reload = self.clone();
        let read = move || -> Result<_, anyhow::Error> {
            reload.tls.as_ref().map_or(Ok(()), Tls::reload)?;
            loaded.config.warnings().iter().for_each(|warning| tracing::warn!("{warning}"));
            let members = MemberSettings::of(&loaded.config, loaded.config.listed_peers()?)?;
            Ok((access, members, reload.has_new_ticket(&loaded.config), loaded))
        };
        tokio::task::spawn_blocking(read).await?
    }

    /// Updates this node's `aspen doctor` findings about settings that were not applied: a refused reload,
    /// settings that need a restart, and configured users that were skipped for lack of a password.
    fn report(&self) {
        let replica = &self.service.replica;
        let own = self.metadata.node_id();
        let node = own.named(replica.name_of(own).as_deref());
        let host = if self.source.program.is_some() { Host::Program } else { Host::AspenNode };
        let skipped = findings::skipped_users(&node, host, &self.access.declared());
        for Finding { message, action, .. } in replica.findings.set("skipped_users", skipped) {
            tracing::warn!("{message}; {action}");
        }
        let is_refused = *self.source.unapplied.borrow() == Some(REFUSED);
        replica.findings.set(RELOAD_REFUSED, Vec::from_iter(is_refused.then(|| findings::refused(&node))));
        let later = self.awaiting_restart(&lock(&self.in_force));
        replica.findings.set("restart_needed", Vec::from_iter(findings::restart_needed(&node, host, &later)));
    }

    /// Returns the names of the settings in `loaded` that have changed since the start, and that no reload
    /// applies.
    fn awaiting_restart(&self, loaded: &Loaded) -> Vec<&'static str> {
        let changed = loaded.differing(&self.at_start);
        let fixed = KEYS.iter().filter(|key| !key.reloadable).map(|key| key.name);
        fixed.filter(|name| changed.contains(name)).collect()
    }

    /// Whether the node still waits to join a cluster, and `config` gives it a different join ticket than it
    /// started with. This function blocks.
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

    /// Applies the settings, and returns the names of those that still need a restart.
    fn put_in_force(
        &self,
        (access, members, has_new_ticket, loaded): (Configured, MemberSettings, bool, Loaded),
    ) -> Result<Vec<&'static str>, anyhow::Error> {
        for change in self.access.reload(access)? {
            self.service.audit.note("settings", "reload", &change);
        }
        let mut in_force = lock(&self.in_force);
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
        let is_waiting =
            self.cluster.status().state == NodeState::WaitingForInit && !self.metadata.id_was_assigned();
        let mut later = self.awaiting_restart(&loaded);
        if has_new_ticket || (has_new_list && is_waiting && loaded.config.declares_members()) {
            self.restart.ask(RELOADED);
            later.clear();
        }
        if later.is_empty() {
            tracing::info!("reloaded the configuration");
        } else {
            tracing::warn!(
                "reloaded the configuration; these settings take effect only after a restart: {}",
                later.join(", ")
            );
        }
        *in_force = loaded;
        Ok(later)
    }
}
