//! The background tasks of a Raft member.

use std::sync::Arc;
use std::time::Duration;

use aspen_api::{Api, ApiState};
use aspen_cluster::agents::Agents;
use aspen_cluster::comparison::Comparison;
use aspen_cluster::connections::Connections;
use aspen_cluster::placement;
use aspen_raft::backend::ClusterController;
use aspen_raft::consensus::snapshot_policy;
use aspen_service::leader::reconfiguration::window;
use aspen_service::maintenance::compactor;
use aspen_service::maintenance::disk::{abandoned_restore, monitor, reclaim};
use aspen_service::members::{RaftCluster, removal};
use aspen_service::{Services, timers};
use aspen_store::files::corruption::what_to_do;
use aspen_transport::peer::cause_report::{CONNECTION_FAILS, report_causes};
use aspen_transport::peer::connection::left_on_relay::move_off_relay;
use aspen_transport::peer::connection::{quorum, standby};
use aspen_transport::peer::discovery::announce::Announcer;
use aspen_transport::peer::discovery::dns::resolve_host_names;
use aspen_transport::peer::discovery::gossip::Gossip;
use aspen_transport::peer::discovery::nat::report_observed_addresses;
use aspen_transport::peer::discovery::vouchers;

use super::certificate_check::CertificateCheck;
use super::scrub_schedule::scrub;
use super::self_check::SelfCheck;
use super::{Tasks, peers, presence};
use crate::data_dir::Presence;
use crate::medium::{self, Medium};
use crate::metrics::{Metrics, gauges};
use crate::os::systemd::Systemd;
use crate::reload::Reload;
use crate::startup::raft::StartedRaft;
use crate::startup::resources::Resources;

/// The components of a running Raft member that its background tasks use.
pub(crate) struct Member<'a> {
    pub resources: &'a Resources,
    pub started: &'a StartedRaft,
    pub services: &'a Services,
    pub agents: Arc<Agents>,
    pub cluster: &'a Arc<RaftCluster>,
    pub api: &'a ApiState,
    pub client_api: &'a Api,
    pub comparison: Comparison,
    pub sessions: Connections,
    pub metrics: Metrics,
    pub reload: Reload,
    pub presence: Option<Presence>,
    pub systemd: Option<Systemd>,
}

/// Starts the background tasks of a Raft member: those for storage, membership, addresses, the process and
/// users.
pub(crate) fn start(tasks: &Tasks<'_>, member: &Member<'_>) {
    storage(tasks, member);
    membership(tasks, member);
    addresses(tasks, member);
    process(tasks, member);
    users(tasks, member);
}

fn storage(
    tasks: &Tasks<'_>,
    Member { resources, started, services, cluster, client_api, comparison, presence, .. }: &Member<'_>,
) {
    let Resources { config, medium, metadata, data_dir, .. } = resources;
    let (every_entries, every_bytes) = (config.raft.snapshot_every_entries, config.raft.snapshot_every_bytes);
    let scrub_interval = Duration::from_secs(config.storage_options.scrub_interval_s);

    tasks.once("recovery", &services.state, |state| async move { state.catch_up_after_start().await });
    tasks.keep("leases", &services.lease_keeper, |keeper| async move { keeper.expire().await });
    match config.kv.history_revisions {
        Some(count) => {
            tasks.keep("history", &services.state, move |state| compactor::keep_bounded(state, count));
        }
        None => {
            let min_age = Duration::from_secs(config.kv.history_min_age_s);
            tasks.keep("history", &services.state, move |state| compactor::keep_recent(state, min_age));
        }
    }
    let idle_timeout = Duration::from_secs(config.kv.restore_idle_timeout_s);
    tasks.keep("restore", *services, move |services| {
        abandoned_restore::abort_when_idle(services, idle_timeout)
    });
    tasks.once("log-bounds", *started, move |StartedRaft { raft, reader, .. }| {
        snapshot_policy::keep_bounded(raft, reader, every_entries, every_bytes)
    });
    tasks.keep("disk", *services, monitor::watch);
    tasks.keep("room", &services.replica, reclaim::free_space_when_full);
    tasks.keep_fallible(
        "scrub",
        &(started.scrubber.clone(), comparison.clone()),
        move |(scrubber, comparison)| scrub(scrubber, comparison, scrub_interval),
    );
    let check = SelfCheck {
        node_id: metadata.node_id(),
        replica: services.replica.clone(),
        client_api: (*client_api).clone(),
        data_dir: matches!(medium, Medium::DataDir).then(|| data_dir.path().to_owned()),
        tls: resources.tls.clone(),
        certificate: resources.tls.clone().map(|tls| CertificateCheck {
            tls,
            advertised: config.advertise_client_urls.clone(),
            listens_on: config.http_addr.ip(),
            cluster: Arc::clone(cluster),
        }),
        unix_socket: resources.config.unix_socket.clone(),
        settings: resources.members.subscribe(),
    };
    tasks.keep_fallible("self-check", &check, SelfCheck::run);
    let scrubber = started.scrubber.clone();
    let remedy = what_to_do(data_dir.path());
    tasks.vital("storage", async move {
        match scrubber.damage().await {
            found if found.is_corruption() => anyhow::bail!("{found}. {remedy}"),
            found => Err(found.into()),
        }
    });
    if let Some(presence) = presence {
        tasks.vital("the data directory check", presence::watch(presence.clone()));
    }
    if let Medium::Memory(disk) = medium {
        let raft = started.raft.clone();
        let dir = data_dir.path().to_owned();
        let watch = medium::watch(disk.clone(), raft, metadata.node_id(), dir, config.memory_limit_bytes);
        tasks.vital("in-memory storage", watch);
    }
}

