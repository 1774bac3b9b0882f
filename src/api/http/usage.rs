//! The load and the sizes below a prefix. Both need the permission to read all keys of that prefix.

use std::sync::Arc;
use std::time::Duration;

use aspen_model::json::{DuForm, KeyName, TopForm};
use aspen_model::{KeyRange, KvError, ReplyShare, limits};
use axum::Extension;
use axum::extract::State;
use axum::response::Response;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;

use super::kv::page;
use crate::Shared;
use crate::auth::authenticate::Credentials;
use crate::auth::policy::Policy;
use crate::error::ApiError;
use crate::middleware::body::JsonBody;
use crate::traffic::ranking::Ranking;

/// Measurements at a time for callers with the role root, and as many for all others, who so cannot keep an operator waiting.
const TURNS_MAX_COUNT: usize = 3;

/// Time after which the sizes so far are returned.
const SIZES_TIMEOUT_MS: u64 = 25_000;

const _: () = assert!(SIZES_TIMEOUT_MS + limits::REQUEST_TIMEOUT_MS < limits::HTTP_REQUEST_TIMEOUT_MS);

/// Further measurements wait, within the time for a request.
pub(crate) struct Turns {
    root: Arc<Semaphore>,
    others: Arc<Semaphore>,
}

impl Default for Turns {
    fn default() -> Self {
        Self { root: Semaphore::new(TURNS_MAX_COUNT).into(), others: Semaphore::new(TURNS_MAX_COUNT).into() }
    }
}

/// Counts the load of all members for a while.
pub(crate) async fn top(
    State(shared): State<Arc<Shared>>,
    Extension(sender): Extension<Credentials>,
    JsonBody { value: form, held }: JsonBody<TopForm>,
) -> Result<Response, ApiError> {
    drop(held);
    shared.service_for("the load by client")?;
    let (agents, asked) = (shared.api.agents.clone(), form.clone());
    // The members count to the end even if the caller goes, so the turn must last as long.
    let counting = |turn| {
        tokio::spawn(async move {
            let _turn = turn;
            agents.measure_load(&asked).await
        })
    };
    let members = measure(&shared, &sender, &form.prefix, counting).await?.map_err(|_| ApiError::Panicked)?;
    if members.is_empty() {
        return Err(KvError::NotInitialized.into());
    }
    let mut ranking = Ranking::new(form.prefix.clone());
    for (node_id, counts) in members {
        ranking.add_member(node_id, counts);
    }
    let mut reply = ranking.reply;
    reply.duration_ms = u64::try_from(form.duration().as_millis()).unwrap_or(u64::MAX);
    if shared.authorize(Policy::IDENTITIES, &sender).await.is_err() {
        reply.clients.clear();
        reply.connections.clear();
    }
    Ok(page(&reply, ReplyShare::default()))
}

/// Adds up the sizes of keys and of their history.
pub(crate) async fn du(
    State(shared): State<Arc<Shared>>,
    Extension(sender): Extension<Credentials>,
    JsonBody { value: form, held }: JsonBody<DuForm>,
) -> Result<Response, ApiError> {
    drop(held);
    let until = Instant::now() + Duration::from_millis(SIZES_TIMEOUT_MS);
    let sizes = Box::pin(shared.service_for("the sizes of prefixes")?.past.sizes(&form.prefix, until));
    let sizes = |turn| async move {
        let _turn = turn;
        sizes.await
    };
    Ok(page(&measure(&shared, &sender, &form.prefix, sizes).await??, ReplyShare::default()))
}

/// Runs a measurement in its turn, if the sender may read the prefix before and after it.
async fn measure<T, F: Future<Output = T>>(
    shared: &Shared,
    sender: &Credentials,
    prefix: &KeyName,
    measurement: impl FnOnce(OwnedSemaphorePermit) -> F,
) -> Result<T, ApiError> {
    let (mut caller, range) = (shared.caller(sender)?, KeyRange::prefix(prefix.bytes.clone()));
    shared.ensure_may_read(&caller, &range)?;
    let Turns { root, others } = &shared.usage_turns;
    let turns = if caller.ensure_root().is_ok() { root } else { others };
    let turn = turns.clone().acquire_owned().await.expect("the semaphore is never closed");
    let measured = measurement(turn).await;
    shared.ensure_may_still_read(&mut caller, &range)?;
    Ok(measured)
}
