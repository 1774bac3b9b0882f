//! The protocols of the peer port: their names, who may call each, how a caller is authenticated, and which handler serves it.
//!
//! This table is a security boundary. Three components read it: the check of a caller's key after the handshake, the screening
//! that begins after a flood of unknown callers, and the server.
//!
//! # Invariants
//! - A protocol that anyone may call reads one message of limited size before its caller is authenticated.
//! - Any other protocol reads nothing from a key that may not call it.

use aspen_membership::recovery::notices::NOTICES_MAX_BYTES;
use aspen_membership::vouchers::VOUCHERS_MAX_BYTES;

/// Raft's messages and forwarded requests.
pub(crate) const ALPN_RAFT: &[u8] = b"aspen/raft/2";
/// Snapshots, on connections of their own.
pub(crate) const ALPN_SNAPSHOT: &[u8] = b"aspen/snapshot/2";
/// Requests of clients, which are not nodes.
pub(crate) const ALPN_CLIENT: &[u8] = b"aspen/client/2";
/// New nodes that present a join ticket.
pub(crate) const ALPN_JOIN: &[u8] = b"aspen/join/2";
/// Nodes that know a host name and the cluster secret.
pub(crate) const ALPN_NAME: &[u8] = b"aspen/name/1";
/// Machines that apply for a node ID by their key.
pub(crate) const ALPN_APPLY: &[u8] = b"aspen/apply/1";
/// Members that prove their membership to a member that does not know them, with vouchers that other members have signed.
pub(crate) const ALPN_VOUCHER: &[u8] = b"aspen/voucher/1";
/// Statements about runs of `aspen-node recover`, between current members and those that a recovery has removed.
pub(crate) const ALPN_RECOVERY: &[u8] = b"aspen/recovery/1";
/// The control plane's `ractor_cluster` sessions between members.
pub(crate) const ALPN_ACTOR: &[u8] = b"aspen/actor/2";
/// The control plane's older calls to a node's agent, which are used with members that have no control actor.
pub(crate) const ALPN_AGENT: &[u8] = b"aspen/agent/1";

/// Largest request to join or to apply: a secret and some addresses.
pub(crate) const JOIN_REQUEST_MAX_BYTES: u64 = 4 * 1024;

/// Size limit of a request on `ALPN_NAME`. The largest request has the caller's host name, and one key from the node at each
/// other host name.
pub(crate) const NAME_REQUEST_MAX_BYTES: u64 = 4 * 1024;

/// Largest hello of a client.
pub(crate) const CLIENT_HELLO_MAX_BYTES: u64 = 256;

/// Size limit of a statement on `ALPN_RECOVERY`. Release 0.1.3 reads only [`NOTICES_MAX_BYTES`], which is enough unless the
/// statement has 16 notices of recoveries.
pub(crate) const STATEMENT_MAX_BYTES: u64 = NOTICES_MAX_BYTES + 2 * 1024;

/// One protocol of the peer port.
#[derive(Debug)]
pub(crate) struct Protocol {
    /// Its ALPN.
    pub name: &'static [u8],
    /// The ALPN that release 0.1.1 uses for this protocol. Release 0.1.0 uses the same ALPN for other messages, which
    /// `legacy.rs` recognizes.
    pub alias: Option<&'static [u8]>,
    pub callers: Callers,
    /// The largest message that is read from a caller that is not admitted.
    pub unadmitted_max_bytes: u64,
    pub proof: Proof,
    pub handler: Handler,
}

/// The callers that pass the check after the handshake. The connections of all others are closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Callers {
    Members,
    MembersAndDeclaredPeers,
    /// Any key passes, so the handler must authenticate the caller.
    Anyone,
}

/// How a caller is authenticated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Proof {
    /// Its key is admitted, and its hello is accepted.
    KeyAndHello,
    /// Its key is a client's, or it has a client's ticket.
    ClientKeyOrTicket,
    JoinTicket,
    ClusterSecret,
    /// The settings list the caller's key, or it was a member's key. A join ticket is accepted too, except while unknown callers
    /// are screened after a flood.
    MachineKey,
    /// Its vouchers show that it is a member.
    Vouchers,
    /// A member has signed its statement.
    SignedStatement,
}

/// The handler that serves a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Handler {
    /// The calls between nodes, after a hello.
    Rpc,
    /// The control plane, after a hello.
    Control,
    Tunnel,
    Join,
    Name,
    Apply,
    Vouchers,
    Recovery,
}

