//! What a member tells another member's doctor about its settings. Unlike a member's report, it never reaches
//! a client.

use std::net::IpAddr;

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
    /// Whether the member has `bootstrap = "manual"`. It is present only with `initial_cluster`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub is_manual: Option<bool>,
    /// Present if the member is behind NAT, unless `initial_cluster` gives it a name for every member.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub nat: Option<BehindNat>,
}

/// How a member behind NAT finds the others.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct BehindNat {
    /// The addresses of the member's own interfaces. A path to one of them does not pass its router.
    pub local_ips: Vec<IpAddr>,
    /// The nodes for which the member's setting `peers` has a host name that gives their present address.
    pub named: Vec<PublicKey>,
    /// The IP addresses in that setting, which the operator thereby calls fixed.
    pub fixed_ips: Vec<IpAddr>,
}
