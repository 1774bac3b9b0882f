//! What a member tells another member's doctor about its settings. Unlike a member's report, it never reaches
//! a client.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use aspen_model::PublicKey;
use serde::{Deserialize, Serialize};

/// The settings of a member that the doctor compares with those of the others. A secret is represented by its
/// fingerprint, which is sixteen bits of a hash. The JSON must stay stable.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Setup {
    /// The lines of the cluster secret. The member uses the first one, and accepts all.
    pub secrets: Vec<u16>,
    /// While the cluster secret has two lines, the one that the member had before, if it remembers that.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub old_secret: Option<u16>,
    /// The node tokens that the member accepts.
    pub tokens: Vec<u16>,
    /// Whether the member's CA is derived from its cluster secret.
    pub auto_tls: bool,
    /// A hash of each CA in the member's `client_ca`. It is empty without that setting.
    pub client_cas: BTreeSet<u32>,
    /// Present if the member is behind NAT or on a home's IPv6 prefix, unless `initial_cluster` gives it a
    /// name for every member.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub nat: Option<BehindNat>,
}

/// The line of a member behind a router, and how that member finds the others.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct BehindNat {
    /// The addresses of the member's own interfaces that outlast a reconnect of its router.
    pub local_ips: Vec<IpAddr>,
    /// The member's IPv6 addresses whose prefix can change.
    pub changing_ips: Vec<IpAddr>,
    /// Whether the others see the member's packets arrive only from other ports than its own.
    pub changes_port: bool,
    /// The addresses at which the member can find the others.
    pub contacts: Vec<Contact>,
}

/// An address at which a node answers a probe, or one that it announces and that the setting `peers` gives
/// for it, itself or through a host name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Contact {
    /// The node's key.
    pub key: PublicKey,
    /// The address from the setting, or a private one that the node announces.
    pub addr: SocketAddr,
    /// Whether the node announces this address with this port, so that its own packets come from there.
    pub is_announced: bool,
    /// Whether the node answers there although it has sent nothing first, as through a forwarded port.
    pub is_open: bool,
}
