//! All that the node must know of a route before its handler runs.
//!
//! A handler is registered together with its [`Row`], so no route lacks one. The rows of Aspen's own API are
//! in `routes.rs`, and those of etcd's in `etcd.rs`. gRPC and the JSON gateway share a method's row.
//!
//! # Invariants
//! Each field has one meaning. Code never infers from a row which route it has, so a new decision gets a new
//! field.

use bytes::Bytes;

use crate::Shared;
use crate::call_kind::Need;
use crate::error::ApiError;
use crate::policy::{Audience, Class, Policy};

#[derive(Clone, Copy)]
pub(crate) struct Row {
    pub(crate) policy: Policy,
    pub(crate) effect: Effect,
    /// Whether the reply must begin within the request timeout.
    pub(crate) has_timeout: bool,
    /// Whether the call may stay open indefinitely while it sends nothing.
    pub(crate) may_idle: bool,
    /// What a call needs from the node's standing, whatever its message says. Aspen's own routes leave that
    /// decision to the service.
    pub(crate) need: Need,
    /// Decides whether the call with this message needs a leader instead of `need`.
    pub(crate) needs_leader_if: Option<fn(&Shared, Bytes) -> bool>,
    pub(crate) over_limit: OverLimit,
    /// Whether the log reports a call whose reply is slow to begin.
    pub(crate) logs_if_slow: bool,
    /// Whether a unary call of etcd's API fails, after its handler has run, if a long reply finds no memory.
    pub(crate) may_refuse_reply: bool,
    /// Whether the call is etcd's stream of watches, whose clients reopen it only after particular refusals.
    pub(crate) is_etcd_watch: bool,
    /// Whether the stream is a download. Once it has begun, it needs neither the cluster nor the memory of
    /// watches.
    pub(crate) is_download: bool,
    /// Whether the body may reach the highest limits that can be configured, and not only this node's.
    pub(crate) has_highest_limits: bool,
    /// Whether a node without a cluster refuses a sender without a token for its missing permission, and not
    /// for the missing cluster.
    pub(crate) denies_before_init: bool,
}

/// What a call does to the store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Effect {
    /// The call reads something else than a range of keys.
    Reads,
    ReadsKeys,
    /// The call is a put, a delete or a transaction, also one that only reads. It makes at most one write.
    WritesKeys,
    Compacts,
    /// The call renews leases. Like a read, it may be repeated.
    Renews,
    /// The call may make any number of other changes.
    Changes,
}

/// What a call gets on a connection that exceeds the connection limit of a node without a token.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OverLimit {
    Refused,
    /// The call is served if its sender is an operator, whose connection then takes a reserved slot.
    OperatorSlot,
    Served,
}

impl Row {
    /// A probe or a static file. It reveals at most whether the node is ready.
    pub(crate) const OPEN: Self = Self::reads(Audience::Anyone, Class::Local).slow().needs(Need::Nothing);

    /// A request that matches no route. Only an admitted sender learns that.
    pub(crate) const UNKNOWN: Self = Self::reads(Audience::Admitted, Class::Local).slow();

    /// An application's call that changes nothing, and needs a leader.
    pub(crate) const fn reads(audience: Audience, class: Class) -> Self {
        Self {
            policy: Policy(audience, class),
            effect: Effect::Reads,
            has_timeout: true,
            may_idle: false,
            need: Need::Leader,
            needs_leader_if: None,
            over_limit: OverLimit::Refused,
            logs_if_slow: true,
            may_refuse_reply: true,
            is_etcd_watch: false,
            is_download: false,
            has_highest_limits: false,
            denies_before_init: false,
        }
    }

    /// An application's call that may change something, and needs a leader.
    pub(crate) const fn changes(audience: Audience, class: Class) -> Self {
        Self { effect: Effect::Changes, ..Self::reads(audience, class) }
    }

    /// An application's call that needs no round trip to the leader for permissions. A write is refused if
    /// permissions have changed by the time it is applied, and a read is checked again once it is done.
    pub(crate) const fn keys(effect: Effect) -> Self {
        Self { effect, ..Self::reads(Audience::Keys, Class::Local) }
    }

    /// The call may be slow without a report in the log.
    pub(crate) const fn slow(self) -> Self {
        Self { logs_if_slow: false, ..self }
    }

    /// Operators make the call, also on a full node. It may wait for other members, or transfer much data.
    pub(crate) const fn of_operators(self) -> Self {
        Self { over_limit: OverLimit::OperatorSlot, ..self.slow() }
    }

    /// The call waits for a lock, an election or a defragmentation.
    pub(crate) const fn waits(self) -> Self {
        Self { has_timeout: false, may_idle: true, may_refuse_reply: false, ..self.slow() }
    }

    pub(crate) const fn stream(self, need: Need) -> Self {
        Self { may_idle: true, need, ..self }
    }

    pub(crate) const fn needs(self, need: Need) -> Self {
        Self { need, ..self }
    }

    /// The call has only this `need`, unless `needs_leader` holds for its message.
    pub(crate) const fn needs_only(self, need: Need, needs_leader: fn(&Shared, Bytes) -> bool) -> Self {
        Self { need, needs_leader_if: Some(needs_leader), ..self }
    }

    /// The least and the most that a call can need, depending on its message.
    pub(crate) fn possible_needs(&self) -> [Need; 2] {
        [self.need, self.needs_leader_if.map_or(self.need, |_| Need::Leader)]
    }

    pub(crate) fn audience(&self) -> Audience {
        self.policy.0
    }

    pub(crate) fn may_write(&self) -> bool {
        !matches!(self.effect, Effect::Reads | Effect::ReadsKeys | Effect::Renews)
    }

    /// Chooses the gRPC code for a call that was refused for lack of memory. If the call may write, the code
    /// becomes `RESOURCE_EXHAUSTED`, because `UNAVAILABLE` would not tell the client that nothing was
    /// written. Other refusals are returned unchanged.
    pub(crate) fn refusal(&self, refusal: ApiError) -> ApiError {
        if self.may_write() { refusal.of_write() } else { refusal }
    }
}
