//! The routes of Aspen's own API, each with its [`Row`]. `openapi.json` describes them.

use std::collections::HashMap;
use std::sync::Arc;

use axum::Router;
use axum::handler::Handler;
use axum::http::Method;
use axum::routing::{MethodFilter, on};

use crate::call_kind::Need;
use crate::http::{
    audit, backup, checks, clients, cluster, health, history, identities, kv, leases, nodes, peers, prefixes,
    usage, value, watch,
};
use crate::policy::Audience::{self, Admitted, Monitors, Operators, Root, Users, UsersOrOperators};
use crate::policy::Class::{Change, Diagnosis, Local, Read, Repair};
use crate::row::{Effect, OverLimit, Row};
use crate::{Shared, console, middleware, openapi};

type State = Arc<Shared>;

/// Probes and metrics must answer at once, so they do not ask the leader for permissions.
const MONITORING: Row = Row { over_limit: OverLimit::Served, ..Row::reads(Monitors, Local).slow() };
const STATUS: Row = Row::reads(Admitted, Diagnosis).of_operators();
/// These routes reveal no keys, and every reply shows the revision anyway.
const REVISIONS: Row = Row::reads(UsersOrOperators, Read).of_operators();
const INSPECTION: Row = Row::reads(Operators, Read).of_operators();
const OPERATION: Row = Row { denies_before_init: true, ..Row::changes(Operators, Change).of_operators() };
const REPAIR: Row = Row::changes(Operators, Repair).of_operators();
/// A backup may come from a cluster with higher limits than this one.
const RESTORE: Row = Row { has_highest_limits: true, ..OPERATION };
/// A client closes its idle connection between two renewals of a long lease, so a full node must serve a new
/// one.
const RENEW: Row = Row { effect: Effect::Renews, over_limit: OverLimit::Served, ..Row::reads(Users, Change) };

/// Returns the routes for health probes and `/version`. Both the client port and the metrics port serve them.
pub(crate) fn probes() -> Routes {
    Routes::default()
        .probe("/health", MONITORING, health::health)
        .probe("/version", Row::OPEN, health::version)
        .probe("/livez", Row::OPEN, health::livez)
        .probe("/livez/{check}", Row::OPEN, checks::one)
        .probe("/readyz", Row::OPEN, health::readyz)
        .probe("/readyz/{check}", Row::OPEN, checks::one)
}

/// Returns all routes of the client port that are not etcd's.
pub(crate) fn all() -> Routes {
    probes()
        .get("/activity", MONITORING, health::activity)
        .get("/metrics", MONITORING, health::metrics)
        .get("/iroh-metrics", MONITORING, health::iroh_metrics)
        .post("/write", Row::keys(Effect::WritesKeys), kv::write)
        .post("/read", Row::keys(Effect::ReadsKeys), kv::read)
        .get("/value", Row::keys(Effect::ReadsKeys), value::get)
        .get("/watch", Row::reads(Users, Diagnosis).stream(Need::Watch).slow(), watch::watch)
        .post("/history", Row::reads(Users, Read), history::changes)
        .get("/revision", REVISIONS, history::revision)
        .get("/revision-authors", REVISIONS, history::authors)
        .get("/revision-times", REVISIONS, history::times)
        .get("/readable-prefixes", Row::reads(Users, Diagnosis).of_operators(), prefixes::readable)
        .post("/top", Row::reads(Users, Diagnosis).of_operators(), usage::top)
        .post("/du", Row::reads(Users, Read).of_operators(), usage::du)
        .get("/leases", Row::reads(Users, Read), leases::list)
        .post("/leases", Row::keys(Effect::Changes), leases::grant)
        .get("/leases/{id}", Row::reads(Users, Read), leases::show)
        .delete("/leases/{id}", Row::changes(Users, Change), leases::revoke)
        .post("/leases/{id}/renew", RENEW, leases::renew)
        .get("/backup", INSPECTION, backup::backup)
        .get("/backup/at", INSPECTION, backup::backup_at)
        .post("/backup/stored", OPERATION, backup::stored)
        .get("/backup/catalog", INSPECTION, backup::catalog)
        .post("/backup/progress", OPERATION, backup::progress)
        .post("/restore", RESTORE, backup::restore)
        .post("/init", OPERATION, cluster::init)
        .post("/add-learner", OPERATION, cluster::add_learner)
        .post("/change-membership", OPERATION, cluster::change_membership)
        .get("/tickets", INSPECTION, cluster::tickets)
        .post("/tickets", OPERATION, cluster::new_ticket)
        .delete("/tickets/{id}", OPERATION, cluster::revoke_ticket)
        .get("/clients", INSPECTION, clients::list)
        .post("/clients", OPERATION, clients::add)
        .delete("/clients/{name}", OPERATION, clients::revoke)
        .post("/clients/{name}/token", OPERATION, clients::rotate)
        .post("/clients/{name}/rights", OPERATION, clients::change_rights)
        .get("/whoami", STATUS, identities::whoami)
        .get("/declared-users", Row::reads(Root, Read).of_operators(), identities::declared)
        // The handler already waits a while to catch up with the leader, so it needs no wait of `Repair`.
        .get("/audit", Row::reads(Audience::AUDITORS, Diagnosis).of_operators(), audit::list)
        .post("/replace-member", OPERATION, cluster::replace_member)
        .post("/transfer-leader", OPERATION, cluster::transfer_leader)
        .post("/upgrade/finalize", OPERATION, cluster::finalize_upgrade)
        .get("/cluster", STATUS, cluster::cluster)
        .get("/doctor", STATUS, cluster::doctor)
        .get("/nodes/{id}", STATUS, nodes::report)
        .get("/nodes/{id}/activity", STATUS, nodes::activity)
        .post("/nodes/{id}/snapshot", REPAIR, nodes::snapshot)
        .post("/nodes/{id}/compact-files", REPAIR, nodes::compact_files)
        .post("/nodes/{id}/elect", REPAIR, nodes::elect)
        .post("/nodes/{id}/transfer-leader", REPAIR, nodes::transfer_leader)
        .post("/nodes/{id}/log-filter", REPAIR, nodes::set_log_filter)
        .get("/nodes/{id}/support-bundle", REPAIR, nodes::support_bundle)
        .get("/peers", STATUS, peers::list)
        .post("/peers", REPAIR, peers::add)
        .delete("/peers/{id}", OPERATION, peers::remove)
        .get("/", Row::OPEN, console::page)
        .get("/console/{file}", Row::OPEN, console::file)
        .get("/openapi.json", Row::OPEN, openapi::description)
}

