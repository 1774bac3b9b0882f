//! The HTTP handlers that add, list and revoke clients, and change their tokens and permissions. A client is
//! a named identity with permissions, which authenticates with a public key or a token.

use std::sync::Arc;

use aspen_model::auth_change::Change;
use aspen_model::json::{
    ChangeRightsForm, ClientsForm, NewClient, NewClientForm, RightsForm, RotateTokenForm, SessionForm,
};
use aspen_model::reply::Outcome;
use aspen_model::{AuthError, Client, ClientRevocation, KvError, Reply, Session, limits, signed};
use aspen_store::mvcc::logged::{LoggedRequest, RightsChange, TokenRotation};
use axum::extract::State;
use axum::{Extension, Json};
use futures::FutureExt;
use serde_json::{Value, json};

use super::extract::PathParam;
use crate::Shared;
use crate::admission::body::JsonBody;
use crate::auth::audit::Audit;
use crate::auth::authenticate::Caller;
use crate::error::ApiError;
use aspen_access::{CLIENT_TOKEN_PREFIX, generate_client_token, hash_client_token};

/// Default lifetime of the ticket with which a new client registers its public key. It is long enough to
/// carry the ticket to another machine.
const TICKET_TTL_DEFAULT_S: u64 = 60 * 60;

pub(crate) async fn add(
    State(shared): State<Arc<Shared>>,
    body: JsonBody<NewClientForm>,
) -> Result<Json<NewClient>, ApiError> {
    shared.service_for("clients")?;
    let NewClientForm { name, rights, public_key, token, ttl_s } = body.value;
    let mut client = rights.for_client(name);
    let bad = |reason: &str| Err(KvError::BadRequest { reason: reason.to_owned() }.into());
    let answer = match (public_key, token, ttl_s) {
        (None, false, _) => {
            let given = ttl_s.unwrap_or(TICKET_TTL_DEFAULT_S);
            ApiError::ensure_within("ttl_s", given, limits::JOIN_TICKET_TTL_MAX_S)?;
            let (ticket, hash) = shared.api.peers.draw_client_ticket().ok_or(KvError::NotInitialized)?;
            (client.ticket_hash, client.ticket_expires_at_ms) =
                (hash.0.to_vec().into(), shared.api.access.now_ms() + given * 1_000);
            NewClient::Ticket(ticket)
        }
        (Some(key), false, None) => {
            client.public_key = key.0.to_vec().into();
            NewClient::Ticket(shared.api.peers.cluster_ticket().ok_or(KvError::NotInitialized)?)
        }
        (None, true, None) => {
            let (token, hash) = generate_client_token();
            client.token_hash = hash;
            NewClient::Token(token)
        }
        _ => return bad("public_key, token and ttl_s are mutually exclusive"),
    };
    client.validate()?;
    ensure_not_configured(&shared, |known| {
        known.name == client.name || known.public_key == client.public_key
    })?;
    shared.change_access(&body.caller, Change::AddClient(client)).await?;
    Ok(Json(answer))
}

pub(crate) async fn list(State(shared): State<Arc<Shared>>) -> Result<Json<ClientsForm>, ApiError> {
    shared.service_for("clients")?.state.catch_up().await?;
    let forms = |clients: &[Arc<Client>]| clients.iter().map(|client| client.as_ref().into()).collect();
    let access = &shared.api.access;
    Ok(Json(ClientsForm { clients: forms(&access.replicated()), configured: forms(&access.configured()) }))
}

pub(crate) async fn revoke(
    State(shared): State<Arc<Shared>>,
    Extension(caller): Extension<Caller>,
    PathParam(name): PathParam,
) -> Result<Json<Value>, ApiError> {
    shared.service_for("clients")?;
    let key = shared
        .api
        .access
        .replicated()
        .iter()
        .find(|client| client.name == name)
        .map(|client| client.public_key.clone());
    let change = Change::RevokeClient(ClientRevocation { name: name.clone() });
    let revoked = shared.change_access(&caller, change).await;
    // Report an error if this node's settings also declare the client. This node keeps admitting such a
    // client, even after the cluster has revoked it.
    let unconfigured =
        ensure_not_configured(&shared, |known| known.name == name || Some(&known.public_key) == key.as_ref());
    match (revoked, unconfigured) {
        (Ok(_), Ok(())) => Ok(Json(json!({ "revoked": name }))),
        (Ok(_), Err(configured)) => Err(ApiError::RevokedButAdmitted { cause: Box::new(configured.into()) }),
        (Err(ApiError::Kv(KvError::Auth(AuthError::NotFound { .. }))), Err(configured)) => {
            Err(configured.into())
        }
        (Err(error), _) => Err(error),
    }
}

