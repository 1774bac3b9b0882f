//! Serves the OpenAPI description of Aspen's own routes.
//!
//! `openapi.json` is written by hand. `tests/it/documentation/http_api.rs` compares its routes with those of
//! the router, and `tests/e2e/openapi/run.sh` compares its schemas with the responses of real nodes.
//!
//! # Invariants
//! The description needs no token, so it says nothing about the node or its cluster.

use axum::response::Response;

use crate::console;

pub(crate) async fn description() -> Response {
    console::respond("application/json", include_str!("openapi.json"))
}
