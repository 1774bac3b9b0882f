//! Keeps log filters working that name modules by the paths that they had in earlier releases.
//!
//! A filter's target is a module path, so it changes when code moves. Here a filter selects a module by any
//! path that the module had in any release. If several directives match, the most specific one wins, just as
//! it would with today's paths. That is the directive that leaves the shortest part of a path unmatched.
//!
//! ```text
//! warn,aspen::storage=debug,aspen::storage::log_redb=off   adds   aspen_store=debug,aspen_store::wal=off
//! ```

use std::cmp::Reverse;
use std::collections::BTreeSet;

use tracing::level_filters::LevelFilter;

/// The module renames up to release 0.1.4, used to translate old log filters. Each row has a module's path in
/// 0.1.4, followed by its earlier paths. A submodule without a row of its own is renamed along with its
/// parent.
const MODULES: &[(&str, &[&str])] = &[
    ("aspen_access", &["aspen_node::access"]),
    ("aspen_access::open_files", &["aspen::node::open_files", "aspen_node::open_files"]),
    ("aspen_api", &["aspen::api", "aspen_node::api"]),
    ("aspen_api::http::watch", &["aspen_node::api::watch"]),
    ("aspen_api::middleware", &["aspen::api::guard", "aspen_node::api::guard"]),
    ("aspen_api::server::tls", &["aspen_node::api::tls"]),
    ("aspen_cli::lock", &["aspen_cli::hold"]),
    ("aspen_client", &["aspen::kv::client", "aspen_client"]),
    ("aspen_client::cluster_pin", &["aspen::kv::client::held", "aspen_client::held"]),
    ("aspen_cluster", &["aspen::cluster", "aspen_node::cluster"]),
    (
        "aspen_cluster::connections",
        &["aspen::transport::actor", "aspen_node::transport::agents", "aspen_node::cluster::connections"],
    ),
    ("aspen_hiqlite", &["aspen::hiqlite", "aspen_hiqlite"]),
    ("aspen_hiqlite::connection", &["aspen::hiqlite::link", "aspen_hiqlite::link"]),
    ("aspen_node", &["aspen::node", "aspen_node"]),
    ("aspen_node::bootstrap::auto", &["aspen::node::founder", "aspen_node::founder"]),
    (
        "aspen_node::entry",
        &[
            "aspen::node::join",
            "aspen::node::static_start",
            "aspen_node::join",
            "aspen_node::static_start",
            "aspen_node::bootstrap::by_name::member",
            "aspen_node::bootstrap::by_name::newcomer",
            "aspen_node::bootstrap::join",
            "aspen_node::bootstrap::static_cluster",
            "aspen_node::healing::applicant",
            "aspen_node::healing::diverged",
            "aspen_node::healing::stopped",
            "aspen_node::startup::settling",
        ],
    ),
    ("aspen_node::logging", &["aspen::telemetry", "aspen_node::telemetry"]),
    ("aspen_node::os::malloc", &["aspen::node::arenas", "aspen_node::arenas"]),
    ("aspen_node::os::systemd", &["aspen::node::systemd", "aspen_node::systemd"]),
    ("aspen_node::startup::resources", &["aspen::node::ground", "aspen_node::ground"]),
    ("aspen_node::tasks", &["aspen::node::parts", "aspen_node::parts"]),
    ("aspen_raft", &["aspen::raft", "aspen_raft"]),
    ("aspen_raft::consensus::membership", &["aspen::raft::membership", "aspen_raft::membership"]),
    ("aspen_raft::consensus::observe", &["aspen::raft::observe", "aspen_raft::observe"]),
    (
        "aspen_raft::guard",
        &["aspen::transport::rollback", "aspen_node::transport::rollback", "aspen_transport::rollback"],
    ),
    ("aspen_raft::service", &["aspen::kv::service", "aspen_raft::service"]),
    ("aspen_raft::service::compactor", &["aspen::kv::service::history", "aspen_raft::service::history"]),
    ("aspen_raft::service::disk::monitor", &["aspen::kv::service::disk", "aspen_raft::service::disk"]),
    ("aspen_raft::service::disk::reclaim", &["aspen_raft::service::room"]),
    ("aspen_raft::service::membership", &["aspen::kv::service::cluster", "aspen_raft::service::cluster"]),
    (
        "aspen_raft::service::reconfiguration::addresses",
        &["aspen::kv::service::whereabouts", "aspen_raft::service::whereabouts"],
    ),
    (
        "aspen_raft::service::membership::reconciler",
        &[
            "aspen::kv::service::join",
            "aspen_raft::service::join",
            "aspen_raft::service::membership::promotion",
        ],
    ),
    (
        "aspen_raft::service::reconfiguration::join",
        &["aspen::kv::service::join", "aspen_raft::service::join"],
    ),
    ("aspen_raft::service::lease_keeper", &["aspen_raft::service::leases"]),
    (
        "aspen_raft::service::leader_transfer",
        &["aspen::kv::service::transfer", "aspen_raft::service::transfer"],
    ),
    (
        "aspen_raft::service::membership::removal",
        &["aspen::kv::service::removal", "aspen_raft::service::removal"],
    ),
    ("aspen_raft::service::membership::stored_admission", &["aspen_node::healing::admission"]),
    ("aspen_raft::service::reconfiguration::version", &["aspen_raft::service::version"]),
    ("aspen_raft::service::retry", &["aspen::kv::service::attempt", "aspen_raft::service::attempt"]),
    ("aspen_store", &["aspen::storage", "aspen_store"]),
    ("aspen_store::background::periodic", &["aspen::storage::caretaker", "aspen_store::periodic"]),
    ("aspen_store::corruption", &["aspen::storage::damage", "aspen_store::damage"]),
    ("aspen_store::db", &["aspen::storage::database", "aspen_store::database"]),
    ("aspen_store::disk::ballast", &["aspen_store::disk::spare"]),
    ("aspen_store::disk_space", &["aspen::storage::space", "aspen_store::space"]),
    ("aspen_store::durability::fsync_monitor", &["aspen::storage::syncs", "aspen_store::syncs"]),
    ("aspen_store::mvcc::tables", &["aspen::storage::tables", "aspen_store::tables"]),
    ("aspen_store::offline::verify", &["aspen::storage::verify", "aspen_store::verify"]),
    ("aspen_store::state::disk_health", &["aspen::storage::pressure", "aspen_store::pressure"]),
    (
        "aspen_store::state::snapshot_builder",
        &["aspen::storage::state::snapshots", "aspen_store::state::snapshots"],
    ),
    ("aspen_store::state::store", &["aspen::storage::state_redb", "aspen_store::state_disk"]),
    ("aspen_store::state::store::checkpoint", &["aspen_store::state_disk::save"]),
    (
        "aspen_store::state::store::defrag",
        &["aspen::storage::state_redb::shrink", "aspen_store::state_disk::shrink"],
    ),
    ("aspen_store::state::watch", &["aspen_store::watch"]),
    ("aspen_store::wal", &["aspen::storage::log_redb", "aspen_store::log_disk"]),
    ("aspen_store::wal::view", &["aspen::storage::log_view", "aspen_store::log_view"]),
    ("aspen_transport", &["aspen::transport", "aspen_node::transport"]),
    ("aspen_transport::address_book", &["aspen::transport::peers", "aspen_node::transport::peers"]),
    ("aspen_transport::bootstrap::join", &["aspen::transport::join", "aspen_node::transport::join"]),
    (
        "aspen_transport::endpoint::allowlist",
        &["aspen::transport::admission", "aspen_node::transport::handshake"],
    ),
    (
        "aspen_transport::connection::errors",
        &["aspen::transport::failures", "aspen_node::transport::failures"],
    ),
    ("aspen_transport::connection::hello", &["aspen::transport::hello", "aspen_node::transport::hello"]),
    ("aspen_transport::connection::left_on_relay", &["aspen_node::transport::left_on_relay"]),
    (
        "aspen_transport::discovery::announce",
        &["aspen::transport::whereabouts", "aspen_node::transport::whereabouts"],
    ),
    (
        "aspen_transport::discovery::gossip",
        &["aspen::transport::vouching", "aspen_node::transport::vouching"],
    ),
    ("aspen_transport::endpoint::mdns", &["aspen::transport::mdns", "aspen_node::transport::mdns"]),
    ("aspen_transport::raft::forward", &["aspen::transport::forward", "aspen_node::transport::forward"]),
    ("aspen_transport::raft::snapshot", &["aspen::transport::snapshot", "aspen_node::transport::snapshot"]),
    (
        "aspen_transport::relay_listener",
        &["aspen::transport::relay::arrivals", "aspen_node::transport::relay::arrivals"],
    ),
    ("aspen_transport::tunnel", &["aspen::transport::client", "aspen_node::transport::tunnel"]),
    (
        "aspen_transport::tunnel::server",
        &["aspen::transport::client::serve", "aspen_node::transport::tunnel::serve"],
    ),
    ("aspen_transport::wire::mux", &["aspen::transport::numbered", "aspen_node::transport::numbered"]),
];

