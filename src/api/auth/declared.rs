//! Makes the cluster's users and roles follow this node's settings (ADR 0058). Every member does this for its
//! own settings, in repeated rounds. The modules `plan` and `aspen_access::declared` decide what a round
//! does.
//!
//! # Invariants
//!
//! - A password leaves the node only as its salted hash in the Raft log. The node's reports say only whether
//!   the password matches the stored hash.
//! - A change is applied only if the auth revision (the version of users and roles) is still the one for
//!   which it was planned. The change and its audit record are one log entry.
//! - While the settings, the users and the members' reports stay the same, nothing is written or hashed.

mod findings;
pub(crate) mod guard;
mod members;
mod passwords;
mod plan;
mod salt;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use aspen_access::declared::additions::Step;
use aspen_access::declared::findings::unrevoked;
use aspen_access::declared::{Declared, Stored, revocations};
use aspen_model::auth_change::Change;
use aspen_model::request::Op;
use aspen_model::status::Finding;
use aspen_model::{
    AuthChange, AuthEnabling, ClusterVersion, KvError, NodeId, Noop, Request, Severity, UsersReport,
};
use aspen_service::{Services, audit};
use aspen_store::mvcc::declared::Item;
use aspen_store::mvcc::logged::LoggedRequest;
use aspen_store::runtime;
use futures::future::BoxFuture;
use tokio::time::Instant;
use tonic::Status;

use self::members::Members;
use self::passwords::Passwords;
use self::plan::Plan;
use crate::ApiState;
use crate::error::ApiError;

/// Pause between two checks whether the settings, or the cluster's users and roles, have changed. A check
/// reads only memory.
const CHECK_INTERVAL_MS: u64 = 200;

/// Pause between two polls of the other members' reports about their declared users. It applies while this
/// node's settings and the cluster's users are unchanged. Also the pause after a failed attempt to update the
/// users.
const POLL_INTERVAL_MS: u64 = 2_000;

/// Maximum number of changes to users and roles that one reconciliation round writes. It keeps rounds short,
/// because reloaded settings take effect only in the next round.
const ROUND_CHANGES_MAX_COUNT: usize = 256;

/// Maximum time to delay hashing declared passwords while the cluster version is still 1, as it briefly is in
/// a new cluster. Version 1 would hash them with Argon2, which etcd cannot verify if the data is later
/// exported to etcd.
const FIRST_VERSION_WAIT_MS: u64 = 10_000;

const SOURCE: &str = "declared_users";
const FAILURE: &str = "users_not_ensured";

/// Returns a future that keeps the cluster's users and roles in line with this node's settings. It never
/// completes.
pub fn ensure_declared_users(api: ApiState, services: Services, data_dir: PathBuf) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let own = api.cluster.status().node_id;
        let members = Members::load(data_dir).await;
        Rounds { api, services, own, members, passwords: Passwords::default(), first_round_at: None }
            .run()
            .await;
    })
}

struct Rounds {
    api: ApiState,
    services: Services,
    own: NodeId,
    members: Members,
    passwords: Passwords,
    first_round_at: Option<Instant>,
}

impl Rounds {
    async fn run(mut self) {
        let replica = self.services.replica.clone();
        let poll_interval = Duration::from_millis(POLL_INTERVAL_MS);
        // The settings, the auth revision and the cluster version that the last round saw, if that round
        // found nothing to do. Otherwise `None`.
        let mut settled: Option<(Arc<Declared>, u64, Option<ClusterVersion>)> = None;
        let mut polled_at = Instant::now();
        loop {
            aspen_raft::ticks::pause(Duration::from_millis(CHECK_INTERVAL_MS)).await;
            let declared = self.api.access.declared();
            let (revision, version) =
                (replica.reader().auth_mark().revision, replica.reader().cluster_version().ok());
            let is_settled = settled.as_ref().is_some_and(|(of, at, under)| {
                Arc::ptr_eq(of, &declared) && (*at, *under) == (revision, version)
            });
            if declared.is_empty() && replica.reader().auth().lacks_declared() {
                self.withdraw().await;
                continue;
            }
            if is_settled && polled_at.elapsed() < poll_interval || !replica.has_leader() {
                continue;
            }
            // After the settings or the users have changed, the plan needs fresh reports from the other
            // members.
            let max_age = Duration::from_millis(if is_settled { CHECK_INTERVAL_MS } else { 0 });
            let has_news = self.members.note(self.own, replica.reports.views(max_age).await).await;
            polled_at = Instant::now();
            if is_settled && !has_news {
                continue;
            }
            settled = None;
            match self.round(&declared).await {
                Ok(is_idle) => {
                    settled = is_idle.then_some((declared, revision, version));
                    replica.findings.set(FAILURE, Vec::new());
                }
                // Another member changed the users first. The next round plans again.
                Err(refusal) if refusal.is_outdated() => {}
                Err(refusal) if awaits_cluster(&refusal) => {
                    tracing::debug!("the declared users and roles wait for the cluster: {refusal}");
                }
                Err(refusal) => {
                    self.report_failure(&refusal);
                    tokio::time::sleep(poll_interval).await;
                }
            }
        }
    }

    fn report_failure(&self, refusal: &ApiError) {
        let findings = &self.services.replica.findings;
        let message = format!("node {} cannot ensure its declared users and roles: {refusal}", self.own);
        if findings.first_of(FAILURE).is_none() {
            tracing::warn!("{message}");
        }
        let action = "resolve that cause; the node keeps trying";
        findings.set(FAILURE, vec![Finding::new(Severity::Warning, FAILURE, message, action)]);
    }

