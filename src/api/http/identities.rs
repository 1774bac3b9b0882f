//! Returns who the sender is, and which users and roles this node's settings declare. The web console shows
//! both.

use std::sync::Arc;

use aspen_model::json::RightsForm;
use axum::extract::State;
use axum::{Extension, Json};
use serde_json::{Value, json};

use crate::Shared;
use crate::auth::authenticate::{Caller, Who};

pub(crate) async fn whoami(Extension(caller): Extension<Caller>) -> Json<Value> {
    let of_roles = |roles| RightsForm { roles, ..RightsForm::default() };
    let mut reply = match &caller.who {
        Who::Operator => json!({ "kind": "node_token", "rights": of_roles(vec!["root".to_owned()]) }),
        Who::Client(client) => {
            json!({ "kind": "client", "name": client.name, "rights": RightsForm::from(&**client) })
        }
        Who::User(user) => {
            let name = String::from_utf8_lossy(&user.name);
            json!({ "kind": "user", "name": name, "rights": of_roles(user.roles.clone()) })
        }
        Who::Anyone => {
            let all_keys = RightsForm { prefixes: vec![String::new()], ..RightsForm::default() };
            json!({ "kind": "anonymous", "rights": all_keys })
        }
        Who::Nobody(_) | Who::Unconfirmed(_) => {
            json!({ "kind": "anonymous", "rights": RightsForm::default() })
        }
    };
    if let Some(tunnel) = &caller.through {
        reply["tunnel_rights"] = json!(RightsForm::from(&**tunnel));
    }
    Json(reply)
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