/// The module renames since release 0.1.4, used to translate old log filters. Only modules that log are
/// listed. Each row has the current path, followed by the earlier paths from 0.1.4 on.
///
/// When a module that logs moves, add a row. If it already has one, put the new path first, and add the old
/// path to the list.
const MOVED_MODULES: Modules<'static> = &[
    ("aspen_raft::consensus::checked_network", &["aspen_raft::consensus::timed_network"]),
    ("aspen_service", &["aspen_raft::service"]),
    ("aspen_service::actor", &["aspen_raft::actor"]),
    ("aspen_service::forwarded::lagging_member_reads", &["aspen_raft::service::served_reads"]),
    ("aspen_service::leader::lease_keeper", &["aspen_raft::service::lease_keeper"]),
    ("aspen_service::leader::reconfiguration", &["aspen_raft::service::reconfiguration"]),
    ("aspen_service::leader::transfer", &["aspen_raft::service::leader_transfer"]),
    ("aspen_service::maintenance::backup", &["aspen_raft::service::backup"]),
    ("aspen_service::maintenance::compactor", &["aspen_raft::service::compactor"]),
    ("aspen_service::maintenance::disk", &["aspen_raft::service::disk"]),
    ("aspen_service::members", &["aspen_raft::service::membership"]),
    ("aspen_service::read::answer", &["aspen_raft::service::answer"]),
    ("aspen_service::read::via_leader", &["aspen_raft::service::leader_reads"]),
    ("aspen_store::apply::batch", &["aspen_store::batch"]),
    ("aspen_store::copies::backup", &["aspen_store::backup"]),
    ("aspen_store::copies::snapshot", &["aspen_store::snapshot"]),
    ("aspen_store::files::background", &["aspen_store::background"]),
    ("aspen_store::files::corruption", &["aspen_store::corruption"]),
    ("aspen_store::files::db", &["aspen_store::db"]),
    ("aspen_store::files::disk", &["aspen_store::disk"]),
    ("aspen_store::files::durability", &["aspen_store::durability"]),
    ("aspen_store::offline::migration", &["aspen_store::migration"]),
    ("aspen_store::state::disk_space", &["aspen_store::disk_space"]),
    ("aspen_transport::network::address_book", &["aspen_transport::address_book"]),
    ("aspen_transport::network::endpoint", &["aspen_transport::endpoint"]),
    ("aspen_transport::network::interfaces", &["aspen_transport::interfaces"]),
    ("aspen_transport::network::outbound", &["aspen_transport::outbound"]),
    ("aspen_transport::network::relay", &["aspen_transport::relay"]),
    ("aspen_transport::network::relay_listener", &["aspen_transport::relay_listener"]),
    ("aspen_transport::network::relay_mux", &["aspen_transport::relay_mux"]),
    ("aspen_transport::peer::bootstrap", &["aspen_transport::bootstrap"]),
    ("aspen_transport::peer::cause_report", &["aspen_transport::cause_report"]),
    ("aspen_transport::peer::connection", &["aspen_transport::connection"]),
    ("aspen_transport::peer::discovery", &["aspen_transport::discovery"]),
    ("aspen_transport::peer::legacy", &["aspen_transport::legacy"]),
    ("aspen_transport::peer::raft", &["aspen_transport::raft"]),
    ("aspen_transport::peer::rollback", &["aspen_transport::rollback"]),
    ("aspen_transport::peer::server", &["aspen_transport::server"]),
    ("aspen_transport::peer::split", &["aspen_transport::split"]),
    ("aspen_transport::peer::tunnel", &["aspen_transport::tunnel"]),
];

