//! Measures the request load (`aspen top`) and the size of the data (`aspen du`) under a key prefix. Both
//! need the permission to read all keys with that prefix.

use std::panic::AssertUnwindSafe;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use aspen_model::json::{DuForm, KeyName, TopForm, TopReplyForm};
use aspen_model::{KeyRange, KvError, NodeId, ReplyShare, limits};
use aspen_store::mutex::lock;
use axum::extract::State;
use axum::response::Response;
use futures::FutureExt;
use futures::future::{self, BoxFuture};
use tokio::time::Instant;

use super::kv::page;
use crate::Shared;
use crate::admission::body::JsonBody;
use crate::auth::authenticate::Caller;
use crate::error::ApiError;
use crate::policy::Policy;
use crate::traffic::ranking::Ranking;
use aspen_store::memory::fair_queue::{FairQueue, Permit};

/// Maximum number of concurrent `aspen top` and `aspen du` measurements for callers with the root role. All
/// other callers share a separate limit of the same size, so they cannot delay an operator.
const TURNS_MAX_COUNT: usize = 3;

/// Maximum number of measurements that may wait in a queue. There is one queue for callers with the root
/// role, and one for all others.
const WAITING_MAX_COUNT: usize = 256;

/// Time after which `aspen du` stops adding up sizes, and returns what it has counted so far.
const SIZES_TIMEOUT_MS: u64 = 25_000;

const _: () = assert!(SIZES_TIMEOUT_MS + limits::REQUEST_TIMEOUT_MS < limits::HTTP_REQUEST_TIMEOUT_MS);

/// The result of one load measurement, as a future that several callers can await. It yields the load that
/// each member has measured, or `None` if the measurement panics.
type Counts = future::Shared<BoxFuture<'static, Option<Vec<(NodeId, Option<TopReplyForm>)>>>>;

/// Queues and limits the measurements of load (`aspen top`) and of sizes (`aspen du`) that this node's
/// clients ask for.
pub(crate) struct Turns {
    root: FairQueue,
    others: FairQueue,
    /// The load measurements in progress. Callers that ask for the same prefix and duration share one
    /// measurement.
    running: Mutex<Vec<(TopForm, Counts)>>,
}

impl Default for Turns {
    fn default() -> Self {
        let queue = || FairQueue::new(TURNS_MAX_COUNT, WAITING_MAX_COUNT);
        Self { root: queue(), others: queue(), running: Mutex::default() }
    }
}

impl Turns {
    fn running(&self) -> MutexGuard<'_, Vec<(TopForm, Counts)>> {
        let mut running = lock(&self.running);
        running.retain(|(_, counts)| counts.peek().is_none());
        running
    }

    fn join(&self, form: &TopForm) -> Option<Counts> {
        let is_same = |other: &TopForm| other.prefix == form.prefix && other.duration() == form.duration();
        self.running().iter().find(|(other, _)| is_same(other)).map(|(_, counts)| counts.clone())
    }
}

/// Measures the clients' requests on all members for the requested duration, and ranks them for `aspen top`.
pub(crate) async fn top(
    State(shared): State<Arc<Shared>>,
    JsonBody { value: form, held, caller }: JsonBody<TopForm>,
) -> Result<Response, ApiError> {
    drop(held);
    shared.service_for("the load by client")?;
    let counting = async { join_or_begin(&shared, &caller, &form).await?.await.ok_or(ApiError::Panicked) };
    let members = if_readable(&shared, &caller, &form.prefix, counting).await?;
    if members.is_empty() {
        return Err(KvError::NotInitialized.into());
    }
    let mut ranking = Ranking::new(form.prefix.clone());
    for (node_id, counts) in members {
        ranking.add_member(node_id, counts);
    }
    let mut reply = ranking.reply;
    reply.duration_ms = u64::try_from(form.duration().as_millis()).unwrap_or(u64::MAX);
    if shared.authorize(Policy::IDENTITIES, &caller).await.is_err() {
        reply.clients.clear();
        reply.connections.clear();
    }
    Ok(page(&reply, ReplyShare::default()))
}

/// Adds up the sizes of the keys under a prefix, and of their history, for `aspen du`.
pub(crate) async fn du(
    State(shared): State<Arc<Shared>>,
    JsonBody { value: form, held, caller }: JsonBody<DuForm>,
) -> Result<Response, ApiError> {
    drop(held);
    let service = shared.service_for("the sizes of prefixes")?;
    let sizes = Box::pin(async {
        let _turn = await_turn(&shared, &caller).await?;
        let until = Instant::now() + Duration::from_millis(SIZES_TIMEOUT_MS);
        Ok(service.past.sizes(&form.prefix, until).await?)
    });
    Ok(page(&if_readable(&shared, &caller, &form.prefix, sizes).await?, ReplyShare::default()))
}

async fn join_or_begin(shared: &Shared, caller: &Caller, form: &TopForm) -> Result<Counts, ApiError> {
    if let Some(counts) = shared.usage_turns.join(form) {
        return Ok(counts);
    }
    let turn = await_turn(shared, caller).await?;
    Ok(shared.usage_turns.join(form).unwrap_or_else(|| {
        let agents = shared.api.agents.clone();
        let asked = form.clone();
        let counting = AssertUnwindSafe(async move { agents.measure_load(&asked).await });
        let counts = counting.catch_unwind().map(Result::ok).boxed().shared();
        shared.usage_turns.running().push((form.clone(), counts.clone()));
        // The members keep measuring even if all callers go away. So hold `turn`, the slot for one concurrent
        // measurement, until they have finished.
        tokio::spawn(counts.clone().map(|_| drop(turn)));
        counts
    }))
}

async fn await_turn(shared: &Shared, caller: &Caller) -> Result<Permit, ApiError> {
    let Turns { root, others, .. } = &shared.usage_turns;
    let queue = if caller.ensure_root().is_ok() { root } else { others };
    let turn = Box::pin(queue.acquire(caller.flow(), 1, shared.bounds.request_timeout));
    let refusal = ApiError::TooMany { what: "measurements of load or sizes", max_count: TURNS_MAX_COUNT };
    caller.deadline().suspend_for(turn).await.ok_or(refusal)
}

/// Runs `measurement` and returns its result. Checks both before and after it that the sender may read the
/// keys under `prefix`.
async fn if_readable<T>(
    shared: &Shared,
    caller: &Caller,
    prefix: &KeyName,
    measurement: impl Future<Output = Result<T, ApiError>>,
) -> Result<T, ApiError> {
    let mut caller = caller.clone();
    let range = KeyRange::prefix(&prefix.bytes);
    shared.ensure_may_read(&caller, &range)?;
    let measured = measurement.await?;
    shared.ensure_may_still_read(&mut caller, &range)?;
    Ok(measured)
}
