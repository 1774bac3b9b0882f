//! Returns who the sender is, and which users and roles this node's settings declare. The web console shows
//! both.

use std::sync::Arc;

use axum::extract::State;
use axum::{Extension, Json};
use serde_json::{Value, json};

use crate::Shared;
use crate::auth::authenticate::{Credentials, Who};
use crate::error::ApiError;

pub(crate) async fn whoami(
    State(shared): State<Arc<Shared>>,
    Extension(sender): Extension<Credentials>,
) -> Result<Json<Value>, ApiError> {
    let caller = shared.caller(&sender)?;
    Ok(Json(match &caller.who {
        Who::Operator => json!({ "kind": "node_token" }),
        Who::Client(client) => json!({ "kind": "client", "name": client.name }),
        Who::User(user) => json!({ "kind": "user", "name": String::from_utf8_lossy(&user.name) }),
        Who::Anyone | Who::Nobody(_) => json!({ "kind": "anonymous" }),
    }))
}

pub(crate) async fn declared(State(shared): State<Arc<Shared>>) -> Json<Value> {
    let declared = shared.api.access.declared();
    Json(json!({
        "auth_enabled": declared.enables_auth,
        "needs_token": shared.api.access.needs_token(),
        "users": Vec::from_iter(declared.names()),
        "roles": Vec::from_iter(declared.roles.keys()),
    }))
}