/// Replaces a client's token with one that the sender has generated.
pub(crate) async fn rotate(
    State(shared): State<Arc<Shared>>,
    audit: Audit,
    PathParam(name): PathParam,
    body: JsonBody<RotateTokenForm>,
) -> Result<Json<Value>, ApiError> {
    shared.service_for("clients")?;
    let RotateTokenForm { token, session, .. } = body.value;
    let token_hash = hash_client_token(&token).ok_or_else(|| KvError::BadRequest {
        reason: format!(
            "the token must be '{CLIENT_TOKEN_PREFIX}' and 64 random digits in lowercase hexadecimal"
        ),
    })?;
    ensure_not_configured(&shared, |known| known.name == name)?;
    let logged = in_session(TokenRotation { name: name.clone(), token_hash }.into(), session);
    let rotation = async {
        match shared.write_in_turn(&body.caller, logged).boxed().await {
            // A sender that has replaced its own token is refused if this member repeats the write.
            Err(ApiError::Kv(KvError::Auth(AuthError::NotAdmitted)))
                if shared
                    .api
                    .access
                    .client_with_token(token.as_bytes())
                    .is_some_and(|it| it.name == name) =>
            {
                Ok(())
            }
            written => ensure_own_reply(&written?),
        }
    };
    audit.run("client rotate", &name, rotation).await?;
    Ok(Json(json!({ "rotated": name })))
}

pub(crate) async fn change_rights(
    State(shared): State<Arc<Shared>>,
    audit: Audit,
    PathParam(name): PathParam,
    body: JsonBody<ChangeRightsForm>,
) -> Result<Json<Value>, ApiError> {
    shared.service_for("clients")?;
    let ChangeRightsForm { remove, add, session, .. } = body.value;
    ensure_not_configured(&shared, |known| known.name == name)?;
    let differences = [describe("remove", &remove), describe("add", &add)].concat();
    if differences.is_empty() {
        let reason = "the request neither adds nor removes a permission".to_owned();
        return Err(KvError::BadRequest { reason }.into());
    }
    let change = RightsChange { name: name.clone(), removed: remove.into_stored(), added: add.into_stored() };
    let logged = in_session(change.into(), session);
    logged.validate()?;
    let written = async { ensure_own_reply(&shared.write_in_turn(&body.caller, logged).boxed().await?) };
    audit.run("client change", &format!("{name}: {}", differences.join(", ")), written).await?;
    Ok(Json(json!({ "changed": name })))
}

/// Lists one half of a change for the audit log, as in `add prefix app/`.
fn describe(verb: &str, rights: &RightsForm) -> Vec<String> {
    let items = rights.items().into_iter().chain(rights.read_only.then(|| "read-only".to_owned()));
    items.map(|item| format!("{verb} {item}")).collect()
}

fn in_session(mut logged: LoggedRequest, session: Option<SessionForm>) -> LoggedRequest {
    logged.request.session =
        session.map(|form| Session::of(form.id, form.sequence, signed(form.since).into()));
    logged
}

/// Fails if a session has replayed the reply of a write to keys, so that the client was not changed.
fn ensure_own_reply(reply: &Reply) -> Result<(), ApiError> {
    if matches!(reply.outcome, Some(Outcome::Auth(_))) {
        return Ok(());
    }
    Err(KvError::BadRequest { reason: "another write has used that session and sequence".to_owned() }.into())
}

fn ensure_not_configured(shared: &Shared, is_meant: impl Fn(&Client) -> bool) -> Result<(), AuthError> {
    let configured = shared.api.access.configured().into_iter().find(|client| is_meant(client));
    configured.map_or(Ok(()), |client| Err(AuthError::ClientConfigured { name: client.name.clone() }))
}
