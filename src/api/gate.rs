//! Decides what a call gets while this node has a [`Standing`]: an answer, a wait, or the refusal on which
//! its client tries another member. All ways in ask [`verdict`]. `docs/guarantees.md` shows that table.
//!
//! Programs hold the addresses of all members, so a node that cannot give a right answer must not keep them.
//! Each kind of client leaves on something else:
//!
//! - etcd's Go client repeats even a write after [`ApiError::no_connection`], and reopens a watch. It ends a
//!   watch permanently if the node cancels it, or says "no leader".
//! - Java's client reopens a watch likewise, but repeats no write. So `server/rotation.rs` keeps it away.
//! - Other gRPC clients, such as Python's, never reopen a watch, so their watches wait.
//! - Patroni before 4.0.6 repeats a refused call on the same member, and moves on only after a timeout or a
//!   broken connection. So the JSON gateway holds a call before it refuses it. A node that is outside its
//!   cluster breaks Patroni's connection instead, which saves that time.
//! - Aspen's own clients try another member after any transient error.
//!
//! # Invariants
//!
//! A call gets [`ApiError::no_connection`] only if it has certainly had no effect.

#[cfg(test)]
mod tests;

use std::io;
use std::time::Duration;

use aspen_model::KvError;
use aspen_model::limits::REQUEST_TIMEOUT_MS;
use aspen_service::replica::standing::Standing;
use axum::body::Body;
use axum::http::StatusCode;
use axum::response::Response;
use bytes::Bytes;
use futures::stream;
use tokio::time::Instant;
use tonic::Status;

use crate::auth::authenticate::Credentials;
use crate::call_kind::{Need, Way};
use crate::error::ApiError;
use crate::{ApiState, Shared};

/// Time that a call is held before its client is sent elsewhere. The Go client makes 100 attempts, which thus
/// last for 25 s if no member has a leader.
const HOLD_MS: u64 = 250;

/// Time for which a call or a watch with the metadata `hasleader` bears that this node has no leader. An
/// election usually takes less.
pub(crate) const LEADER_WAIT_MS: u64 = 3_000;
pub(crate) const LEADER_WAIT: Duration = Duration::from_millis(LEADER_WAIT_MS);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// The handler runs. If it needs a leader, it waits for one until its timeout.
    Answer,
    /// The call waits, without a timeout, for another standing.
    Wait,
    /// The call waits for this many milliseconds for another standing, and is then refused.
    Refuse(u64, Reply),
}

/// How a call is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reply {
    /// With [`ApiError::no_connection`].
    Elsewhere,
    /// With etcd's "no leader", for which the client has asked by `hasleader`.
    NoLeader,
    /// With the error that names the cause, such as `removed`.
    Cause,
}

