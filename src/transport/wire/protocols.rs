//! The table of protocols that a node serves on its iroh endpoint. For each protocol, it gives the name, who
//! may call it, how a caller is authenticated, and which handler serves it.
//!
//! This table is a security boundary. Three components read it:
//!
//! - The check of a caller's public key after the handshake.
//! - The screening, which rejects unknown keys during the handshake once there has been a flood of unknown
//!   callers.
//! - The server.
//!
//! # Invariants
//!
//! - A protocol that anyone may call reads one message of limited size before its caller is authenticated.
//! - Any other protocol reads nothing from a caller whose key is not allowed to use it.

use aspen_membership::recovery::notices::NOTICES_MAX_BYTES;
use aspen_membership::vouchers::VOUCHERS_MAX_BYTES;

/// Raft's messages and forwarded requests.
pub(crate) const ALPN_RAFT: &[u8] = b"aspen/raft/2";
/// Snapshots, on connections of their own.
pub(crate) const ALPN_SNAPSHOT: &[u8] = b"aspen/snapshot/2";
/// The ALPN on which clients tunnel their requests to a node's client port.
pub(crate) const ALPN_CLIENT: &[u8] = b"aspen/client/2";
/// New nodes that present a join ticket.
pub(crate) const ALPN_JOIN: &[u8] = b"aspen/join/2";
/// The ALPN for callers that have found this node by its host name, and authenticate with the cluster secret.
pub(crate) const ALPN_NAME: &[u8] = b"aspen/name/1";
/// The ALPN on which a machine applies for a node ID, identified by its public key.
pub(crate) const ALPN_APPLY: &[u8] = b"aspen/apply/1";
/// The ALPN on which a member proves its membership to a member that does not know it. The proof is a set of
/// vouchers: member lists that other members have signed.
pub(crate) const ALPN_VOUCHER: &[u8] = b"aspen/voucher/1";
/// The ALPN on which nodes tell each other about runs of `aspen-node recover`. Current members use it, and so
/// do members that a recovery has removed.
pub(crate) const ALPN_RECOVERY: &[u8] = b"aspen/recovery/1";
/// The control plane's `ractor_cluster` sessions between members.
pub(crate) const ALPN_ACTOR: &[u8] = b"aspen/actor/2";

/// Size limit of a request to join a cluster or to apply for a node ID. Such a request holds a secret and
/// some addresses.
pub(crate) const JOIN_REQUEST_MAX_BYTES: u64 = 4 * 1024;

/// Size limit of a request on `ALPN_NAME`. The largest request has the caller's host name, and one public key
/// for each other host name in the cluster.
pub(crate) const NAME_REQUEST_MAX_BYTES: u64 = 4 * 1024;

/// Size limit of the hello, the first message that a tunnel client sends.
pub(crate) const CLIENT_HELLO_MAX_BYTES: u64 = 256;

/// Size limit of a message on `ALPN_RECOVERY`, on which nodes report runs of `aspen-node recover`. It
/// leaves space for the sender's introduction.
pub(crate) const STATEMENT_MAX_BYTES: u64 = NOTICES_MAX_BYTES + 2 * 1024;

/// One protocol of the peer port.
#[derive(Debug)]
pub(crate) struct Protocol {
    /// Its ALPN.
    pub name: &'static [u8],
    pub callers: Callers,
    /// The largest message that is read from a caller that is not admitted.
    pub unadmitted_max_bytes: u64,
    pub proof: Proof,
    pub handler: Handler,
}

