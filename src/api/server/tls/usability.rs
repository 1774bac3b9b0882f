//! Checks the node's own certificate as a client would, for `aspen doctor`. The node cannot know which CAs
//! its clients trust, so it does not check the issuer. A certificate that cannot be parsed passes, because
//! clients may accept it.

use rustls::client::verify_server_name;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::server::ParsedCertificate;
use x509_parser::parse_x509_certificate;
use x509_parser::time::ASN1Time;

use super::Tls;

impl Tls {
    /// Returns the first certificate in `tls_cert`. A certificate that the node issues itself needs no check.
    fn certificate_from_file(&self) -> Option<CertificateDer<'static>> {
        let in_force = self.0.in_force.borrow();
        (!in_force.chain.is_empty()).then(|| in_force.certificates[0].clone())
    }

    /// Whether the node's certificate is valid for `host`, which is a DNS name or an IP address.
    pub fn is_valid_for(&self, host: &str) -> bool {
        let Some(own) = self.certificate_from_file() else { return true };
        let Ok(certificate) = ParsedCertificate::try_from(&own) else { return true };
        let name = ServerName::try_from(host.trim_matches(['[', ']', '.']));
        name.is_ok_and(|name| verify_server_name(&certificate, &name).is_ok())
    }

    /// Returns why clients refuse the node's certificate under any name, as the predicate of a sentence. An
    /// expired certificate is left to [`Self::expiring`].
    pub fn defect(&self) -> Option<String> {
        let own = self.certificate_from_file()?;
        let (_, certificate) = parse_x509_certificate(&own).ok()?;
        let start = certificate.validity().not_before;
        if ASN1Time::now() < start {
            return Some(format!("is not valid before {start}, which is in the future by the node's clock"));
        }
        let usage = certificate.extended_key_usage().ok()??.value;
        let is_for_servers = usage.server_auth || usage.any;
        (!is_for_servers).then(|| "lacks the extended key usage `serverAuth`".to_owned())
    }
}