/// Decides what a call gets. `needs_leader` says whether it has the metadata `hasleader`.
pub(crate) fn verdict(standing: Standing, way: Way, need: Need, needs_leader: bool) -> Verdict {
    use Need::{Leader, LeaderStream, Members, Nothing, State, Watch};
    use Reply::{Cause, Elsewhere, NoLeader};
    use Standing::{CatchingUp, CutOff, Excluded, Isolated, Removed, Separate, Serving, Waiting};
    use Verdict::{Answer, Refuse, Wait};
    use Way::{Gateway, Go, Grpc, Own, Patroni};
    let need = if needs_leader && matches!(need, Nothing | Members) { Leader } else { need };
    match (standing, way, need) {
        (Serving | Separate, ..) | (_, _, Nothing) => Answer,

        // The Go client reopens a watch, and repeats a single renewal, without a pause.
        (Excluded | Removed, Go | Grpc, Watch | LeaderStream) => Refuse(HOLD_MS, Elsewhere),
        (Excluded | Removed, Go | Grpc, _) => Refuse(0, Elsewhere),
        (Excluded | Removed, Gateway, _) => Refuse(REQUEST_TIMEOUT_MS, Cause),
        (Excluded | Removed, Own | Patroni, _) => Refuse(0, Cause),
        (_, _, Members) | (CatchingUp, _, Leader | LeaderStream) => Answer,

        // An etcd that has not caught up serves nobody, so the Go client never gets "no leader" from it.
        (Waiting | Isolated | CatchingUp, Go, _) => Refuse(HOLD_MS, Elsewhere),
        (Waiting | Isolated | CatchingUp, Own, Watch) if needs_leader => Refuse(HOLD_MS, Cause),
        (Waiting | Isolated | CatchingUp, Own, Watch) => Refuse(REQUEST_TIMEOUT_MS, Cause),
        (Waiting | Isolated | CatchingUp, Grpc | Gateway | Patroni, Watch) => Wait,
        (Waiting | Isolated | CatchingUp, Gateway | Patroni, _) => Refuse(REQUEST_TIMEOUT_MS, Cause),

        // The stream is not held, so that its client can still renew a short lease on another member.
        (Isolated | CutOff, Go | Grpc, LeaderStream) if needs_leader => Refuse(0, NoLeader),
        (Isolated | CutOff, Go | Grpc, State | Leader) if needs_leader => Refuse(HOLD_MS, NoLeader),
        (Isolated | CutOff, Go | Grpc, Leader | LeaderStream) => Refuse(HOLD_MS, Elsewhere),
        // The service refuses a stale read of a node that has not caught up.
        (Waiting | Isolated | CatchingUp | CutOff, ..) => Answer,
    }
}

/// Decides whether a stream that is open ends, and how. A watch stays open on a node that is cut off. If it
/// has `hasleader`, [`Shared::await_end`] ends it, as late as etcd does.
fn end_of(standing: Standing, way: Way, need: Need, needs_leader: bool) -> Option<Reply> {
    match verdict(standing, way, need, needs_leader) {
        Verdict::Refuse(_, reply) if standing.is_outside() => Some(reply),
        Verdict::Refuse(_, reply) if standing.is_cut_off() && needs_leader && way.is_grpc() => Some(reply),
        _ => None,
    }
}

/// Whether the error says that no leader has taken the request. If one may have, the error is another.
pub(crate) fn lacks_cluster(error: &ApiError) -> bool {
    use KvError::{MemberRefused, NoQuorum, NotInitialized, Removed};
    matches!(error, ApiError::Kv(NoQuorum { .. } | NotInitialized | MemberRefused { .. } | Removed { .. }))
}

impl ApiState {
    /// How this node stands. A node on the Hiqlite backend always counts as serving, and so refuses nothing.
    pub fn standing(&self) -> Standing {
        self.service.as_ref().map_or(Standing::Serving, |service| service.replica.standing())
    }
}

impl Credentials {
    pub(crate) fn verdict(&self, standing: Standing, need: Need) -> Verdict {
        verdict(standing, self.way, need, self.needs_leader)
    }

    /// Whether the call waits for another standing without a timeout, whatever its message says.
    pub(crate) fn will_wait(&self, standing: Standing) -> bool {
        self.verdict(standing, self.row.need) == Verdict::Wait
    }

    /// Ends the connection if this refused call is a watch of the Go client. That client logs in before it
    /// opens a stream. With two connections, which it uses in turn, it would log in on the other one and come
    /// back here forever. A new connection changes its order.
    fn end_connection_of_go_watch(&self) {
        if self.way == Way::Go && self.row.is_etcd_watch {
            self.connection.end_gracefully();
        }
    }
}

impl Shared {
    /// Holds a call until this node's standing lets it run, or refuses it. Its handler must not have begun.
    pub(crate) async fn pass(&self, sender: &Credentials, need: Need) -> Result<(), ApiError> {
        self.hold(sender, |standing| sender.verdict(standing, need)).await
    }

