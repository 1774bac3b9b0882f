//! Decides whether a request reaches its handler. Every request of both APIs passes [`Shared::admit`].
//!
//! This member's users and clients may be out of date, so it asks the leader before it calls a credential
//! wrong. Some programs exit if they hear that, but all of them retry after an outage.
//!
//! # Invariants
//! An admission asks the leader at most once, and only for a sender who would otherwise be refused.

use std::pin::pin;

use aspen_access::looks_like_client_token;
use aspen_model::{AuthError, KvError};
use aspen_service::replica::standing::Standing;
use axum::http::request::Parts;
use tokio::time::Instant;

use super::authenticate::{Caller, Credentials, Who};
use super::cross_site;
use crate::call_kind::Way;
use crate::error::ApiError;
use crate::policy::Audience;
use crate::server::connection::Channel;
use crate::{LOGINS_MAX_COUNT, Shared};

impl Shared {
    /// Identifies the sender of a request, and refuses one who may not access this node at all, for example
    /// because its token is missing or wrong. The route's policy then decides what the caller may do. On a
    /// route that needs no credentials, the caller is [unidentified](Caller::unidentified).
    pub(crate) async fn admit(&self, head: &Parts, sender: &Credentials) -> Result<Caller, ApiError> {
        let audience = sender.row.audience();
        // If the request needs no token, refuse it if it comes from another site's web page. Otherwise any
        // page could get access just because the browser runs on this machine, has a client certificate, or
        // uses a tunnel.
        let needs_token = self.needs_token(sender);
        if !needs_token && audience != Audience::Anyone {
            cross_site::refuse(head, &sender.connection.channel, &self.api.host_names)?;
        }
        if matches!(audience, Audience::Anyone | Audience::Login) {
            return Ok(Caller::unidentified(sender));
        }
        let mut caller = self.identify(sender)?;
        // The lookup at the connection's start may have failed, for example for lack of file descriptors.
        if caller.who.refusal() == Some(&AuthError::KeysClosed) {
            Box::pin(sender.connection.caller.user()).await.ok();
            caller = self.identify(sender)?;
        }
        if let Who::Unconfirmed(reason) = &caller.who {
            Box::pin(self.confirm(&caller, reason)).await?;
            caller = self.identify(sender)?;
        }
        caller.who.note_in(&sender.trace);
        let Err(reason) = self.ensure_admitted(&caller) else { return Ok(caller) };
        let problem = match sender.token() {
            None if needs_token => "this node requires a token, but the request has none",
            // Clients of etcd log in again when they get this error.
            _ if reason == AuthError::BadToken && sender.way != Way::Own => return Err(reason.into()),
            Some(token) if needs_token && !looks_like_client_token(token) => {
                "the token in the request is not valid for this node"
            }
            _ => return Err(reason.into()),
        };
        Err(ApiError::Unauthorized { problem })
    }

    /// Refuses a sender whose credential is wrong, or who lacks one that its connection requires.
    pub(crate) fn ensure_admitted(&self, caller: &Caller) -> Result<(), AuthError> {
        let Some(reason) = caller.who.refusal() else { return Ok(()) };
        let counts_as_anonymous = match reason {
            AuthError::NoUser | AuthError::KeysClosed => true,
            // Monitors for etcd send a user's password, which etcd ignores on these routes.
            AuthError::BadToken => {
                caller.row.audience() == Audience::Monitors
                    && !matches!(caller.connection.channel, Channel::Tls(Some(_)))
            }
            _ => false,
        };
        if counts_as_anonymous && !self.needs_token(caller) { Ok(()) } else { Err(reason.clone()) }
    }

    pub(super) fn needs_token(&self, sender: &Credentials) -> bool {
        self.api.access.needs_token() && sender.connection.channel.is_anonymous()
    }

    /// Fetches the leader's users and clients, unless the route serves this unconfirmed sender anyway, as
    /// those do that show the status. Fails if the sender must be sent to another member.
    async fn confirm(&self, caller: &Caller, reason: &AuthError) -> Result<(), ApiError> {
        let row = caller.row;
        // A watch that waits until the node has caught up identifies its sender again afterwards.
        let will_wait = caller.will_wait(self.api.standing());
        let audience =
            if row.audience() == Audience::Keys && !will_wait { Audience::Users } else { row.audience() };
        if self.ensure_among(audience, caller).await.is_ok() {
            return Ok(());
        }
        // Anyone can send a token, so these requests count against the limit on concurrent logins.
        let full = |_| ApiError::TooMany { what: "logins in progress", max_count: LOGINS_MAX_COUNT };
        let _slot = self.logins.try_acquire().map_err(full)?;
        let timeout = self.bounds.request_timeout;
        let refreshed = caller.deadline().limit(timeout, pin!(self.refresh_unless_cut_off())).await;
        match refreshed.ok_or_else(|| ApiError::timeout(timeout))? {
            // The user logs in again, which even a member that is cut off can serve.
            Err(_) if *reason == AuthError::BadToken && self.has_caught_up() => Ok(()),
            // The sender of `aspen init` must learn that only an operator may create the cluster.
            Err(KvError::NotInitialized) if row.denies_before_init && caller.token().is_none() => Ok(()),
            refreshed => Ok(refreshed?),
        }
    }

    /// Whether this member knows the users that its cluster had when it started. A wiped one knows none.
    pub(super) fn has_caught_up(&self) -> bool {
        !matches!(self.api.standing(), Standing::Waiting | Standing::Isolated | Standing::CatchingUp)
    }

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
}
