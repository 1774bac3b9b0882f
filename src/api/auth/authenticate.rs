//! Identifies the sender of a request by its token. Without a token, the public key or TLS certificate of the
//! connection identifies the sender.
//!
//! A request is identified once, when it is admitted. After each wait, such as for its body or for the
//! leader, [`Shared::reidentify`] checks that the result is still valid.
//!
//! # Invariants
//! - A credential is judged alone: one that is wrong never counts as none. As in etcd, a login is ignored
//!   while authentication is off.
//! - Only a new auth revision or a reload of the settings changes an accepted [`Caller`]. If
//!   [`Shared::identify`] comes to depend on other state, [`Shared::reidentify`] must compare that state too.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use aspen_model::messages::authpb::User;
use aspen_model::{AuthError, Client};
use axum::extract::Request;
use data_encoding::BASE64;

use super::user_token::{self, Login};
use crate::call_kind::Way;
use crate::deadline::Deadline;
use crate::error::ApiError;
use crate::policy::Audience;
use crate::row::Row;
use crate::server::connection::{Channel, Connection};
use crate::server::peer_uid::is_operator;
use crate::traffic::trace::Trace;
use crate::{ApiState, Shared};
use aspen_access::looks_like_client_token;
use aspen_store::memory::fair_queue::Flow;
use aspen_store::mvcc::auth::AuthView;

/// Headers that show that a proxy has forwarded a request. The Unix user at the other end of such a
/// connection is the one who runs the proxy, and may not be the real sender.
const PROXY_HEADERS: [&str; 4] = ["forwarded", "x-forwarded-for", "x-real-ip", "via"];

/// What identifies a request's sender: its token and its connection. Also holds the options that the
/// request's headers set, such as requiring a leader.
#[derive(Clone)]
pub(crate) struct Credentials {
    token: Option<Arc<SentToken>>,
    pub(crate) connection: Arc<Connection>,
    pub(crate) trace: Arc<Trace>,
    /// The name of a header which shows that a proxy forwarded the request.
    pub(crate) proxy: Option<&'static str>,
    /// Whether the client wants an error, instead of possibly stale data, if this node has no leader.
    pub(crate) needs_leader: bool,
    /// The client's own timeout for the request. It is read from the headers only for methods that need no
    /// credentials, such as logins.
    pub(crate) timeout: Option<Duration>,
    /// The API that the request uses, which decides how the node sends its client to another member.
    pub(crate) way: Way,
    pub(crate) row: Row,
}

/// The token of one request.
struct SentToken {
    bytes: Box<[u8]>,
    /// The login, once this member has accepted the token as a user's. Its expiry is not checked again.
    /// Streams and lock waits verify their token whenever users change, and must not fail just because it has
    /// expired meanwhile.
    accepted: OnceLock<Login>,
}

impl Credentials {
    /// Reads the credentials from the headers that etcd's clients and Aspen's clients use.
    pub(crate) fn of(request: &Request, row: Row, connection: Arc<Connection>, api: &ApiState) -> Self {
        let headers = request.headers();
        let mut sent = None;
        let mut has_leader = None;
        let mut proxy = None;
        // Most requests have none of these headers, and one pass costs far less than a lookup of each.
        for name in headers.keys() {
            match name.as_str() {
                "token" => sent = headers.get(name),
                "authorization" => sent = sent.or(headers.get(name)),
                "hasleader" => has_leader = headers.get(name),
                // Through the JSON gateway, gRPC metadata arrives in headers with the prefix
                // `grpc-metadata-`.
                "grpc-metadata-hasleader" => has_leader = has_leader.or(headers.get(name)),
                name if PROXY_HEADERS.contains(&name) => {
                    proxy = PROXY_HEADERS.into_iter().find(|header| headers.contains_key(*header));
                }
                _ => {}
            }
        }
        let needs_leader = has_leader.is_some_and(|value| value == "true");
        let token = sent.map(|sent| token_in(sent.as_bytes(), row.audience()));
        let socket = &connection.caller;
        Self {
            token: token.map(|bytes| Arc::new(SentToken { bytes, accepted: OnceLock::new() })),
            trace: Trace::new(
                &api.load.traffic,
                socket.ends.map(|ends| ends.other),
                socket.user.get().copied(),
            ),
            connection,
            proxy,
            needs_leader,
            timeout: None,
            way: Way::Own,
            row,
        }
    }

    /// Returns the ID of the sender's connection in fair queues, which serve connections in turn.
    pub(crate) fn flow(&self) -> Flow {
        Flow::of(&self.connection)
    }

    pub(crate) fn deadline(&self) -> &Deadline {
        &self.trace.deadline
    }

    pub(crate) fn token(&self) -> Option<&[u8]> {
        self.token.as_ref().map(|token| &*token.bytes)
    }
}