    /// Holds or refuses a call of etcd's API before its credentials are checked, if its message cannot change
    /// that. A watch that has to wait passes, because only an admitted client may wait without a timeout.
    pub(crate) async fn pass_unread(&self, sender: &Credentials) -> Result<(), ApiError> {
        let verdict = |standing| match sender.row.possible_needs().map(|need| sender.verdict(standing, need))
        {
            [least @ Verdict::Refuse(..), most] if least == most => least,
            _ => Verdict::Answer,
        };
        let Err(refusal) = self.hold(sender, verdict).await else { return Ok(()) };
        if self.identify(sender).is_ok_and(|caller| self.ensure_admitted(&caller).is_ok()) {
            sender.connection.note_authenticated();
        }
        // A node that is about to serve keeps the connection, on which it may already run other calls.
        if self.api.standing().is_stranded() {
            sender.end_connection_of_go_watch();
        }
        Err(refusal)
    }

    /// Holds and then refuses a call of the Go client whose credentials no leader could confirm. It is
    /// refused like a call that needs a leader. Its handler must not have begun.
    pub(crate) async fn refuse_unconfirmed(&self, sender: &Credentials) -> ApiError {
        // If a leader has returned meanwhile, the client only has to repeat its call.
        let Err(refusal) = self.pass(sender, Need::Leader).await else {
            return self.refusal(Reply::Elsewhere);
        };
        sender.end_connection_of_go_watch();
        refusal
    }

    async fn hold(
        &self,
        sender: &Credentials,
        verdict: impl Fn(Standing) -> Verdict,
    ) -> Result<(), ApiError> {
        let Some(service) = &self.api.service else { return Ok(()) };
        let began = Instant::now();
        loop {
            let standing = service.replica.standing();
            let changed = service.replica.await_standing(|now| now != standing);
            let changed = self.api.stopping.run_until_cancelled(changed);
            match verdict(standing) {
                Verdict::Answer => return Ok(()),
                Verdict::Wait => {
                    changed.await.ok_or_else(ApiError::stopping)?;
                }
                Verdict::Refuse(after_ms, reply) => {
                    let held = tokio::time::timeout_at(began + Duration::from_millis(after_ms), changed);
                    if !matches!(sender.deadline().suspend_for(Box::pin(held)).await, Ok(Some(_))) {
                        return Err(self.refusal(reply));
                    }
                }
            }
        }
    }

    /// Waits until this node's standing ends a stream of `sender`, and returns the error for the client.
    pub(crate) async fn await_end(&self, sender: &Credentials) -> ApiError {
        let Some(service) = &self.api.service else { return std::future::pending().await };
        let end = |standing| end_of(standing, sender.way, sender.row.need, sender.needs_leader);
        let is_leaders_watch = sender.row.is_etcd_watch && sender.needs_leader;
        let reply = tokio::select! {
            biased;
            standing = service.replica.await_standing(|standing| end(standing).is_some()) => end(standing),
            () = service.replica.await_no_leader_for(LEADER_WAIT), if is_leaders_watch => Some(Reply::NoLeader),
        };
        self.refusal(reply.expect("only a standing that ends the stream was awaited"))
    }

    /// Makes the connection break within a refusal for Patroni, if this node is outside its cluster.
    pub(crate) fn turn_patroni_away(&self, response: &mut Response) {
        if response.status() == StatusCode::SERVICE_UNAVAILABLE && self.api.standing().is_outside() {
            let broken = Err::<Bytes, _>(io::Error::other("this node takes no part in its cluster"));
            *response.body_mut() = Body::from_stream(stream::iter([broken]));
        }
    }

    pub(crate) fn refusal(&self, reply: Reply) -> ApiError {
        match reply {
            // Anyone may get this refusal, so it names no cause.
            Reply::Elsewhere => ApiError::no_connection(
                "this member cannot serve now, and has not run the call; repeat it on another member"
                    .to_owned(),
            ),
            Reply::NoLeader => Status::unavailable("etcdserver: no leader").into(),
            Reply::Cause => {
                self.service().map_or_else(|unsupported| unsupported, |it| it.replica.refusal().into())
            }
        }
    }
}
