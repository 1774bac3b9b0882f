//! Finds out whether clients would refuse the certificate in `tls_cert`, for example because it is another
//! machine's.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use aspen_api::Tls;
use aspen_api::client_url::ClientUrl;
use aspen_model::Severity;
use aspen_model::status::Finding;
use aspen_raft::backend::ClusterController;
use aspen_service::members::RaftCluster;

/// Compares the node's certificate with the hosts at which clients reach the node.
#[derive(Clone)]
pub(super) struct CertificateCheck {
    pub tls: Tls,
    pub advertised: Vec<ClientUrl>,
    /// The IP address in `http_addr`.
    pub listens_on: IpAddr,
    pub cluster: Arc<RaftCluster>,
}

impl CertificateCheck {
    pub fn finding(&self, node: &str) -> Option<Finding> {
        let (severity, problem) = match self.tls.defect() {
            Some(defect) => (Severity::Critical, defect),
            None if self.advertised.is_empty() => self.missing_addresses()?,
            None => self.missing_advertised_hosts()?,
        };
        let message = format!("the TLS certificate of node {node} {problem}, so clients refuse it");
        let action = "put a valid server certificate for that machine into tls_cert and tls_key. The node reloads them without a restart. If clients reach it under another name, set that in advertise_client_urls";
        Some(Finding::new(severity, "certificate_unusable", message, action))
    }

    fn missing_advertised_hosts(&self) -> Option<(Severity, String)> {
        let hosts = self.advertised.iter().filter_map(ClientUrl::tls_host);
        let missing: Vec<&str> = hosts.filter(|host| !self.tls.is_valid_for(host)).collect();
        let severity =
            if missing.len() == self.advertised.len() { Severity::Critical } else { Severity::Warning };
        (!missing.is_empty())
            .then(|| (severity, format!("does not name the advertised host {}", missing.join(" or "))))
    }

    /// Checks a node that advertises no URL. Its clients may use a name that it does not know, so this only
    /// warns.
    fn missing_addresses(&self) -> Option<(Severity, String)> {
        let status = self.cluster.status();
        let own = status.members.into_iter().find(|member| member.node_id == status.node_id)?;
        let hosts = likely_hosts(self.listens_on, &own.addresses, own.name)?;
        let is_named = hosts.iter().any(|host| self.tls.is_valid_for(host));
        (!is_named).then(|| (Severity::Warning, format!("does not name {}", hosts.join(" or "))))
    }
}

/// Returns the hosts at which clients probably reach a member, or `None` if it serves only its own machine.
fn likely_hosts(listens_on: IpAddr, addresses: &[SocketAddr], name: Option<String>) -> Option<Vec<String>> {
    let mut ips = if listens_on.is_unspecified() {
        addresses.iter().map(SocketAddr::ip).collect()
    } else {
        vec![listens_on]
    };
    ips.retain(|ip| !ip.is_loopback());
    let mut hosts: Vec<String> = ips.iter().map(IpAddr::to_string).collect();
    // A member's name ends with its peer port, unless that is the default one.
    let host = name.map(|name| match name.rsplit_once(':') {
        Some((host, _)) if !name.ends_with(']') => host.to_owned(),
        _ => name.clone(),
    });
    hosts.extend(host);
    hosts.sort();
    hosts.dedup();
    (!ips.is_empty()).then_some(hosts)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_is_reached_by_its_name_or_an_address_other_than_loopback() {
        let addresses = ["127.0.0.1:1", "192.0.2.1:1"].map(|text| text.parse().unwrap());
        let hosts = |ip: &str| likely_hosts(ip.parse().unwrap(), &addresses, Some("paris:4701".to_owned()));
        assert_eq!(hosts("0.0.0.0").unwrap(), ["192.0.2.1", "paris"]);
        assert_eq!(hosts("192.0.2.2").unwrap(), ["192.0.2.2", "paris"]);
        assert_eq!(hosts("127.0.0.1"), None);
    }
}
