//! Decides how the leader answers a machine that asks for a new node ID, for example after a data loss. The
//! decision is a pure function of the request, the leader's view, and the `Dossier` about the machine.
//!
//! # Invariants
//!
//! - A machine is admitted only once no member has its public key, or the node ID that is stored in its data
//!   directory.
//! - A machine is never admitted if its committed entries conflict with the leader's log. Its files therefore
//!   stay in place.
//! - A machine with data is admitted only if this cluster's history has admitted its key or its ID before.
//! - A member is not replaced while another process answers under its ID. If the asking machine has data, it
//!   is told that it is a copy.
//! - A machine whose build is too old for the members waits, and nothing is decided about its data.
//! - A key that an operator has removed returns only with a join ticket and an empty data directory.

use aspen_model::status::Finding;
use aspen_model::{Admitted, ClusterVersion, JoinRefusal, NodeId, Severity};
use aspen_store::mvcc::machine::Machine;
#[cfg(madsim)]
use aspen_store::testing::planted::{self, Bug};

use super::step::{HEALINGS_KEPT_COUNT, Step, Why};
use super::view::{Contact, Seen, View};
use crate::application::{Application, ApplyCall, Cause, Decision, RETURNS_WITHIN_MS, returns_to_vote};
use crate::too_old;

/// The period over which a machine's replacements of its node ID (healings) are counted, to slow down a
/// machine that heals repeatedly.
const HEALINGS_WINDOW_MS: u64 = 60 * 60 * 1_000;

/// How often a machine may get a new ID within `HEALINGS_WINDOW_MS` without a pause. A reinstallation may
/// take a few attempts.
pub(super) const HEALINGS_FREE_COUNT: usize = 3;

const _: () = assert!(
    HEALINGS_KEPT_COUNT - HEALINGS_FREE_COUNT == 4,
    "the manual says that the pause doubles four times"
);

pub const DIVERGED_ACTION: &str = "if copies of machines run, as in a restore drill, stop all copies first, and start the originals that are down. If this finding remains, read the writes: copy its data directory and run `aspen-node recover` on the copy while the cluster serves. Then move the directory aside, and start the node again, with `--join TICKET` unless its settings list the members";

pub const COPY_ACTION: &str = "stop the copy. To let it replace its original, stop the original permanently, and delete the file `refused-copy` in the data directory of the copy";

/// What the leader's state and log say about a machine that asks for a new node ID.
#[derive(Clone, Debug, Default)]
pub struct Dossier {
    /// If the machine's key belonged to a member that was removed, the last node ID of that member.
    pub former: Option<NodeId>,
    /// Whether the node ID in the machine's data directory belongs to a removed member, whatever key that
    /// member had.
    pub is_owner_removed: bool,
    pub machine: Option<Machine>,
    /// The node ID and the admission record of a machine that has been admitted but is not a member yet. Set
    /// only if the machine has redeemed a ticket that is not revoked.
    pub pending: Option<(NodeId, Admitted)>,
    pub has_open_ticket: bool,
    /// Whether the leader's log contradicts the machine's last committed entry.
    pub has_diverged: bool,
    /// Whether the leader has committed the asking machine's entire log ([`ApplyCall::whole_history`]), and
    /// the running hashes of the two logs match.
    pub has_same_history: bool,
}

