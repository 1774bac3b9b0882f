//! Turns webpki's reasons for refusing a certificate into errors that tell the operator how to fix the
//! problem.

use std::sync::Arc;

use rustls::{CertificateError, OtherError};
use webpki::Error;

use super::usage::{Purpose, check_dates, parse};

/// Maximum number of characters that an error quotes from a certificate's subject. It is limited because an
/// unauthenticated client chooses that text.
const SUBJECT_MAX_CHARS: usize = 200;

#[derive(Debug, thiserror::Error)]
#[error("the certificate '{subject}' is refused ({cause}): {advice}")]
struct Refused {
    subject: String,
    cause: Error,
    advice: &'static str,
}

/// Converts webpki's reason for refusing `certificate` into a rustls error. The variant chosen determines
/// which TLS alert rustls sends to the peer.
pub(super) fn of(cause: Error, certificate: &[u8], purpose: Purpose) -> rustls::Error {
    let parsed = parse(certificate).ok();
    // Use rustls's date errors only if this certificate's own dates are wrong. If its CA's dates are wrong,
    // those errors would blame the wrong certificate.
    let is_valid_at = |time| parsed.as_ref().is_some_and(|parsed| check_dates(parsed, time).is_ok());
    let error = match cause {
        Error::UnknownIssuer => CertificateError::UnknownIssuer,
        Error::InvalidSignatureForPublicKey => CertificateError::BadSignature,
        Error::CertExpired { time, not_after } if !is_valid_at(time) => {
            CertificateError::ExpiredContext { time, not_after }
        }
        Error::CertNotValidYet { time, not_before } if !is_valid_at(time) => {
            CertificateError::NotValidYetContext { time, not_before }
        }
        cause => {
            let subject = parsed.as_ref().map(|parsed| parsed.subject().to_string());
            let subject = subject.unwrap_or_default().chars().take(SUBJECT_MAX_CHARS).collect();
            let refused = OtherError(Arc::new(Refused { subject, advice: advice(&cause, purpose), cause }));
            match purpose {
                // Avoid `CertificateError::Other`, which rustls would print with `Debug`.
                Purpose::Server => return refused.into(),
                Purpose::Client => CertificateError::Other(refused),
            }
        }
    };
    error.into()
}

fn advice(cause: &Error, purpose: Purpose) -> &'static str {
    match (cause, purpose) {
        (Error::CertExpired { .. } | Error::CertNotValidYet { .. }, _) => {
            "a CA of its chain, or the one in the CA file, has expired or is not valid yet. Renew that CA, or correct this machine's clock"
        }
        (Error::PathLenConstraintViolated, _) => {
            "its chain has more intermediate CAs than the pathlen of a CA allows. Have it signed by a CA further up"
        }
        (Error::MaximumPathDepthExceeded, _) => {
            "its chain has more than six intermediate CAs. Add one of them to the CA file"
        }
        (Error::NameConstraintViolation, _) => {
            "a CA of its chain does not permit one of its names, or constrains email addresses, URIs or directory names, which Aspen cannot check. Issue it again with other names, or add the certificate itself to the CA file"
        }
        (Error::UnsupportedCertVersion, Purpose::Client) => {
            "it is X.509 version 1. Add the certificate itself to the CA file, or issue it again with basicConstraints=CA:FALSE"
        }
        (Error::UnsupportedCertVersion, Purpose::Server) => {
            "it is X.509 version 1, which names no host. Issue it again with a subjectAltName"
        }
        (Error::CaUsedAsEndEntity, _) => {
            "it is marked CA:TRUE. Issue it again with basicConstraints=CA:FALSE, or add the certificate itself to the CA file"
        }
        (Error::UnsupportedCriticalExtension, Purpose::Client) => {
            "it or a CA of its chain has an unsupported critical extension. If that is certificatePolicies, add that certificate itself to the CA file. Otherwise issue it again without `critical`"
        }
        (Error::UnsupportedCriticalExtension, Purpose::Server) => {
            "it or a CA of its chain has an unsupported critical extension, such as certificatePolicies. Issue it again without `critical`"
        }
        (Error::EndEntityUsedAsCa, _) => {
            "its issuer is not a CA. Have it signed by a certificate with CA:TRUE and keyCertSign, or add the certificate itself to the CA file"
        }
        (Error::RequiredEkuNotFoundContext(_), Purpose::Client) => {
            "it or a CA of its chain is not meant for clients. Issue that one again with extendedKeyUsage=clientAuth"
        }
        (Error::RequiredEkuNotFoundContext(_), Purpose::Server) => {
            "it or a CA of its chain is not meant for servers. Issue that one again with extendedKeyUsage=serverAuth"
        }
        _ => "examine it with `openssl verify`, and issue it again",
    }
}