/// All protocols that this node serves. If a caller offers several ALPNs, the handshake prefers earlier rows, and prefers a
/// protocol's name to its alias.
pub(crate) static PROTOCOLS: [Protocol; 10] = [
    Protocol {
        name: ALPN_RAFT,
        alias: Some(b"aspen/raft/1"),
        callers: Callers::MembersAndDeclaredPeers,
        unadmitted_max_bytes: 0,
        proof: Proof::KeyAndHello,
        handler: Handler::Rpc,
    },
    Protocol {
        name: ALPN_SNAPSHOT,
        alias: Some(b"aspen/snapshot/1"),
        callers: Callers::MembersAndDeclaredPeers,
        unadmitted_max_bytes: 0,
        proof: Proof::KeyAndHello,
        handler: Handler::Rpc,
    },
    Protocol {
        name: ALPN_CLIENT,
        alias: Some(b"aspen/client/1"),
        callers: Callers::Anyone,
        unadmitted_max_bytes: CLIENT_HELLO_MAX_BYTES,
        proof: Proof::ClientKeyOrTicket,
        handler: Handler::Tunnel,
    },
    Protocol {
        name: ALPN_JOIN,
        alias: Some(b"aspen/join/1"),
        callers: Callers::Anyone,
        unadmitted_max_bytes: JOIN_REQUEST_MAX_BYTES,
        proof: Proof::JoinTicket,
        handler: Handler::Join,
    },
    Protocol {
        name: ALPN_NAME,
        alias: None,
        callers: Callers::Anyone,
        unadmitted_max_bytes: NAME_REQUEST_MAX_BYTES,
        proof: Proof::ClusterSecret,
        handler: Handler::Name,
    },
    Protocol {
        name: ALPN_APPLY,
        alias: None,
        callers: Callers::Anyone,
        unadmitted_max_bytes: JOIN_REQUEST_MAX_BYTES,
        proof: Proof::MachineKey,
        handler: Handler::Apply,
    },
    Protocol {
        name: ALPN_VOUCHER,
        alias: None,
        callers: Callers::Anyone,
        unadmitted_max_bytes: VOUCHERS_MAX_BYTES,
        proof: Proof::Vouchers,
        handler: Handler::Vouchers,
    },
    Protocol {
        name: ALPN_RECOVERY,
        alias: None,
        callers: Callers::Anyone,
        unadmitted_max_bytes: STATEMENT_MAX_BYTES,
        proof: Proof::SignedStatement,
        handler: Handler::Recovery,
    },
    Protocol {
        name: ALPN_ACTOR,
        alias: None,
        callers: Callers::Members,
        unadmitted_max_bytes: 0,
        proof: Proof::KeyAndHello,
        handler: Handler::Control,
    },
    Protocol {
        name: ALPN_AGENT,
        alias: None,
        callers: Callers::Members,
        unadmitted_max_bytes: 0,
        proof: Proof::KeyAndHello,
        handler: Handler::Control,
    },
];

impl Protocol {
    /// The protocol that has this name or alias.
    pub(crate) fn named(alpn: &[u8]) -> Option<&'static Self> {
        PROTOCOLS.iter().find(|protocol| protocol.name == alpn || protocol.alias == Some(alpn))
    }

    /// Returns the protocol of an incoming connection. The handshake accepts only ALPNs in the table. As a safe fallback, any
    /// other ALPN is treated as Raft's protocol, which admits no unknown key.
    pub(crate) fn accepted(alpn: &[u8]) -> &'static Self {
        Self::named(alpn).or_else(|| Self::named(ALPN_RAFT)).expect("the table has Raft's protocol")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_table_admits_exactly_these_callers() {
        let accepted = crate::wire::messages::accepted_alpns();
        let rows = accepted.iter().map(|alpn| {
            let Protocol { callers, unadmitted_max_bytes, proof, handler, .. } = Protocol::accepted(alpn);
            format!("{} {callers:?} {unadmitted_max_bytes} {proof:?} {handler:?}", alpn.escape_ascii())
        });
        let expected = [
            "aspen/raft/2 MembersAndDeclaredPeers 0 KeyAndHello Rpc",
            "aspen/snapshot/2 MembersAndDeclaredPeers 0 KeyAndHello Rpc",
            "aspen/client/2 Anyone 256 ClientKeyOrTicket Tunnel",
            "aspen/join/2 Anyone 4096 JoinTicket Join",
            "aspen/name/1 Anyone 4096 ClusterSecret Name",
            "aspen/apply/1 Anyone 4096 MachineKey Apply",
            "aspen/voucher/1 Anyone 32768 Vouchers Vouchers",
            "aspen/recovery/1 Anyone 6400 SignedStatement Recovery",
            "aspen/actor/2 Members 0 KeyAndHello Control",
            "aspen/agent/1 Members 0 KeyAndHello Control",
            "aspen/raft/1 MembersAndDeclaredPeers 0 KeyAndHello Rpc",
            "aspen/snapshot/1 MembersAndDeclaredPeers 0 KeyAndHello Rpc",
            "aspen/client/1 Anyone 256 ClientKeyOrTicket Tunnel",
            "aspen/join/1 Anyone 4096 JoinTicket Join",
        ];
        assert_eq!(rows.collect::<Vec<_>>(), expected);
        assert_eq!(Protocol::accepted(b"aspen/other/1").callers, Callers::MembersAndDeclaredPeers);
    }
}