impl Dossier {
    /// Whether the leader's history has ever admitted this machine. If not, the leader's cluster may be a
    /// fork from before the machine joined.
    fn knows_data(&self) -> bool {
        #[cfg(madsim)]
        if planted::has(Bug::HealsIntoFork) {
            return true;
        }
        self.former.is_some() || self.pending.is_some() || self.is_owner_removed
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// Assign the machine a new node ID.
    Admit {
        wants_vote: bool,
        by_ticket: bool,
    },
    /// First carry out this step, which removes the asking machine's old node ID from the membership.
    Take(Step),
    /// The machine must wait. Report this reason to it and to the operator.
    Wait(Finding),
    /// Refuse the machine with this decision, and report this finding to the operator.
    Refuse(Decision, Finding),
    Answer(Decision),
}

pub fn verdict(view: &View, call: &ApplyCall, dossier: &Dossier) -> Verdict {
    let verdict = decide(view, call, dossier);
    check_verdict(view, &call.application, dossier, &verdict);
    verdict
}

fn decide(view: &View, call: &ApplyCall, dossier: &Dossier) -> Verdict {
    let Application { joiner, cause, held, refused_boot, forbids_healing } = call.application;
    let of_key = view.members.values().find(|member| member.key() == joiner.public_key);
    // The node ID of an empty data directory is ignored, because it comes only from the settings.
    let of_data = held.owner.filter(|_| cause != Cause::Empty).and_then(|(id, _)| view.members.get(&id));
    let has_directory = |member: &Seen| {
        held.owner.is_some_and(|(id, held)| {
            id == member.id && member.admitted.is_none_or(|it| it.incarnation == held)
        })
    };
    let known = of_key.or(of_data);
    let who = known.map_or_else(|| format!("the key {}", joiner.public_key.short()), Seen::label);
    let about = known.map(|member| member.id);
    let wait = |(reason, action): (String, String)| {
        let message = format!("the machine of {who} needs a new ID, because {cause}, but {reason}");
        Verdict::Wait(Finding::new(Severity::Warning, "membership_waits", message, action).about(about))
    };
    if joiner.supports < ClusterVersion::REQUIRED_OF_PEERS {
        let message = format!("the machine of {who} {}", too_old::REASON);
        let finding = Finding::new(Severity::Warning, "membership_waits", message, too_old::ACTION);
        return Verdict::Wait(finding.about(about));
    }
    if let Some(verdict) = judge_data(of_key, &call.application, dossier, &who, about) {
        return verdict;
    }
    let admission = match of_key {
        Some(_) => Verdict::Answer(Decision::Member),
        None => match proof(view, call, dossier) {
            Verdict::Answer(refusal) => return Verdict::Answer(refusal),
            admission => admission,
        },
    };
    let is_intact = matches!(cause, Cause::Empty | Cause::NoLeader) && refused_boot.is_none();
    let has_joined = |member: &Seen| {
        member.admitted.is_some_and(|it| it.incarnation == joiner.incarnation && it.starts > 0)
    };
    if of_key
        .is_some_and(|member| is_intact && has_directory(member) || has_joined(member) && member.answers())
    {
        return admission;
    }
    if joiner.supports < view.version {
        let refusal = JoinRefusal::TooOld { version: view.version, supports: joiner.supports };
        return wait((refusal.to_string(), refusal.action().to_owned()));
    }
    let (old, why) = match (of_key, of_data) {
        (None, None) if forbids_healing && cause != Cause::Empty => {
            return wait(("`healing` is off".to_owned(), "move its data directory aside".to_owned()));
        }
        (None, None) if cause != Cause::Empty && !dossier.knows_data() => {
            let action =
                "start the members that know it. To join without its data, move its data directory aside";
            return wait((
                "this cluster has never had it as a member, so it keeps its files".to_owned(),
                action.to_owned(),
            ));
        }
        (None, None) => return admission,
        (Some(old), other) if other.is_none_or(|other| other.id == old.id) => (old, Why::Applied(cause)),
        (None, Some(old)) if has_directory(old) && view.is_unlisted(old) => (old, Why::NewKey),
        _ => {
            let action = "take that member's key off all lists. If the directory is a copy, move it aside";
            return wait((
                "its data directory is that of a member with another key".to_owned(),
                action.to_owned(),
            ));
        }
    };
    #[cfg(madsim)]
    if planted::has(Bug::OldIdAssignedAgain) || planted::has(Bug::AdmittedBeforeRemoval) {
        let node_id = if planted::has(Bug::OldIdAssignedAgain) { old.id } else { NodeId(view.now_ms) };
        return Verdict::Answer(Decision::Admitted { node_id, by_ticket: false });
    }
    let is_applicant = refused_boot.is_some() && refused_boot == old.boot;
    #[cfg(madsim)]
    let is_applicant = is_applicant || planted::has(Bug::CloneReplacesMember);
    if old.contact != Contact::Silent && !is_applicant {
        let action = "wait a few seconds. If this lasts, two copies of the machine run: stop one";
        return wait(("its old process has answered within the last seconds".to_owned(), action.to_owned()));
    }
    if view.is_joint || view.is_departing(old) {
        return wait(("another membership change comes first".to_owned(), "wait for it".to_owned()));
    }
    // A member that still answers is removed only if all voters answer and, if it votes, at least two other
    // voters remain.
    let is_spare = view.voting().all(Seen::answers) && (!view.votes(old) || view.voting().count() > 2);
    if old.answers() && !is_spare || view.tolerance(&[], &[old.id]).is_none() {
        return wait(("too few other voters answer".to_owned(), "start them".to_owned()));
    }
    obstacle(view, old, forbids_healing)
        .map_or(Verdict::Take(Step::Remove { old: vec![old.id], new: None, why }), wait)
}

/// Decides on a request for a new node ID if the machine's data directory is diverged or a copy, or is
/// suspected of that. Returns `None` for any other machine. `member` is the member that has the machine's
/// key.
fn judge_data(
    member: Option<&Seen>,
    application: &Application,
    dossier: &Dossier,
    who: &str,
    about: Option<NodeId>,
) -> Option<Verdict> {
    #[cfg(madsim)]
    let dossier = &Dossier {
        has_diverged: dossier.has_diverged && !planted::has(Bug::DivergedNodeHeals),
        has_same_history: dossier.has_same_history && !planted::has(Bug::DivergenceLasts),
        ..dossier.clone()
    };
    if dossier.has_same_history {
        return Some(Verdict::Answer(Decision::SameHistory));
    }
    if dossier.has_diverged {
        let message = format!(
            "the machine of {who} may hold committed writes that the cluster lacks, so it does not heal: the leader's log does not show all of its entries"
        );
        let finding = Finding::new(Severity::Critical, "member_diverged", message, DIVERGED_ACTION);
        return Some(Verdict::Refuse(Decision::Diverged, finding.about(about)));
    }
    if member.is_some_and(|member| is_copy_of(member, application)) {
        let message = format!("a copy of the machine of {who} has run beside its original, and was refused");
        let finding = Finding::new(Severity::Warning, "membership_waits", message, COPY_ACTION);
        return Some(Verdict::Refuse(Decision::Copy, finding.about(about)));
    }
    (application.cause == Cause::Disputed).then_some(Verdict::Answer(Decision::Member))
}

/// Whether the machine that asks for a new ID runs on a copy of `member`'s data directory. It does if it has
/// that member's data, and another process has answered as that member since the request arrived.
///
/// `member.declaration` is set only if the member has answered the leader's latest poll. The leader polls
/// only after it has collected the requests. So the answering process was still running after the asking
/// process had started.
fn is_copy_of(member: &Seen, application: &Application) -> bool {
    let Application { joiner, cause, held, refused_boot, .. } = *application;
    #[cfg(madsim)]
    if planted::has(Bug::CopyReplacesOriginal) || planted::has(Bug::CloneReplacesMember) {
        return false;
    }
    let has_its_data = match held.owner {
        // The asking machine's data belongs to an earlier node ID. The machine counts as a copy, unless the
        // member's present ID was assigned to this very machine.
        Some((id, _)) if id != member.id => {
            member.admitted.is_some_and(|it| it.incarnation != joiner.incarnation)
        }
        // A request with `NoLeader` is no sign of a copy, because the member itself sends one when it hears
        // no leader.
        _ => cause != Cause::NoLeader,
    };
    let is_other_process = member.boot.is_some() && member.boot != refused_boot;
    cause.may_be_copy()
        && has_its_data
        && is_other_process
        && member.declaration.is_some()
        && member.answers()
}

/// Decides whether to admit a machine whose public key belongs to no current member. The result also says
/// what entitles an admitted machine to join: its key or its join ticket.
fn proof(view: &View, ApplyCall { application, ticket, .. }: &ApplyCall, dossier: &Dossier) -> Verdict {
    let Application { joiner, cause, .. } = *application;
    let by_key = |wants_vote| Verdict::Admit { wants_vote, by_ticket: false };
    let by_ticket = Verdict::Admit { wants_vote: joiner.wants_vote, by_ticket: true };
    if let Some((_, pending)) =
        dossier.pending.filter(|(_, it)| view.now_ms.saturating_sub(it.since_ms) < RETURNS_WITHIN_MS)
    {
        let is_repeated = (pending.ticket, pending.incarnation) == (*ticket, joiner.incarnation);
        return if is_repeated { by_ticket } else { by_key(pending.wants_vote) };
    }
    if let Some(former) = dossier.former {
        let released = dossier.machine.as_ref().filter(|machine| machine.has_released(former));
        #[cfg(madsim)]
        let released = released.or(dossier.machine.as_ref().filter(|_| planted::has(Bug::RemovedKeyReturns)));
        if let Some(votes) = released.and_then(|machine| returns_to_vote(machine, view.now_ms)) {
            return by_key(votes);
        }
        // A member that `recover` removed may return only with an empty data directory. Otherwise it would
        // bring back data from before the recovery.
        let is_lost = cause == Cause::Empty && view.declarations().any(|it| it.lost.contains(&former));
        if released.is_none() && !is_lost {
            let is_readmitted = dossier.has_open_ticket && cause == Cause::Empty;
            return if is_readmitted { by_ticket } else { Verdict::Answer(Decision::Barred(former)) };
        }
    }
    match view.declared_key(joiner.public_key) {
        Some(_) => by_key(joiner.wants_vote),
        None if dossier.has_open_ticket => by_ticket,
        None if !view.has_all_reports() => Verdict::Answer(Decision::Wait {
            reason: format!(
                "{}not all voters have reported their lists yet",
                dossier
                    .former
                    .map(|id| format!("this machine was removed as node {id}, and "))
                    .unwrap_or_default()
            ),
            action: "if this lasts, run `aspen doctor` on a member".to_owned(),
        }),
        None => Verdict::Answer(Decision::NotDeclared(dossier.former)),
    }
}

/// The times within the last hour at which a member's machine has replaced its node ID. Future times come
/// from a wrong clock, and are left out.
pub(super) fn healings(view: &View, member: &Seen) -> impl Iterator<Item = u64> {
    let recent = view.now_ms.saturating_sub(HEALINGS_WINDOW_MS)..=view.now_ms;
    member.machine.healed_at_ms.iter().copied().filter(move |at| recent.contains(at))
}

/// Returns why the machine of the member `old` may not get a new node ID now, and the advice for the
/// operator. Either `healing` is off, or the machine has replaced its ID too often recently. Returns `None`
/// if neither applies.
pub(super) fn obstacle(view: &View, old: &Seen, forbids_healing: bool) -> Option<(String, String)> {
    if forbids_healing || view.declarations().any(|it| it.forbids_healing) {
        let action =
            format!("turn it on, or run `aspen member remove {}` and join the machine with a ticket", old.id);
        return Some(("`healing` is off".to_owned(), action));
    }
    let doublings =
        healings(view, old).count().checked_sub(HEALINGS_FREE_COUNT).filter(|_| !old.machine.is_released)?;
    let pause_s = view.declarations().map(|it| it.healing_backoff_s).max()?.saturating_mul(1 << doublings);
    #[cfg(madsim)]
    let pause_s = if planted::has(Bug::HealingWithoutBackoff) { 0 } else { pause_s };
    (view.now_ms - healings(view, old).max()? < pause_s.saturating_mul(1_000)).then(|| {
        let reason = format!("it has healed repeatedly, and waits until {pause_s} s after the last time");
        (reason, "find out why it loses its data".to_owned())
    })
}

/// Asserts this module's invariants on a verdict. It assumes nothing about the inputs, which come from peers.
fn check_verdict(view: &View, application: &Application, dossier: &Dossier, verdict: &Verdict) {
    #[cfg(madsim)]
    if planted::skips_assertions() {
        return;
    }
    match verdict {
        Verdict::Admit { .. } | Verdict::Answer(Decision::Admitted { .. }) => {
            check_admission(view, application, dossier);
        }
        Verdict::Take(Step::Remove { old, .. }) => {
            debug_assert!(!dossier.has_diverged, "a diverged machine replaces no member");
            for member in view.members.values().filter(|member| old.contains(&member.id)) {
                let is_applicant = member.boot.is_some() && member.boot == application.refused_boot;
                debug_assert!(
                    member.contact == Contact::Silent || is_applicant,
                    "a member is not replaced while another process answers under its ID"
                );
            }
        }
        _ => {}
    }
}

/// An admitted machine gives up its data files, so the assertions that protect them also run in release
/// builds.
fn check_admission(view: &View, application: &Application, dossier: &Dossier) {
    assert!(!dossier.has_diverged, "a diverged machine is never admitted");
    assert!(
        view.members.values().all(|member| member.key() != application.joiner.public_key),
        "no member has the key of an admitted machine"
    );
    if application.cause == Cause::Empty {
        return;
    }
    assert!(
        application.held.owner.is_none_or(|(id, _)| !view.members.contains_key(&id)),
        "an admitted machine holds the data of no member"
    );
    assert!(
        dossier.former.is_some() || dossier.pending.is_some() || dossier.is_owner_removed,
        "a machine with data is admitted only by a history that knows it"
    );
    if let (Some(former), None) = (dossier.former, dossier.pending) {
        debug_assert!(
            dossier.machine.as_ref().is_some_and(|machine| machine.has_released(former)),
            "a key that an operator has removed never returns with data"
        );
    }
}
