//! Keeps a running node a member: it completes its join, and applies for a new ID whenever it has a cause.

use std::time::Duration;

use aspen_membership::application::{Application, Cause, Decision};
use aspen_raft::RaftHandle;
use aspen_raft::service::Services;
use aspen_raft::service::membership::applicant::{application, note};
use aspen_store::metadata::Metadata;
use aspen_transport::Dialer;
use tokio::sync::watch;
use tokio::time::Instant;

use super::admission::{ADMITTED, Admission};
use super::applicant::{Applicant, Outcome, fresh_incarnation, own_host};
use crate::bootstrap::join::{self, ComeIn};
use crate::config::Storage;
use crate::declaration::MemberSettings;
use crate::restart::Restart;

/// Time for which a node with an assigned ID only asks to be added. The cluster may have forgotten that ID.
const JOIN_ALONE_FOR: Duration = Duration::from_secs(10);

/// What the task works on.
#[derive(Clone)]
pub(crate) struct Running {
    pub dialer: Dialer,
    pub raft: RaftHandle,
    pub services: Services,
    pub metadata: Metadata,
    pub settings: watch::Receiver<MemberSettings>,
    pub come_in: Option<ComeIn>,
    pub restart: Restart,
}

impl Running {
    /// Runs until it is dropped, or until the node must start again.
    pub async fn run(mut self) {
        let (replica, fresh, began) = (self.services.replica.clone(), fresh_incarnation(), Instant::now());
        let mut joining = self.come_in.clone().filter(|_| self.metadata.came_in());
        let (mut applicant, mut said) = (self.applicant(), String::new());
        loop {
            if let Some(come_in) = &joining {
                match come_in.become_member(&self.dialer, &self.raft, replica.reader(), &self.metadata).await
                {
                    // A ticket with uses left must not undo a later removal.
                    Ok(()) => (joining, self.come_in, applicant.ticket) = (None, None, None),
                    Err(error) => join::say_once(&mut said, &error),
                }
            }
            tokio::time::sleep(applicant.pause()).await;
            if self.settings.has_changed().unwrap_or(false) {
                applicant = self.applicant();
            }
            let config = self.settings.borrow().config.clone();
            if config.storage == Storage::Memory || joining.is_some() && began.elapsed() < JOIN_ALONE_FOR {
                continue;
            }
            let Some(application) = application(&replica, &self.metadata, fresh, !config.learner).await
            else {
                note(&replica, &Decision::Member);
                applicant.attempts = 0;
                continue;
            };
            // An empty directory takes the ID of the first cluster that calls it, which may be one that was lost.
            let own = self.metadata.cluster_id().filter(|_| application.cause != Cause::Empty);
            match applicant.apply(own, own_host(&self.metadata), application).await {
                Outcome::Admitted(admission) if self.runs_as(&admission) => {
                    note(&replica, &Decision::Member);
                    applicant.ticket = Some(admission.ticket.clone());
                    joining = Some(ComeIn::with(admission.ticket, &config));
                }
                Outcome::Admitted(admission) => match admission.store(&config.data_dir).await {
                    Ok(()) => return self.restart.ask(ADMITTED),
                    Err(error) => {
                        note(
                            &replica,
                            &Decision::Wait {
                                reason: error.to_string(),
                                action: "the node then joins".to_owned(),
                            },
                        );
                    }
                },
                Outcome::Decided(decision) => note(&replica, &decision),
                Outcome::Undecided(decision) if !self.may_be_member(&application) => {
                    note(&replica, &decision);
                }
                Outcome::NoCluster if application.cause == Cause::Empty => note(&replica, &Decision::Member),
                Outcome::Undecided(_) | Outcome::NoCluster => {}
            }
        }
    }

    fn applicant(&mut self) -> Applicant {
        let ticket = self.come_in.as_ref().map(|come_in| come_in.ticket.clone());
        Applicant::new(self.dialer.endpoint.clone(), self.settings.borrow_and_update().clone(), ticket)
    }

    /// Whether the node has the assigned ID already, and knows the members by theirs.
    fn runs_as(&self, Admission { node_id, incarnation, ticket, .. }: &Admission) -> bool {
        let book = self.dialer.book();
        (*node_id, *incarnation) == (self.metadata.node_id(), self.metadata.incarnation())
            && self.metadata.cluster_id().is_none_or(|own| own == ticket.cluster_id)
            && ticket.members.iter().all(|member| book.declare(member.clone()).is_ok())
    }

    /// Whether the node may only lack a leader, which its status says already.
    fn may_be_member(&self, application: &Application) -> bool {
        let is_expected = self.metadata.came_in() || self.metadata.founding().is_some();
        application.refused_boot.is_none() && (application.cause == Cause::NoLeader || is_expected)
    }
}