    async fn withdraw(&mut self) {
        self.services.replica.findings.set(FAILURE, Vec::new());
        self.services.replica.declarations.change(|own| own.users = None);
        self.services.replica.findings.set(SOURCE, Vec::new());
        self.passwords = Passwords::default();
        self.members.forget().await;
    }

    /// Runs one reconciliation round: compares the declared users and roles with the stored ones, and writes
    /// a limited batch of the needed changes. Returns true if there was nothing to change, hash or verify.
    async fn round(&mut self, declared: &Arc<Declared>) -> Result<bool, ApiError> {
        let replica = self.services.replica.clone();
        Box::pin(self.services.state.catch_up()).await?;
        let reader = replica.reader().clone();
        let wanted = declared.clone();
        let stored = runtime::blocking(move || Stored::read(&reader, &wanted)).await;
        let stored = stored.map_err(|error| Status::internal(error.to_string()))??;
        self.passwords.observe(declared, &stored.users);
        let plan = plan::plan(declared, &stored, &self.passwords, &self.members.others);

        if plan.is_idle() {
            self.api.access.note_ensured(declared);
        }

        self.report(declared, &stored, &plan);
        let revokes = !revocations::changes(self.own, declared, &stored, &self.members.answers).is_empty();
        let is_idle = plan.is_idle() && !revokes && self.passwords.stamps(None).is_empty();

        let enable =
            || Change::Enable(AuthEnabling { token_key: rand::random::<[u8; 32]>().to_vec().into() });
        let has_additions = !plan.is_idle();
        let steps = plan.steps.into_iter().chain(plan.enables_auth.then(enable).map(Step::from));
        let added = self.write_all(declared, stored.revision, steps.collect()).await;
        // Additions come first, so that a narrowed role never lacks its new keys. A refused addition must not
        // hold back a revocation.
        if revokes && (!has_additions || added.as_ref().is_err_and(|refusal| !refusal.is_outdated())) {
            // Only answers that are newer than `stored` prove that no member declares what it records.
            let answers = revocations::answers(&replica.reports.views(Duration::ZERO).await);
            let changes = revocations::changes(self.own, declared, &stored, &answers);
            self.write_all(declared, stored.revision, changes.into_iter().map(Step::from).collect()).await?;
        }
        added?;
        // Hash only after the writes. Hashing is slow, and the planned changes could become outdated
        // meanwhile.
        let version = replica.reader().cluster_version()?;
        let waited = self.first_round_at.get_or_insert_with(Instant::now).elapsed();
        if version > ClusterVersion::FIRST || waited > Duration::from_millis(FIRST_VERSION_WAIT_MS) {
            self.passwords.hash_some(plan.to_hash, self.own, version).await?;
        }
        self.passwords.verify_some(version).await?;
        Ok(is_idle)
    }

    /// Publishes this node's report for the other members, and its findings.
    fn report(&self, declared: &Declared, stored: &Stored, plan: &Plan) {
        let (replica, members) = (&self.services.replica, &self.members);
        let entries = findings::entries(declared);
        let report = UsersReport {
            auth_revision: Some(stored.revision),
            entries: entries.iter().map(|(digest, _)| *digest).chain(guard::digests(declared)).collect(),
            held: self.passwords.stamps(Some(true)),
            unverified: self.passwords.stamps(None),
        };
        replica.declarations.change(|own| own.users = (!declared.is_empty()).then_some(report));
        let named = |node_id: NodeId| node_id.named(replica.name_of(node_id).as_deref());
        let mut found = findings::all(&named(self.own), &entries, plan, &members.others, named);
        found.extend(unrevoked(declared, stored, &members.answers, |item| members.declare(item), named));
        for Finding { severity, message, action, .. } in replica.findings.set(SOURCE, found) {
            if severity == Severity::Warning {
                tracing::warn!("{message}; {action}");
            }
        }
    }

    /// Writes the first of `steps`, which were planned at `auth_revision`. It stops if a reload replaces
    /// `declared`.
    async fn write_all(
        &self,
        declared: &Arc<Declared>,
        auth_revision: u64,
        steps: Vec<Step>,
    ) -> Result<(), ApiError> {
        for (revision, step) in (auth_revision..).zip(steps).take(ROUND_CHANGES_MAX_COUNT) {
            if !Arc::ptr_eq(declared, &self.api.access.declared()) {
                break;
            }
            self.write(revision, step).await?;
        }
        Ok(())
    }

    async fn write(&self, auth_revision: u64, Step { change, records }: Step) -> Result<(), ApiError> {
        let described = change.as_ref().map(super::audit::describe);
        let record = described
            .map(|(action, detail)| self.services.replica.audit_record("settings", action, &detail).done());
        let mut logged = LoggedRequest::from(Request {
            auth_revision: Some(auth_revision),
            // This flag makes members refuse the change unless the auth revision is still `auth_revision`,
            // even while authentication is off.
            is_of_client: true,
            audit: record.clone().map(Box::new),
            ..Request::new(change.map_or(Op::Noop(Noop {}), |change| Op::Auth(AuthChange::new(change))))
        });
        logged.trailer.declared = Item::encode_all(&records);
        self.api.kv.write(logged).await?;
        record.iter().for_each(audit::log);
        Ok(())
    }
}

/// Whether `refusal` is a temporary state that `aspen doctor` need not report: the node is joining, catching
/// up, without a leader, or stopping.
fn awaits_cluster(refusal: &ApiError) -> bool {
    matches!(
        refusal,
        ApiError::Kv(
            KvError::NotInitialized
                | KvError::Recovering
                | KvError::ReadTimedOut { .. }
                | KvError::NotLeader { .. }
                | KvError::NoQuorum { .. }
                | KvError::Stopping { .. }
        )
    )
}
