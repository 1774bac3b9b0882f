//! Enforces a route's [`Policy`] around its handler, for Aspen's own API and for etcd's.
//!
//! The leader may have acknowledged a revocation that this member has not applied yet. So a policy can
//! require the member to ask the leader for the current permissions before it serves a user or a client. That
//! wait is skipped for the node's own token, and for the machine's operators (root and the node's Unix user),
//! because the cluster cannot revoke their access.

use std::time::Duration;

use aspen_access::declared::findings::hide_grants;
use aspen_model::status::MemberReport;
use aspen_model::{AuthError, KvError};
use aspen_service::Services;
use futures::FutureExt;

use super::authenticate::{Caller, Who};
use crate::Shared;
use crate::error::ApiError;
use crate::policy::{Audience, Class, Policy};
use crate::server::connection::Channel;
use crate::server::peer_uid::is_operator;

/// Time that a diagnostic request waits for the leader to send the current permissions. The leader may have
/// just failed, so the wait is short: `aspen status` gives a node only two seconds, in which the node must
/// also collect the other members' reports.
const DIAGNOSIS_LEADER_WAIT_MS: u64 = 750;

/// Time that a repair request, such as a forced election, waits for the current permissions from the leader.
/// After that, this node uses its own copy. The time is long enough for a paused or restarted member to find
/// the leader. A request with a body is authorized twice, so twice this time must fit within a client's
/// timeout for one attempt.
const REPAIR_LEADER_WAIT_MS: u64 = 2_000;

const _: () = assert!(2 * REPAIR_LEADER_WAIT_MS < aspen_model::limits::CLIENT_ATTEMPT_TIMEOUT_MS);

impl Shared {
    /// Runs `handler` if the route's policy allows the caller. For reads and diagnostic requests, authorizes
    /// the caller again before returning the result.
    pub(crate) async fn run_authorized<F: Future>(
        &self,
        caller: &Caller,
        handler: impl FnOnce(Caller) -> F,
    ) -> Result<F::Output, ApiError> {
        let current = self.authorize(caller.row.policy, caller).await?;
        let result = handler(current).await;
        if let Policy(audience, Class::Diagnosis | Class::Read) = caller.row.policy {
            self.caller_among(audience, caller).await?;
        }
        Ok(result)
    }

    /// Returns `caller` with its current permissions, or refuses it unless the policy allows it. If newer
    /// users or clients could change that decision, they are then fetched from the leader as `class`
    /// requires, and the sender is checked again.
    pub(crate) async fn authorize(&self, policy: Policy, caller: &Caller) -> Result<Caller, ApiError> {
        let Policy(audience, class) = policy;
        let caller = self.caller_among(audience, caller).await?;
        let is_anonymous = matches!(caller.who, Who::Anyone);
        // A member that has not caught up may not know that authentication is on.
        let may_need_user = is_anonymous
            && matches!(audience, Audience::Users | Audience::AllKeys(_))
            && !self.has_caught_up();
        let has_login = caller.token().is_some() && !matches!(caller.who, Who::Operator);
        let is_revocable =
            audience == Audience::Login || caller.is_user_or_client() || has_login || may_need_user;
        let Some(service) = self.api.service.as_ref().filter(|_| is_revocable) else { return Ok(caller) };
        match refresh_permissions(service, class).boxed().await {
            // The node has no cluster yet, but it knows the clients in its own settings.
            Err(KvError::NotInitialized) if !is_anonymous => {}
            refreshed => refreshed?,
        }
        self.caller_among(audience, &caller).await
    }

    /// Removes what only administrators and operators may see from `reports`: the grants that findings name,
    /// and the cluster secret's checksum, which would let any client test guesses of the secret.
    pub(crate) async fn redact(&self, caller: &Caller, reports: Vec<&mut MemberReport>) {
        if self.caller_among(Audience::Operators, caller).await.is_ok() {
            return;
        }
        for MemberReport { vitals, .. } in reports {
            vitals.findings.iter_mut().for_each(hide_grants);
            if let Some(declaration) = &mut vitals.declaration {
                declaration.secret_check = None;
            }
        }
    }