/// Which callers may use a protocol. The caller's key is checked after the handshake, and the connection is
/// closed if the key does not qualify.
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
    /// The caller's key must be admitted, and its opening hello message must be accepted.
    KeyAndHello,
    /// The caller's key must belong to an admitted client, or the caller must present a client ticket.
    ClientKeyOrTicket,
    JoinTicket,
    ClusterSecret,
    /// The caller's public key must be listed in the settings, or belong to a former member. A join ticket is
    /// normally accepted too. It is not accepted after a flood of unknown callers, because the node then
    /// rejects unknown keys during the handshake.
    MachineKey,
    /// The caller must present vouchers (signed member lists) that show it to be a member.
    Vouchers,
    /// The caller must send a statement: its report of runs of `aspen-node recover`. The statement's author
    /// must be a current or past member, or be listed in the settings. The author is the signer, or the
    /// caller itself if the statement is unsigned.
    SignedStatement,
}

/// The handler that serves a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Handler {
    /// Serves the RPCs between nodes, once the caller's hello message is accepted.
    Rpc,
    /// Hands the connection to the control plane, once the caller's hello message is accepted.
    Control,
    Tunnel,
    Join,
    Name,
    Apply,
    Vouchers,
    Recovery,
}

/// All protocols that this node serves.
pub(crate) static PROTOCOLS: [Protocol; 9] = [
    Protocol {
        name: ALPN_RAFT,
        callers: Callers::MembersAndDeclaredPeers,
        unadmitted_max_bytes: 0,
        proof: Proof::KeyAndHello,
        handler: Handler::Rpc,
    },
    Protocol {
        name: ALPN_SNAPSHOT,
        callers: Callers::MembersAndDeclaredPeers,
        unadmitted_max_bytes: 0,
        proof: Proof::KeyAndHello,
        handler: Handler::Rpc,
    },
    Protocol {
        name: ALPN_CLIENT,
        callers: Callers::Anyone,
        unadmitted_max_bytes: CLIENT_HELLO_MAX_BYTES,
        proof: Proof::ClientKeyOrTicket,
        handler: Handler::Tunnel,
    },
    Protocol {
        name: ALPN_JOIN,
        callers: Callers::Anyone,
        unadmitted_max_bytes: JOIN_REQUEST_MAX_BYTES,
        proof: Proof::JoinTicket,
        handler: Handler::Join,
    },
    Protocol {
        name: ALPN_NAME,
        callers: Callers::Anyone,
        unadmitted_max_bytes: NAME_REQUEST_MAX_BYTES,
        proof: Proof::ClusterSecret,
        handler: Handler::Name,
    },
    Protocol {
        name: ALPN_APPLY,
        callers: Callers::Anyone,
        unadmitted_max_bytes: JOIN_REQUEST_MAX_BYTES,
        proof: Proof::MachineKey,
        handler: Handler::Apply,
    },
    Protocol {
        name: ALPN_VOUCHER,
        callers: Callers::Anyone,
        unadmitted_max_bytes: VOUCHERS_MAX_BYTES,
        proof: Proof::Vouchers,
        handler: Handler::Vouchers,
    },
    Protocol {
        name: ALPN_RECOVERY,
        callers: Callers::Anyone,
        unadmitted_max_bytes: STATEMENT_MAX_BYTES,
        proof: Proof::SignedStatement,
        handler: Handler::Recovery,
    },
    Protocol {
        name: ALPN_ACTOR,
        callers: Callers::Members,
        unadmitted_max_bytes: 0,
        proof: Proof::KeyAndHello,
        handler: Handler::Control,
    },
];

impl Protocol {
    /// Returns the protocol of an incoming connection. The handshake accepts only ALPNs in the table. As a
    /// safe fallback, any other ALPN is treated as Raft's protocol, which admits no unknown key.
    pub(crate) fn accepted(alpn: &[u8]) -> &'static Self {
        let named = |name: &[u8]| PROTOCOLS.iter().find(|protocol| protocol.name == name);
        named(alpn).or_else(|| named(ALPN_RAFT)).expect("the table has Raft's protocol")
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
        ];
        assert_eq!(rows.collect::<Vec<_>>(), expected);
        assert_eq!(Protocol::accepted(b"aspen/other/1").callers, Callers::MembersAndDeclaredPeers);
    }
}