/// Extracts the token from a header's value. The token is the whole value, follows `Bearer`, or is the
/// password of basic authentication.
///
/// Basic authentication is accepted only on a monitoring route, because many monitoring tools can
/// send nothing else. Other routes do not accept it: a browser that has once sent the password would add it
/// to the requests of any web page.
fn token_in(header: &[u8], audience: Audience) -> Box<[u8]> {
    let after = |scheme: &str| {
        let (start, rest) = header.split_at_checked(scheme.len())?;
        start.eq_ignore_ascii_case(scheme.as_bytes()).then(|| rest.trim_ascii())
    };
    let password = || {
        let encoded = after("Basic ").filter(|_| audience == Audience::Monitors)?;
        let login = BASE64.decode(encoded).ok()?;
        login.splitn(2, |byte| *byte == b':').nth(1).map(Box::<[u8]>::from)
    };
    password().unwrap_or_else(|| Box::from(after("Bearer ").unwrap_or(header)))
}

/// The sender of a request, as this node has identified it from its [`Credentials`].
#[derive(Clone, derive_more::Deref)]
pub(crate) struct Caller {
    pub(crate) who: Who,
    /// The client whose `aspen connect` tunnel the request came through, if any. The request is limited to
    /// this client's permissions, even if its token has more.
    pub(crate) through: Option<Arc<Client>>,
    /// The auth revision (the version of users, roles and clients) that this node had when it identified the
    /// sender.
    pub(crate) auth_revision: u64,
    /// How often the settings had been reloaded when this node identified the sender.
    reload_count: u64,
    #[deref]
    pub(crate) credentials: Credentials,
}

#[derive(Clone)]
pub(crate) enum Who {
    /// An anonymous sender who may use all keys, because authentication is off. It has a client certificate,
    /// uses the Unix socket, or is a Unix user to whom a node without a token is open.
    Anyone,
    /// A sender who presents the node's own token, or the program that embeds the node. It has all
    /// permissions.
    Operator,
    User(Arc<User>),
    Client(Arc<Client>),
    /// A sender without any permissions. The error says why.
    Nobody(AuthError),
    /// Like `Nobody`, but the leader may know the sender's credential, which this member does not know yet.
    Unconfirmed(AuthError),
}

impl Who {
    /// Why the sender has no permissions, if it has none.
    pub(crate) fn refusal(&self) -> Option<&AuthError> {
        if let Self::Nobody(reason) | Self::Unconfirmed(reason) = self { Some(reason) } else { None }
    }

    /// Records the sender's name in the request's `trace`, in the same format as the audit log. Does nothing
    /// for an anonymous or refused sender.
    pub(crate) fn note_in(&self, trace: &Trace) {
        match self {
            Self::Operator => trace.note_user("node token", &[]),
            Self::User(user) => trace.note_user("user ", &user.name),
            Self::Client(client) => trace.note_user("client ", client.name.as_bytes()),
            Self::Anyone | Self::Nobody(_) | Self::Unconfirmed(_) => {}
        }
    }
}

impl Caller {
    /// A caller without any permissions, whose credentials are verified only by [`Shared::reidentify`].
    pub(super) fn unidentified(credentials: &Credentials) -> Self {
        let who = Who::Nobody(AuthError::NoUser);
        Self { who, through: None, auth_revision: 0, reload_count: 0, credentials: credentials.clone() }
    }

    /// Returns the etcd user who sent the request, or `None` for any other kind of sender.
    pub(crate) fn user(&self) -> Option<&User> {
        match &self.who {
            Who::User(user) => Some(user),
            _ => None,
        }
    }

    /// Returns the client who sent the request, or `None` for any other kind of sender.
    pub(crate) fn client(&self) -> Option<&Arc<Client>> {
        if let Who::Client(client) = &self.who { Some(client) } else { None }
    }

    pub(super) fn is_user_or_client(&self) -> bool {
        self.user().is_some() || self.clients().next().is_some()
    }

    /// Returns the client identities whose permissions limit this request. There are at most two: the client
    /// whose token the request carries, and the client whose `aspen connect` tunnel it came through. Each of
    /// them must have permission for the request.
    pub(crate) fn clients(&self) -> impl Iterator<Item = &Arc<Client>> {
        self.client().into_iter().chain(&self.through)
    }
}

impl Shared {
    /// Returns `caller` with its current permissions. Its credentials are verified again only if users,
    /// roles, clients or the settings have changed, or if they were not accepted. A refusal can also end
    /// because the connection's Unix user becomes known.
    pub(crate) fn reidentify(&self, caller: &Caller) -> Result<Caller, ApiError> {
        let is_valid = caller.who.refusal().is_none()
            && caller.auth_revision == self.api.auth_revision()
            && caller.reload_count == self.api.access.reload_count();
        if is_valid { Ok(caller.clone()) } else { self.identify(&caller.credentials) }
    }

