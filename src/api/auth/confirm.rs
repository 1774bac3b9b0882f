//! Asks the leader before this member rejects a password, a token or a certificate, because its own users and
//! clients may be out of date. Some programs exit if their password is called wrong, but all of them retry
//! after an outage.

use aspen_access::looks_like_client_token;
use aspen_model::{AuthError, KvError};
use aspen_service::replica::standing::Standing;
use tokio::time::Instant;

use super::authenticate::{Caller, Credentials, Who};
use super::policy::{Class, Policy};
use super::user_token;
use crate::error::ApiError;
use crate::server::connection::Channel;
use crate::{LOGINS_MAX_COUNT, Shared};

impl Caller {
    /// Whether this member has rejected the sender only because it lacks a user. Either the name in the
    /// sender's certificate is no user here, or the sender has logged in and this member has no users at all.
    /// A wiped member has none until it has caught up.
    fn may_be_user(&self) -> bool {
        let sender = self.credentials();
        match (&self.who, sender.token()) {
            (Who::Nobody(_), None) => matches!(sender.connection.channel, Channel::Tls(Some(_))),
            (Who::Nobody(AuthError::NoUser), Some(token)) => user_token::has_format(token),
            _ => false,
        }
    }
}

impl Shared {
    /// Brings this member's users and clients up to date. Fails at once if the member is cut off.
    pub(crate) async fn refresh_unless_cut_off(&self) -> Result<(), KvError> {
        let Some(service) = &self.api.service else { return Ok(()) };
        let began = Instant::now();
        tokio::select! {
            biased;
            _ = service.replica.await_standing(Standing::is_cut_off) => Err(KvError::NoQuorum {
                waited_ms: u64::try_from(began.elapsed().as_millis()).unwrap_or(u64::MAX),
                reason: "only a leader can say whether these credentials are new or wrong".to_owned(),
            }),
            refreshed = service.leader_reads.refresh() => refreshed.map(drop),
        }
    }

    /// If `caller` was rejected for a token that another member may accept, identifies it again with the
    /// leader's users and clients. Fails if the token is a client's and no leader answers.
    pub(crate) async fn confirm_rejection(&self, caller: Caller) -> Result<Caller, ApiError> {
        let (Who::Nobody(_), Some(token)) = (&caller.who, caller.credentials().token()) else {
            return Ok(caller);
        };
        if looks_like_client_token(token) {
            self.refresh_for_anyone().await?;
        } else if user_token::has_format(token) {
            // Without a leader the rejection stands. It makes the user log in again, which even a member that
            // is cut off can serve.
            self.refresh_for_anyone().await.ok();
        } else {
            return Ok(caller);
        }
        Ok(self.caller(caller.credentials())?)
    }

    /// If `caller` [may be a user](Caller::may_be_user), identifies it again with the leader's users. Fails
    /// if no leader answers.
    pub(crate) async fn confirm_unknown_user(&self, caller: Caller) -> Result<Caller, ApiError> {
        if !caller.may_be_user() {
            return Ok(caller);
        }
        match caller.credentials().token() {
            Some(_) => self.refresh_for_anyone().await?,
            None => self.refresh_unless_cut_off().await?,
        }
        Ok(self.caller(caller.credentials())?)
    }

    /// Checks a policy again with the leader's users, if its `refusal` has hit a sender who may be a user.
    pub(super) async fn confirm_refusal(
        &self,
        Policy(audience, class): Policy,
        sender: &Credentials,
        refusal: ApiError,
    ) -> Result<Caller, ApiError> {
        let caller = self.caller(sender)?;
        // The sender's user may have arrived since the policy was checked.
        if !caller.may_be_user() && caller.user().is_none() {
            return Err(refusal);
        }
        match self.confirm_unknown_user(caller).await {
            Ok(_) => self.caller_among(audience, sender).await,
            // `aspen init` is such a change, so its sender must learn that only an operator may make it.
            Err(ApiError::Kv(KvError::NotInitialized)) if class == Class::Change => Err(refusal),
            Err(error) => Err(error),
        }
    }

    /// Anyone can send a token, so these requests to the leader count against the limit on concurrent logins.
    async fn refresh_for_anyone(&self) -> Result<(), ApiError> {
        let full = |_| ApiError::TooMany { what: "logins in progress", max_count: LOGINS_MAX_COUNT };
        let _slot = self.logins.try_acquire().map_err(full)?;
        Ok(self.refresh_unless_cut_off().await?)
    }
}