    /// Returns `caller` with its current permissions, or refuses it unless it belongs to `audience`. Uses
    /// this node's own copy of the permissions, without asking the leader.
    pub(crate) async fn caller_among(&self, audience: Audience, caller: &Caller) -> Result<Caller, ApiError> {
        let caller = self.reidentify(caller)?;
        self.ensure_among(audience, &caller).await?;
        Ok(caller)
    }

    pub(crate) async fn ensure_among(&self, audience: Audience, caller: &Caller) -> Result<(), ApiError> {
        if audience != Audience::Login {
            self.ensure_admitted(caller)?;
        }
        // Only a request without a credential is judged by its Unix user.
        let has_credential = caller.is_user_or_client() || caller.token().is_some();
        let may_be_operator = !self.api.access.needs_token() && !has_credential;
        let has_only_socket = matches!(
            (&caller.who, &caller.connection.channel),
            (Who::Anyone, Channel::Unix | Channel::Private)
        );
        let is_local_operator = || async { may_be_operator && self.ensure_operator(caller).await.is_ok() };
        match audience {
            _ if has_only_socket && audience.exceeds_keys() && self.api.access.needs_token() => {
                self.ensure_administrator(caller).await?;
            }
            Audience::Anyone | Audience::Login | Audience::Admitted | Audience::Monitors | Audience::Keys => {
            }
            Audience::UsersOrOperators if caller.ensure_user().is_err() && is_local_operator().await => {}
            Audience::Users | Audience::UsersOrOperators | Audience::Accounts => caller.ensure_user()?,
            Audience::AllKeys(access) => self.ensure_all_keys(caller, access)?,
            Audience::Root => caller.ensure_root()?,
            Audience::Operators if may_be_operator && caller.ensure_root().is_err() => {
                self.ensure_operator(caller).await?;
            }
            Audience::Administrators | Audience::Operators => self.ensure_administrator(caller).await?,
        }
        Ok(())
    }

    async fn ensure_administrator(&self, caller: &Caller) -> Result<(), ApiError> {
        match caller.who {
            Who::Anyone if self.api.access.needs_token() => Err(ApiError::Unauthorized {
                problem: "the Unix socket or a client certificate alone does not authorize administrative requests",
            }),
            Who::Anyone | Who::Nobody(AuthError::KeysClosed) => self.ensure_operator(caller).await,
            _ => caller.ensure_root(),
        }
    }

    /// Refuses the request unless it comes from root or from the Unix user who runs the node. A request that
    /// a proxy has forwarded is always refused.
    async fn ensure_operator(&self, caller: &Caller) -> Result<(), ApiError> {
        if let Some(header) = caller.proxy {
            let reason = format!("the header '{header}' shows that a proxy forwarded the request");
            return Err(ApiError::OperatorUnknown { reason });
        }
        let user = caller.connection.caller.user().await;
        let user = user.map_err(|error| ApiError::OperatorUnknown { reason: error.to_string() })?;
        if is_operator(user) { Ok(()) } else { Err(ApiError::NotOperator { user }) }
    }
}

/// Asks the leader for the current users, roles and clients. `class` decides whether to ask, and how long to
/// wait. If the leader does not answer, this fails only for `Class::Read` and `Class::Change`.
async fn refresh_permissions(service: &Services, class: Class) -> Result<(), KvError> {
    let refresh = service.leader_reads.refresh();
    let wait_ms = match class {
        Class::Diagnosis if service.replica.has_leader() => DIAGNOSIS_LEADER_WAIT_MS,
        Class::Local | Class::Diagnosis => return Ok(()),
        Class::Repair => REPAIR_LEADER_WAIT_MS,
        Class::Read | Class::Change => return refresh.await.map(drop),
    };
    tokio::time::timeout(Duration::from_millis(wait_ms), refresh).await.ok();
    Ok(())
}
