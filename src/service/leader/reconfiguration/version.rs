//! Raises the cluster version on the leader, when that is due or an operator finalizes the upgrade.
//!
//! # Invariants
//!
//! After an upgrade, raising the version ends the downgrade window, in which members can still return to
//! their old build. So the leader first polls all members again, and the log entry that raises the version
//! also carries an audit record. A new cluster gets its version without that poll or record.

use std::collections::BTreeMap;
use std::time::Duration;

use aspen_membership::reconciler::report::Report;
use aspen_model::json::FinalizedForm;
use aspen_model::request::Op;
use aspen_model::{
    Admission, AuditRecord, ClusterError, ClusterVersion, KvError, NodeId, Noop, Request, limits,
};
use aspen_store::mvcc::encoding::encode_request;
use tokio::time::{Instant, sleep};

use super::join::{Admissions, JUST_ELECTED};
use crate::audit_line;
use crate::replica::Replica;
use crate::upgrade::Upgrade;

/// How long `finalize` waits for all members to send their status reports. This is enough even for a member
/// that has just started, because such a member can be polled within a second.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);
const ANSWER_POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Raises the cluster version if that is due. It is due when all members support a higher version, and either
/// the cluster is new or the time allowed for a downgrade has ended.
pub(crate) async fn raise(admissions: &Admissions) {
    if let Err(error) = raise_if_due(admissions).await {
        tracing::warn!("the cluster's version was not raised yet: {error}");
    }
}

async fn raise_if_due(admissions: &Admissions) -> Result<(), ClusterError> {
    let replica = &admissions.replica;
    let _turn = admissions.version_lock.lock().await;
    // The previous leader may have raised the version already, with an entry that this new leader has not
    // applied yet.
    let is_current = admissions.has_applied_an_own_entry();
    let upgrade = Upgrade::of(replica)?;
    let Some(to) = upgrade.due() else { return Ok(()) };
    if upgrade.is_new() {
        admissions.propose(Admission::raise_version(to)).await.into_result(limits::REQUEST_TIMEOUT_MS)?;
        tracing::info!("raised the cluster version to {to}, which all members support");
    } else if is_current {
        poll_members(replica).await;
        if Upgrade::of(replica)?.due() == Some(to) {
            end_window(admissions, to, "the downgrade window has ended").await?;
        }
    }
    Ok(())
}

/// Raises the cluster version now to the highest version that all members allow, without waiting for the
/// downgrade window to end.
pub(super) async fn finalize(admissions: &Admissions) -> Result<FinalizedForm, ClusterError> {
    let until = Instant::now() + ANSWER_TIMEOUT;
    loop {
        let turn = admissions.version_lock.lock().await;
        if !admissions.has_applied_an_own_entry() {
            return Err(KvError::NoQuorum { waited_ms: 0, reason: JUST_ELECTED.to_owned() }.into());
        }
        admissions.note_members().await;
        poll_members(&admissions.replica).await;
        let upgrade = Upgrade::of(&admissions.replica)?;
        match upgrade.finalized() {
            Ok(cluster_version) => {
                let raised = cluster_version > upgrade.version;
                if raised {
                    end_window(admissions, cluster_version, "the upgrade was finalized").await?;
                }
                return Ok(FinalizedForm { cluster_version, raised });
            }
            Err(refusal) if upgrade.all_answer() || Instant::now() >= until => return Err(refusal),
            Err(_) => drop(turn),
        }
        sleep(ANSWER_POLL_INTERVAL).await;
    }
}

/// Asks all members for fresh status reports. Returns an empty map if this node has no downgrade settings
/// (`rollback`), as in the simulation, because no task that polls the members is running then.
pub(super) async fn poll_members(replica: &Replica) -> BTreeMap<NodeId, Report> {
    if replica.declarations.own().rollback.is_none() {
        return BTreeMap::new();
    }
    let views = replica.reports.views(Duration::ZERO).await.into_iter();
    views.filter_map(|view| Some((view.node_id, Report::from(view.report.as_ref()?)))).collect()
}

async fn end_window(admissions: &Admissions, to: ClusterVersion, cause: &str) -> Result<(), ClusterError> {
    let replica = &admissions.replica;
    let detail = format!("from {} to {to}: {cause}", replica.cluster_version()?);
    let record = replica.audit_record("leader", "cluster version", &detail);
    propose(admissions, Op::Admission(Admission::raise_version(to)), record.clone()).await?;
    // Check that the version has really risen. The entry that raises it has no effect if an entry just before
    // it recorded that a member runs an older build.
    let after = Upgrade::of(replica)?;
    let (record, result) = if after.version >= to {
        tracing::info!("raised the cluster version to {to}, which all members support");
        (record.done(), Ok(()))
    } else {
        (record.failed(&after.refusal()), Err(after.refusal()))
    };
    audit_line::log(&record);
    // If this fails, the audit log shows the attempt to raise the version, but not its outcome.
    propose(admissions, Op::Noop(Noop {}), record).await.ok();
    result
}

async fn propose(admissions: &Admissions, op: Op, record: AuditRecord) -> Result<(), ClusterError> {
    let accepted_at_ms = admissions.replica.reader().clock().now_ms();
    let request = Request { accepted_at_ms, audit: Some(Box::new(record)), ..Request::new(op) };
    let proposed = admissions.changes.leader.propose(encode_request(&request)?).await;
    proposed.into_result(limits::REQUEST_TIMEOUT_MS).map(drop)
}