fn membership(tasks: &Tasks<'_>, member: &Member<'_>) {
    let Member { resources, started, services, sessions, .. } = member;

    tasks.keep_fallible("membership", *started, peers::follow_membership);
    tasks.keep("elections", &services.replica, timers::campaign);
    tasks.keep("standby-connections", *started, |started| standby::keep_open(started.raft, started.dialer));
    tasks.keep(
        "leader-placement",
        &(started.raft.clone(), (*services).clone()),
        |(raft, services)| async move {
            placement::keep(&raft, &services).await;
        },
    );
    tasks.keep("fault-tolerance", &member.api.agents, gauges::keep_fault_tolerance);
    tasks.keep("reports", &member.agents, Agents::keep_polling);
    tasks.keep("last-backup", &services.audit, gauges::keep_last_backup);
    tasks.once(
        "downgrade-window",
        &((*services).clone(), resources.metadata.clone()),
        |(services, metadata)| window::keep_time(services, metadata),
    );
    tasks.keep("removal", &services.replica, removal::watch);
    tasks.keep("leaders", &((*started).clone(), services.replica.clone()), |(started, replica)| async move {
        started.consensus.log_leaders(&started.raft, move |leader| replica.name_of(leader)).await;
    });
    tasks.keep("sessions", sessions, |sessions| async move { sessions.run().await });
}

fn addresses(tasks: &Tasks<'_>, Member { resources, started, services, api, .. }: &Member<'_>) {
    let dialer = &started.dialer;
    let metadata = resources.metadata.clone();
    let dir = resources.data_dir.path().to_owned();

    tasks.keep("gossip", dialer, |dialer| async move { Gossip::new(dialer).ask_members().await });
    tasks.keep("collect-vouchers", dialer, vouchers::collect);
    tasks.keep("show-vouchers", dialer, vouchers::show);
    tasks.keep("announce", dialer, |dialer| async move { Announcer::new(dialer).keep_in_touch().await });
    tasks.keep("host-names", dialer, resolve_host_names);
    tasks.keep("connection-failures", &(dialer.clone(), services.replica.clone()), |(dialer, replica)| {
        report_causes(dialer, Box::new(move |findings| replica.findings.set(CONNECTION_FAILS, findings)))
    });
    tasks.keep("dial-backoff", &(dialer.clone(), services.replica.clone()), |(dialer, replica)| {
        quorum::follow(dialer, Box::new(move || replica.has_leader()))
    });
    tasks.keep("direct-paths", dialer, move_off_relay);
    tasks.keep("observed-addresses", dialer, report_observed_addresses);
    tasks.keep("addresses-of-members", &services.reconfiguration, |leader| async move {
        leader.record_addresses().await;
    });
    tasks.keep_fallible("peers", dialer, move |dialer| peers::save_peers(dialer, metadata.clone()));
    tasks.keep_fallible("endpoint-file", &(dialer.clone(), dir.clone()), |(dialer, dir)| {
        peers::write_endpoint_file(dialer, dir)
    });
    tasks.keep_fallible("client-urls", &((*api).clone(), (*services).clone(), dir), |(api, services, dir)| async move {
        Ok(api.client_urls.keep_saved(&services, &*api.cluster, dir).await?)
    });
}

fn users(tasks: &Tasks<'_>, Member { resources, services, api, .. }: &Member<'_>) {
    let parts = ((*api).clone(), (*services).clone(), resources.data_dir.path().to_owned());
    tasks.keep("declared-users", &parts, |(api, services, dir)| {
        aspen_api::ensure_declared_users(api, services, dir)
    });
}

fn process(tasks: &Tasks<'_>, Member { started, cluster, metrics, reload, systemd, .. }: &Member<'_>) {
    tasks.keep_fallible(
        "activity",
        &(metrics.clone(), started.reader.clone()),
        |(metrics, reader)| async move { metrics.keep_sampling(|| reader.watch_count()).await },
    );
    tasks.keep("metrics", &((*started).clone(), Arc::clone(cluster)), |(started, cluster)| async move {
        loop {
            gauges::publish(&started.raft, &started.reader, &cluster.status());
            aspen_raft::ticks::pause(Duration::from_millis(gauges::PUBLISH_INTERVAL_MS)).await;
        }
    });
    tasks.keep("reload", reload, |reload| async move { reload.run().await });
    if let Some(systemd) = systemd {
        tasks.keep("systemd", systemd, |systemd| async move { systemd.keep_notifying().await });
    }
}
