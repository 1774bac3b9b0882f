//! Adds an authentication token to each request. With a [`Login`], the client logs in to get the token. If a
//! node refuses that token, the client logs in again and retries the request once.

use std::sync::Arc;

use aspen_model::code;
use hyper::Method;
use hyper::body::Incoming;

use super::{Call, Deadline, Http, Pending, Repeat};
use crate::gateway::Subject;
use crate::login::{Issued, Login, Session, may_have_expired};
use crate::retry::{AnyReply, Decodable, Judge, downcast, judge, judge_stream};
use crate::token::HttpToken;
use crate::{Address, ClientError};

impl Http {
    /// Sends the request and parses the reply, logging in first if necessary. Retries until the request
    /// succeeds, fails permanently, or runs out of time.
    pub(crate) async fn call<R: Decodable>(self: &Arc<Self>, call: &Call) -> Result<R, ClientError> {
        self.send_logged_in(call, judge::<R>).await.map(downcast)
    }

    /// Sends a request whose response is streamed, retrying until a node answers with success. Returns that
    /// node's address and the unread body, which has no size limit.
    pub(crate) async fn open(self: &Arc<Self>, call: &Call) -> Result<(Address, Incoming), ClientError> {
        self.send_logged_in(&Call { is_stream: true, ..call.clone() }, judge_stream).await.map(downcast)
    }

    /// Like [`Self::send`], but logs in first if the client has a user's credentials.
    pub(super) fn send_logged_in<'a>(
        self: &'a Arc<Self>,
        call: &'a Call,
        judge: Judge,
    ) -> Pending<'a, AnyReply> {
        let Some(login) = &self.login else { return self.send(call, judge) };
        Box::pin(self.as_user(login, call, judge))
    }

    /// Whether the client should log in again after this error: it has a user's credentials, and its token
    /// may have expired.
    pub(crate) fn logs_in_after(&self, error: &ClientError) -> bool {
        self.login.is_some() && may_have_expired(error)
    }

    /// Returns the bearer token for requests, and logs in first if necessary.
    pub(crate) async fn token(
        self: &Arc<Self>,
        deadline: Deadline,
    ) -> Result<Option<HttpToken>, ClientError> {
        match &self.login {
            Some(login) => self.token_of(login, &login.session(), deadline).await,
            None => Ok(self.token.clone()),
        }
    }

    async fn as_user(
        self: &Arc<Self>,
        login: &Login,
        call: &Call,
        judge: Judge,
    ) -> Result<AnyReply, ClientError> {
        let session = login.session();
        let user_token = self.token_of(login, &session, call.deadline).await?;
        let earlier = match self.send(&Call { user_token, ..call.clone() }, judge).await {
            Err(error) if may_have_expired(&error) => error.outcome_unknown(),
            result => return result,
        };
        let result = match self.token_of(login, &login.session_after(&session), call.deadline).await {
            Ok(user_token) => self.send(&Call { user_token, ..call.clone() }, judge).await,
            Err(error) => Err(error),
        };
        // If an attempt with the old token may have taken effect, the final error must still report an
        // unknown outcome. Only a request that is safe to repeat gets here after such an attempt.
        result.map_err(|error| if earlier.is_some() { error.with_outcome(earlier) } else { error })
    }

    /// Returns the session's token, and logs in if it has none. The login runs in a task that ends by
    /// `deadline`. Checking a password is slow, so callers that give up early would otherwise never get a
    /// token.
    async fn token_of(
        self: &Arc<Self>,
        login: &Login,
        session: &Session,
        deadline: Deadline,
    ) -> Result<Option<HttpToken>, ClientError> {
        if let Some(token) = session.token.get() {
            return Ok(token.clone());
        }
        let turn = session.turn.clone().lock_owned().await;
        if let Some(token) = session.token.get() {
            return Ok(token.clone());
        }
        let (http, login, session) = (self.clone(), login.clone(), session.clone());
        let task = tokio::spawn(Box::pin(async move {
            let _turn = turn;
            let token = http.authenticate(&login, deadline).await?;
            Ok(session.token.get_or_init(|| token).clone())
        }));
        match task.await {
            Ok(result) => result,
            Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
            // The runtime is shutting down, and will drop this future too.
            Err(_) => std::future::pending().await,
        }
    }

    async fn authenticate(
        &self,
        login: &Login,
        deadline: Deadline,
    ) -> Result<Option<HttpToken>, ClientError> {
        let call =
            Call::new(Method::POST, "/v3/auth/authenticate", login.request(), Repeat::Freely, deadline);
        // A node queues logins, so a retry would go to the back of the queue again. To avoid retries, divide
        // the call's time among the addresses and give each address one long attempt.
        let addresses = u32::try_from(self.addresses().len().max(1)).unwrap_or(u32::MAX);
        let attempt_timeout = call.attempt_timeout.max((deadline.at - deadline.began) / addresses);
        let call = Call { attempt_timeout, probes_first: true, gateway: Some(Subject::default()), ..call };
        match self.send(&call, judge::<Issued>).await {
            Ok(issued) => Ok(Some(downcast::<Issued>(issued).token)),
            Err(error) if error.code() == code::AUTH_NOT_ENABLED => Ok(None),
            Err(error) => Err(error),
        }
    }
}