type Modules<'a> = &'a [(&'a str, &'a [&'a str])];

/// One directive of a filter, such as `aspen_store=debug`. A directive that is only a level, such as `info`,
/// has an empty target.
struct Directive<'a> {
    target: &'a str,
    /// The part of the directive after the target, such as `=debug` or `[{peer}]=trace`.
    rest: String,
}

impl<'a> Directive<'a> {
    fn parse(text: &'a str) -> Self {
        if text.parse::<LevelFilter>().is_ok() {
            return Self { target: "", rest: format!("={text}") };
        }
        let (target, rest) = text.split_at(text.find(['=', '[']).unwrap_or(text.len()));
        Self { target, rest: rest.to_owned() }
    }
}

/// Makes a log filter work even if it names modules by their paths in earlier releases. Returns `filter` with
/// extra directives that select the same code under its current paths.
pub(super) fn translate(filter: &str) -> String {
    translate_by(MODULES, MOVED_MODULES, filter)
}

fn translate_by(modules: Modules<'_>, moved: Modules<'_>, filter: &str) -> String {
    let name_today = |target: &str| later_name(moved, &later_name(modules, target));
    let directives = filter.split(',').map(str::trim).filter(|text| !text.is_empty()).map(Directive::parse);
    let (by_field, by_target): (Vec<_>, Vec<_>) =
        directives.partition(|directive| directive.rest.starts_with('['));
    let mut targets: BTreeSet<String> =
        modules.iter().chain(moved).map(|(name, _)| later_name(moved, name)).collect();
    targets
        .extend(by_target.iter().filter(|it| it.target.starts_with("aspen")).map(|it| name_today(it.target)));

    let mut translated = filter.to_owned();
    let mut added: Vec<&str> = Vec::new();
    for target in &targets {
        let names = Vec::from_iter(names_of(moved, target).iter().flat_map(|name| names_of(modules, name)));
        let winner = closest(&by_target, &names);
        // Check whether a directive was already added for a parent module. That directive would apply to this
        // target too, so the target then needs one of its own.
        let is_shadowed = added.iter().any(|parent| target.starts_with(parent));
        if is_shadowed || winner.is_some_and(|winner| !target.starts_with(winner.target)) {
            translated += &format!(",{target}{}", winner.map_or("=off", |winner| &winner.rest));
            added.push(target);
        }
    }
    for Directive { target, rest } in by_field {
        let today = name_today(target);
        if today != target {
            translated += &format!(",{today}{rest}");
        }
    }
    translated
}

/// Returns the path that `target` has after the renames in the table `modules`. A target that was not renamed
/// is returned unchanged.
fn later_name(modules: Modules<'_>, target: &str) -> String {
    let names = modules.iter().flat_map(|&(today, earlier)| earlier.iter().map(move |&name| (today, name)));
    let matches = names.filter_map(|(today, name)| Some((today, target.strip_prefix(name)?)));
    matches
        .min_by_key(|(_, below)| below.len())
        .map_or_else(|| target.to_owned(), |(today, below)| format!("{today}{below}"))
}

/// Returns all paths that the module `target` has had according to the rename table `modules`: the earlier
/// paths first, then `target` itself.
fn names_of(modules: Modules<'_>, target: &str) -> Vec<String> {
    let rows = modules.iter().filter_map(|&(today, earlier)| Some((earlier, target.strip_prefix(today)?)));
    let (earlier, below) = rows.min_by_key(|(_, below)| below.len()).unwrap_or_default();
    earlier.iter().map(|name| format!("{name}{below}")).chain([target.to_owned()]).collect()
}

/// Returns the directive that is the most specific match for a module. `names` are all the paths that the
/// module has had. If several directives match equally well, the last one wins.
fn closest<'a, 'b>(directives: &'a [Directive<'b>], names: &[String]) -> Option<&'a Directive<'b>> {
    let matches = directives.iter().filter_map(|directive| {
        let unmatched =
            names.iter().filter_map(|name| name.strip_prefix(directive.target)).map(str::len).min()?;
        // A target such as `aspen` matches all of Aspen's crates, just as a global level does. It therefore
        // ranks below any target that names a specific crate or module.
        let names_module = !"aspen".starts_with(directive.target);
        Some(((names_module, Reverse(unmatched), directive.target.len()), directive))
    });
    matches.max_by_key(|(closeness, _)| *closeness).map(|(_, directive)| directive)
}

#[cfg(test)]
mod tests {
    use tracing::Level;
    use tracing_subscriber::filter::Targets;

    use super::*;

    /// A layout in which the API and a part of it have left the crate.
    const MOVED: Modules<'static> = &[
        ("aspen_node", &["aspen::node", "aspen_node"]),
        ("aspen_api", &["aspen::api", "aspen_node::api"]),
        ("aspen_api::limits", &["aspen::api::guard", "aspen_node::api::guard"]),
        ("aspen_node::transport", &["aspen::transport", "aspen_node::transport"]),
        ("aspen_raft::service", &["aspen::kv::service", "aspen_raft::service"]),
    ];

    /// The most verbose level that the filter enables for a target.
    fn level(filter: &str, target: &str) -> Option<Level> {
        let targets: Targets = translate_by(MOVED, &[], filter).parse().unwrap();
        let levels = [Level::TRACE, Level::DEBUG, Level::INFO, Level::WARN, Level::ERROR];
        levels.into_iter().find(|level| targets.would_enable(target, level))
    }

    #[test]
    fn a_filter_selects_the_modules_that_it_selected_in_its_release() {
        for (filter, target, expected) in [
            ("warn,aspen::api=debug", "aspen_api::server", Some(Level::DEBUG)),
            ("warn,aspen::api=debug", "aspen_api::limits", Some(Level::DEBUG)),
            ("warn,aspen::api=debug", "aspen_node", Some(Level::WARN)),
            ("warn,aspen::api::server=debug", "aspen_api::server", Some(Level::DEBUG)),
            ("warn,aspen::api::server=debug", "aspen_api::tls", Some(Level::WARN)),
            ("aspen::api::guard=off,aspen::api=debug", "aspen_api::limits", None),
            ("aspen::api=debug,aspen::api=error", "aspen_api", Some(Level::ERROR)),
            ("aspen::api", "aspen_api", Some(Level::TRACE)),
            ("aspen=info,aspen::kv=debug", "aspen_raft::service::join", Some(Level::DEBUG)),
            ("aspen=info,aspen::kv=debug", "aspen_raft::actor", Some(Level::INFO)),
            ("aspen=info,aspen::=debug", "aspen_api", Some(Level::DEBUG)),
            ("aspen_node=info,aspen::node=debug", "aspen_node::join", Some(Level::DEBUG)),
            ("info,aspen::node=off", "aspen_node::transport", Some(Level::INFO)),
            ("aspen::node=debug", "aspen_node::transport", None),
            ("aspen=info,aspen_node=debug", "aspen_api::limits", Some(Level::DEBUG)),
            ("aspen_node::api::guard=debug,aspen_node=info", "aspen_api::limits", Some(Level::DEBUG)),
            ("aspen_api=debug,aspen_node=info", "aspen_api::limits", Some(Level::DEBUG)),
            ("aspen::api=error,aspen_api::tls=debug", "aspen_api::tls", Some(Level::DEBUG)),
        ] {
            assert_eq!(level(filter, target), expected, "{target} under {filter}");
        }
    }

    #[test]
    fn a_filter_follows_a_module_through_several_moves() {
        for (filter, target, is_selected) in [
            ("warn,aspen::kv::service::history=debug", "aspen_service::maintenance::compactor", true),
            ("warn,aspen::kv::service::history=debug", "aspen_service::members", false),
            ("warn,aspen_raft=debug", "aspen_service::leader::transfer", true),
            ("warn,aspen_raft::service=debug", "aspen_service::actor", false),
            (
                "aspen_raft=debug,aspen_raft::service::disk=off",
                "aspen_service::maintenance::disk::monitor",
                false,
            ),
            ("warn,aspen::raft=info,aspen_service=debug", "aspen_service::members", true),
            ("warn,aspen_raft::service::backup=debug", "aspen_service::maintenance::backup", true),
            ("aspen_service=debug,aspen_raft=warn", "aspen_service::members", true),
        ] {
            let targets: Targets = translate(filter).parse().unwrap();
            assert_eq!(targets.would_enable(target, &Level::DEBUG), is_selected, "{target} under {filter}");
        }
    }

    #[test]
    fn a_directive_with_fields_follows_its_module() {
        assert_eq!(
            translate_by(MOVED, &[], "aspen::api[{route}]=debug"),
            "aspen::api[{route}]=debug,aspen_api[{route}]=debug"
        );
    }

    #[test]
    fn a_filter_without_earlier_names_stays_as_it_is() {
        for filter in ["", "debug", "warn,aspen=info,aspen_store=debug,iroh=off"] {
            assert_eq!(translate(filter), filter);
        }
    }
}
