//! What a certificate may be used for, where webpki leaves that to its caller.

use std::time::Duration;

use rustls::pki_types::UnixTime;
use webpki::{Error, ExtendedKeyUsageValidator, KeyPurposeIdIter, KeyUsage, RequiredEkuNotFoundContext};
use x509_parser::extensions::{ParsedExtension, X509Extension};
use x509_parser::parse_x509_certificate;
use x509_parser::x509::X509Version;

/// The OID of anyExtendedKeyUsage.
const ANY_PURPOSE: [usize; 5] = [2, 5, 29, 37, 0];

/// The end of a connection that shows a certificate.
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

/// Whether a certificate may sign others (RFC 5280, 4.2.1.9). Version 1 cannot say so, and counts if it is its own issuer,
/// as in OpenSSL.
pub(super) fn is_ca(certificate: &[u8]) -> bool {
    let Ok((_, certificate)) = parse_x509_certificate(certificate) else { return false };
    if certificate.version() == X509Version::V1 {
        return certificate.subject().as_raw() == certificate.issuer().as_raw();
    }
    matches!(certificate.basic_constraints(), Ok(Some(constraints)) if constraints.value.ca)
        && certificate.key_usage().is_ok_and(|usage| usage.is_none_or(|usage| usage.value.key_cert_sign()))
}

/// Checks a certificate that is trusted without a chain.
pub(super) fn check_listed(certificate: &[u8], time: UnixTime, purpose: Purpose) -> Result<(), Error> {
    let (_, certificate) = parse_x509_certificate(certificate).map_err(|_| Error::BadDer)?;
    let usage = certificate.extended_key_usage().map_err(|_| Error::BadDer)?;
    let has_purpose = usage.is_none_or(|usage| match purpose {
        Purpose::Server => usage.value.any || usage.value.server_auth,
        Purpose::Client => usage.value.any || usage.value.client_auth,
    });
    let validity = certificate.validity();
    let [not_before, not_after] = [validity.not_before, validity.not_after]
        .map(|at| UnixTime::since_unix_epoch(Duration::from_secs(at.timestamp().try_into().unwrap_or(0))));
    if time < not_before {
        Err(Error::CertNotValidYet { time, not_before })
    } else if time > not_after {
        Err(Error::CertExpired { time, not_after })
    } else if !has_purpose {
        let missing = RequiredEkuNotFoundContext { required: purpose.usage(), present: Vec::new() };
        Err(Error::RequiredEkuNotFoundContext(missing))
    } else if certificate.extensions().iter().any(|extension| extension.critical && !is_known(extension)) {
        Err(Error::UnsupportedCriticalExtension)
    } else {
        Ok(())
    }
}

/// Whether webpki knows an extension, or it lists policies. Like etcd, Aspen accepts any policy.
fn is_known(extension: &X509Extension<'_>) -> bool {
    matches!(
        extension.parsed_extension(),
        ParsedExtension::BasicConstraints(_)
            | ParsedExtension::CertificatePolicies(_)
            | ParsedExtension::CRLDistributionPoints(_)
            | ParsedExtension::ExtendedKeyUsage(_)
            | ParsedExtension::KeyUsage(_)
            | ParsedExtension::NameConstraints(_)
            | ParsedExtension::SubjectAlternativeName(_)
    )
}
