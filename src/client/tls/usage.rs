//! Certificate checks that webpki leaves to its caller: CA status, dates, purposes, path length and critical
//! extensions.

use std::time::Duration;

use rustls::pki_types::UnixTime;
use webpki::{Error, ExtendedKeyUsageValidator, KeyPurposeIdIter, KeyUsage, RequiredEkuNotFoundContext};
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::{GeneralName, ParsedExtension, X509Extension};
use x509_parser::parse_x509_certificate;
use x509_parser::x509::X509Version;

/// The OID of anyExtendedKeyUsage.
const ANY_PURPOSE: [usize; 5] = [2, 5, 29, 37, 0];

/// Which end of a connection, client or server, presents a certificate.
#[derive(Clone, Copy)]
pub(super) enum Purpose {
    Server,
    Client,
}

impl Purpose {
    fn usage(self) -> KeyUsage {
        match self {
            Self::Server => KeyUsage::server_auth(),
            Self::Client => KeyUsage::client_auth(),
        }
    }
}

impl ExtendedKeyUsageValidator for Purpose {
    fn validate(&self, purposes: KeyPurposeIdIter<'_, '_>) -> Result<(), Error> {
        match self.usage().validate(purposes) {
            Err(Error::RequiredEkuNotFoundContext(found))
                if found.present.iter().any(|oid| *oid == ANY_PURPOSE) =>
            {
                Ok(())
            }
            result => result,
        }
    }
}

/// Whether a certificate may sign others (RFC 5280, 4.2.1.9). An X.509 version 1 certificate has no field for
/// that, and counts as a CA if it is its own issuer, as in OpenSSL.
pub(super) fn is_ca(certificate: &[u8]) -> bool {
    let Ok(certificate) = parse(certificate) else { return false };
    if certificate.version() == X509Version::V1 {
        return certificate.subject().as_raw() == certificate.issuer().as_raw();
    }
    matches!(certificate.basic_constraints(), Ok(Some(constraints)) if constraints.value.ca)
        && certificate.key_usage().is_ok_and(|usage| usage.is_none_or(|usage| usage.value.key_cert_sign()))
}

/// Checks the dates, purpose, path length limit and critical extensions of a certificate from the trusted CA
/// file. That certificate is either the peer's own or the root of the peer's chain. `intermediates_count` is
/// the number of intermediate CAs in the chain.
pub(super) fn check_listed(
    certificate: &[u8],
    intermediates_count: usize,
    time: UnixTime,
    purpose: Purpose,
) -> Result<(), Error> {
    let certificate = parse(certificate)?;
    check_dates(&certificate, time)?;
    let usage = certificate.extended_key_usage().map_err(|_| Error::BadDer)?;
    let has_purpose = usage.is_none_or(|usage| match purpose {
        Purpose::Server => usage.value.any || usage.value.server_auth,
        Purpose::Client => usage.value.any || usage.value.client_auth,
    });
    if !has_purpose {
        let missing = RequiredEkuNotFoundContext { required: purpose.usage(), present: Vec::new() };
        return Err(Error::RequiredEkuNotFoundContext(missing));
    }
    let constraints = certificate.basic_constraints().map_err(|_| Error::BadDer)?;
    let path_length = constraints.and_then(|constraints| constraints.value.path_len_constraint);
    if path_length.is_some_and(|max| intermediates_count > max as usize) {
        return Err(Error::PathLenConstraintViolated);
    }
    check_extensions(&certificate)
}

pub(super) fn parse(certificate: &[u8]) -> Result<X509Certificate<'_>, Error> {
    parse_x509_certificate(certificate).map(|(_, parsed)| parsed).map_err(|_| Error::BadDer)
}

pub(super) fn check_dates(certificate: &X509Certificate<'_>, time: UnixTime) -> Result<(), Error> {
    let validity = certificate.validity();
    let [not_before, not_after] = [validity.not_before, validity.not_after]
        .map(|at| UnixTime::since_unix_epoch(Duration::from_secs(at.timestamp().try_into().unwrap_or(0))));
    if time < not_before {
        Err(Error::CertNotValidYet { time, not_before })
    } else if time > not_after {
        Err(Error::CertExpired { time, not_after })
    } else {
        Ok(())
    }
}

/// Fails if the certificate has an unsupported critical extension. The supported extensions are the same as
/// in etcd.
pub(super) fn check_extensions(certificate: &X509Certificate<'_>) -> Result<(), Error> {
    let are_known =
        certificate.extensions().iter().all(|extension| !extension.critical || is_known(extension));
    if are_known { Ok(()) } else { Err(Error::UnsupportedCriticalExtension) }
}

fn is_known(extension: &X509Extension<'_>) -> bool {
    match extension.parsed_extension() {
        ParsedExtension::SubjectAlternativeName(names) => names.general_names.iter().any(is_known_name),
        ParsedExtension::NameConstraints(names) => {
            let mut subtrees = names.permitted_subtrees.iter().chain(&names.excluded_subtrees).flatten();
            subtrees.all(|subtree| is_known_name(&subtree.base))
        }
        ParsedExtension::BasicConstraints(_)
        | ParsedExtension::CRLDistributionPoints(_)
        | ParsedExtension::ExtendedKeyUsage(_)
        | ParsedExtension::KeyUsage(_) => true,
        // Accept policy extensions, because etcd ignores them in a certificate from the trusted CA file. In
        // any other certificate, webpki refuses them if they are critical.
        ParsedExtension::CertificatePolicies(_)
        | ParsedExtension::InhibitAnyPolicy(_)
        | ParsedExtension::PolicyConstraints(_)
        | ParsedExtension::PolicyMappings(_) => true,
        _ => false,
    }
}

fn is_known_name(name: &GeneralName<'_>) -> bool {
    matches!(
        name,
        GeneralName::DNSName(_)
            | GeneralName::IPAddress(_)
            | GeneralName::RFC822Name(_)
            | GeneralName::URI(_)
    )
}
