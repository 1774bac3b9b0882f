//! The counters of Raft's messages and of connection attempts between nodes.
//!
//! The real transport and the simulated network both use these names, so a simulation's report shows the same
//! series that a node exports.
//!
//! # Invariants
//! The set of series is fixed ([`Traffic::all_series`]): no label holds a node ID, a key or an address.

use metrics::Counter;

/// The name of the counter of Raft requests sent to peers, labelled by kind and result. It must stay stable.
pub const RPCS_TOTAL: &str = "aspen_transport_rpcs_total";

/// The name of the counter of attempts to connect to peers, labelled by result. It must stay stable.
pub const DIALS_TOTAL: &str = "aspen_transport_dials_total";

/// A kind of Raft request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rpc {
    /// Entries for a follower's log.
    Append,
    /// A leader's heartbeat.
    Heartbeat,
    /// A candidate asks whether it would get a vote.
    PreVote,
    /// A candidate asks for a vote.
    Vote,
    /// A leader transfers the leadership.
    TransferLeader,
    /// A snapshot for a follower.
    Snapshot,
}

impl Rpc {
    /// All kinds of request.
    pub const ALL: [Self; 6] =
        [Self::Append, Self::Heartbeat, Self::PreVote, Self::Vote, Self::TransferLeader, Self::Snapshot];

    /// The value of the label `kind`. Must stay stable.
    pub fn name(self) -> &'static str {
        match self {
            Self::Append => "append",
            Self::Heartbeat => "heartbeat",
            Self::PreVote => "pre_vote",
            Self::Vote => "vote",
            Self::TransferLeader => "transfer_leader",
            Self::Snapshot => "snapshot",
        }
    }
}

/// A network operation, which is counted as a success or a failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Traffic {
    /// An attempt to connect to a peer. It succeeds when the peer's hello, the first message on a connection,
    /// arrives.
    Dial,
    /// A request to a peer, which succeeds when the peer answers.
    Rpc(Rpc),
}

impl Traffic {
    /// Counts one success or failure.
    pub fn count(self, is_ok: bool) {
        self.counter(is_ok).increment(1);
    }

    /// Returns a guard that counts this operation when the guard is ended or dropped. A guard that is just
    /// dropped, as when Raft times out the request, counts a failure.
    pub fn begin(self) -> Attempt {
        Attempt { traffic: self, is_ok: false }
    }

    /// Registers all series with the value zero, so that even the first failure shows as an increase.
    pub fn register_all() {
        for (traffic, is_ok) in Self::all() {
            traffic.counter(is_ok).increment(0);
        }
    }

    /// Returns the Prometheus series, as `name{labels}`, that counts this operation's successes (if `is_ok`)
    /// or failures.
    pub fn series(self, is_ok: bool) -> String {
        let result = result(is_ok);
        match self {
            Self::Dial => format!("{DIALS_TOTAL}{{result=\"{result}\"}}"),
            Self::Rpc(rpc) => format!("{RPCS_TOTAL}{{kind=\"{}\",result=\"{result}\"}}", rpc.name()),
        }
    }

    /// The names and labels of all series.
    pub fn all_series() -> impl Iterator<Item = String> {
        Self::all().map(|(traffic, is_ok)| traffic.series(is_ok))
    }

    fn all() -> impl Iterator<Item = (Self, bool)> {
        let all = std::iter::once(Self::Dial).chain(Rpc::ALL.map(Self::Rpc));
        all.flat_map(|traffic| [(traffic, true), (traffic, false)])
    }

    /// Looks up the counter of this operation's successes or failures. A caller that counts often should keep
    /// the counter, to avoid the lookup.
    pub fn counter(self, is_ok: bool) -> Counter {
        let result = result(is_ok);
        match self {
            Self::Dial => metrics::counter!(DIALS_TOTAL, "result" => result),
            Self::Rpc(rpc) => metrics::counter!(RPCS_TOTAL, "kind" => rpc.name(), "result" => result),
        }
    }
}

/// A network operation in progress, which is counted when this value is dropped.
#[derive(Debug)]
pub struct Attempt {
    traffic: Traffic,
    is_ok: bool,
}

impl Attempt {
    /// Ends the attempt with a result. An attempt that is dropped without this call counts as failed.
    pub fn end(mut self, is_ok: bool) {
        self.is_ok = is_ok;
    }
}

impl Drop for Attempt {
    fn drop(&mut self) {
        self.traffic.count(self.is_ok);
    }
}

/// The value of the label `result`. Must stay stable.
fn result(is_ok: bool) -> &'static str {
    if is_ok { "ok" } else { "failed" }
}