/// The rows of Aspen's own routes, by the pattern of their path, such as `/leases/{id}`.
#[derive(Default)]
pub(crate) struct Rows(HashMap<&'static str, Vec<(Method, Row)>, foldhash::fast::RandomState>);

impl Rows {
    /// A method that the path lacks gets the path's first row, which decides who learns of that mistake.
    pub(crate) fn find(&self, method: &Method, pattern: &str) -> Row {
        let Some(rows) = self.0.get(pattern) else { return Row::UNKNOWN };
        let method = if method == Method::HEAD { &Method::GET } else { method };
        rows.iter().find(|(its, _)| its == method).unwrap_or(&rows[0]).1
    }
}

/// A router that takes a handler only together with its row.
#[derive(Default)]
pub(crate) struct Routes {
    router: Router<State>,
    rows: Rows,
}

impl Routes {
    pub(crate) fn finish(self) -> (Router<State>, Rows) {
        let router = self.router.fallback(middleware::unknown_path);
        (router.method_not_allowed_fallback(middleware::wrong_method), self.rows)
    }

    pub(crate) fn get<T: 'static>(
        self,
        path: &'static str,
        row: Row,
        handler: impl Handler<T, State>,
    ) -> Self {
        self.add(Method::GET, MethodFilter::GET, path, row, handler)
    }

    fn post<T: 'static>(self, path: &'static str, row: Row, handler: impl Handler<T, State>) -> Self {
        self.add(Method::POST, MethodFilter::POST, path, row, handler)
    }

    fn delete<T: 'static>(self, path: &'static str, row: Row, handler: impl Handler<T, State>) -> Self {
        self.add(Method::DELETE, MethodFilter::DELETE, path, row, handler)
    }

    /// Serves OPTIONS like GET, because HAProxy's health checks use OPTIONS and need the probe's real status.
    fn probe<T: 'static>(self, path: &'static str, row: Row, handler: impl Handler<T, State>) -> Self {
        self.add(Method::GET, MethodFilter::GET.or(MethodFilter::OPTIONS), path, row, handler)
    }

    fn add<T: 'static>(
        mut self,
        method: Method,
        filter: MethodFilter,
        path: &'static str,
        row: Row,
        handler: impl Handler<T, State>,
    ) -> Self {
        self.rows.0.entry(path).or_default().push((method, row));
        Self { router: self.router.route(path, on(filter, handler)), ..self }
    }
}
