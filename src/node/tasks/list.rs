//! The background tasks of a Raft member.

use std::path::PathBuf;
use std::time::Duration;

use aspen_api::ApiState;
use aspen_cluster::connections::Connections;
use aspen_raft::RaftHandle;
use aspen_raft::consensus::{observe, snapshot_policy};
use aspen_raft::service::disk::{monitor, reclaim};
use aspen_raft::service::membership::{addresses, join, removal};
use aspen_raft::service::{KvService, compactor, leases};
use aspen_store::integrity::scrub::Scrubber;
use aspen_store::metadata::Metadata;
use aspen_transport::Transport;

use super::scrub_schedule::scrub;
use super::{Parts, peers};
use crate::config::Config;

/// What the tasks work on.
#[derive(Clone)]
pub(crate) struct Member {
    pub(crate) raft: RaftHandle,
    pub(crate) service: KvService,
    pub(crate) transport: Transport,
    pub(crate) sessions: Connections,
    pub(crate) metadata: Metadata,
    pub(crate) scrubber: Scrubber,
    pub(crate) api: ApiState,
    pub(crate) data_dir: PathBuf,
}

/// Starts the tasks that every member runs.
pub(crate) fn start(parts: &Parts<'_>, member: &Member, config: &Config) {
    let Member { raft, service, transport, sessions, scrubber, .. } = member;
    let history_revisions = config.kv.history_revisions;
    let (every_entries, every_bytes) = (config.raft.snapshot_every_entries, config.raft.snapshot_every_bytes);
    let scrub_interval = Duration::from_secs(config.storage_options.scrub_interval_s);

    // Keys and storage.
    parts.once("recovery", service, |service| async move { service.recover().await });
    parts.keep("leases", service, leases::expire);
    match history_revisions {
        Some(revisions) => {
            parts.keep("history", service, move |service| compactor::keep_bounded(service, revisions));
        }
        None => parts.keep("history", service, compactor::keep_recent),
    }
    parts.once("log-bounds", member, move |Member { raft, service, .. }| {
        snapshot_policy::keep_bounded(raft, service.reader().clone(), every_entries, every_bytes)
    });
    parts.keep("disk", service, monitor::watch);
    parts.keep("room", service, reclaim::make);
    parts.keep_fallible("scrub", scrubber, move |scrubber| scrub(scrubber, scrub_interval));

    // The membership.
    parts.keep_fallible("membership", member, |member| {
        peers::follow_membership(member.raft, member.transport)
    });
    parts.keep("promotion", service, join::promote);
    parts.keep("removal", service, removal::watch);
    parts.once("leaders", raft, observe::log_leaders);
    parts.keep("sessions", sessions, |sessions| async move { sessions.run().await });

    // Addresses.
    parts.keep("vouching", transport, |transport| async move { transport.ask_members().await });
    parts.keep("whereabouts", transport, |transport| async move {
        tokio::join!(transport.keep_in_touch(), transport.move_off_relay());
    });
    parts.keep("addresses-of-members", service, addresses::keep_noted);
    parts.keep_fallible("peers", member, |member| peers::save_peers(member.transport, member.metadata));
    parts.keep_fallible("endpoint-file", member, |member| {
        peers::write_endpoint_file(member.transport, member.data_dir)
    });
    parts.keep_fallible("client-urls", member, |Member { api, data_dir, .. }| async move {
        Ok(api.client_urls.keep_known(&*api.agents, &*api.cluster, data_dir).await?)
    });
}