    /// Identifies the sender of a request that is not admitted yet.
    pub(crate) fn identify(&self, credentials: &Credentials) -> Result<Caller, ApiError> {
        #[cfg(test)]
        self.identified_count.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
        let access = &self.api.access;
        let channel = &credentials.connection.channel;
        let reader = self.api.service.as_ref().map(|service| service.replica.reader());
        // Read both versions before the state that they describe, so that `reidentify` misses no change.
        let reload_count = access.reload_count();
        let mark = reader.map(|reader| reader.auth_mark()).unwrap_or_default();
        let users = reader.filter(|_| mark.is_enabled).map(|reader| reader.auth());
        let mut through = match channel {
            Channel::Tunnel { key, .. } => access.client_with_key(key),
            Channel::Plain | Channel::Unix | Channel::Private | Channel::InProcess | Channel::Tls(_) => None,
        };
        let not_admitted = Who::Nobody(AuthError::NotAdmitted);
        let who = match (&credentials.token, channel, &users) {
            (_, Channel::Tunnel { .. }, _) if through.is_none() => not_admitted,
            (None, Channel::InProcess | Channel::Private, _) => Who::Operator,
            (Some(token), ..) if access.is_node_token(&token.bytes) => Who::Operator,
            (Some(token), ..) if looks_like_client_token(&token.bytes) => {
                let client = access.client_with_token(&token.bytes);
                client.map_or(Who::Unconfirmed(AuthError::NotAdmitted), Who::Client)
            }
            (Some(token), _, Some(users)) => match self.user_of(users, token)? {
                Some(user) => Who::User(user),
                None if user_token::has_format(&token.bytes) => Who::Unconfirmed(AuthError::BadToken),
                None => Who::Nobody(AuthError::BadToken),
            },
            // Some of etcd's clients send an empty token once authentication is off.
            (Some(token), ..) if !token.bytes.is_empty() && !user_token::has_format(&token.bytes) => {
                if self.needs_token(credentials) { not_admitted } else { Who::Nobody(AuthError::BadToken) }
            }
            (_, Channel::Tunnel { .. }, _) => through.take().map_or(not_admitted, Who::Client),
            (None, Channel::Tls(Some(certificate)), Some(users)) => {
                users.sender(&certificate.name)?.map_or(Who::Unconfirmed(AuthError::Denied), Who::User)
            }
            (None, _, Some(_)) => Who::Nobody(AuthError::NoUser),
            (_, _, None) => self.without_users(credentials),
        };
        Ok(Caller {
            who,
            through,
            auth_revision: mark.revision,
            reload_count,
            credentials: credentials.clone(),
        })
    }

    /// Judges a sender who is no client, while authentication is off as far as this member knows.
    fn without_users(&self, sender: &Credentials) -> Who {
        let access = &self.api.access;
        let Connection { channel, caller, .. } = &*sender.connection;
        let is_open = || {
            access.is_open_to_local_users()
                || sender.proxy.is_none() && caller.user.get().copied().is_some_and(is_operator)
        };
        let reason = match channel.is_anonymous() {
            true if access.needs_token() => AuthError::NotAdmitted,
            _ if access.needs_auth() => AuthError::NoUser,
            true if !is_open() => AuthError::KeysClosed,
            _ => return Who::Anyone,
        };
        let may_be_user = sender.token.is_some() || matches!(channel, Channel::Tls(Some(_)));
        if may_be_user { Who::Unconfirmed(reason) } else { Who::Nobody(reason) }
    }

    /// Returns the user who has logged in with `token`, or `None` if the token is invalid or has expired.
    fn user_of(&self, users: &AuthView, token: &SentToken) -> Result<Option<Arc<User>>, ApiError> {
        let Some((user, login)) = user_token::verify(users, &token.bytes)? else { return Ok(None) };
        if token.accepted.get().is_none() && !self.used_logins.accept(login, self.api.access.now_ms()) {
            return Ok(None);
        }
        token.accepted.get_or_init(|| login);
        Ok(Some(user))
    }

    /// Counts a message on an open stream, such as a lease's renewal, as a use of the stream's login.
    pub(crate) fn extend_login(&self, credentials: &Credentials) {
        if let Some(login) = credentials.token.as_ref().and_then(|token| token.accepted.get()) {
            self.used_logins.accept(*login, self.api.access.now_ms());
        }
    }

    /// Returns a future that completes once the request's token is revoked, if it is a node token or a client
    /// token. For a user's token, or without a token, the future never completes. Streams check users' tokens
    /// themselves, whenever users or roles change.
    pub(crate) fn revocation(&self, credentials: &Credentials) -> impl Future<Output = ()> + use<> {
        let access = self.api.access.clone();
        let mut conditions = self.conditions();
        let token = credentials.token.clone();
        let token =
            token.filter(|token| access.is_node_token(&token.bytes) || looks_like_client_token(&token.bytes));
        async move {
            let Some(token) = token else { return std::future::pending().await };
            while access.is_node_token(&token.bytes) || access.client_with_token(&token.bytes).is_some() {
                conditions.changed().await;
            }
        }
    }
}
