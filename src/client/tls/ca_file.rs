//! Trusts a file of CAs as etcd does: the certificates that they have signed, and those in the file itself.
//!
//! rustls verifies every chain, name and signature. A certificate that the file lists needs no chain.
//!
//! # Invariants
//! * A listed certificate is still held to its dates, its purposes and its names.
//! * One that is marked `CA:FALSE` vouches for no other.

use std::path::Path;
use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{self, WebPkiSupportedAlgorithms};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, RootCertStore, SignatureScheme,
};
use x509_parser::extensions::ExtendedKeyUsage;
use x509_parser::parse_x509_certificate;

use super::{TlsFileError, provider, read_certificates};

/// Verifies the certificates of servers or of clients against a PEM file.
#[derive(Debug)]
pub struct CaFile {
    listed: Vec<CertificateDer<'static>>,
    subjects: Vec<DistinguishedName>,
    issuers: Arc<RootCertStore>,
    /// Absent if there are no issuers.
    client_chains: Option<Arc<dyn ClientCertVerifier>>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl CaFile {
    /// Reads the file. It blocks.
    ///
    /// # Errors
    /// If the file cannot be read, or a certificate in it is malformed.
    pub fn read(path: &Path) -> Result<Self, TlsFileError> {
        let listed = read_certificates(path)?;
        let (mut issuers, mut leaves) = (RootCertStore::empty(), RootCertStore::empty());
        for certificate in &listed {
            let store = if is_marked_as_leaf(certificate) { &mut leaves } else { &mut issuers };
            store.add(certificate.clone()).map_err(|error| TlsFileError::new(path, error))?;
        }
        let (issuers, provider) = (Arc::new(issuers), provider());
        Ok(Self {
            listed,
            subjects: [issuers.subjects(), leaves.subjects()].concat(),
            algorithms: provider.signature_verification_algorithms,
            client_chains: WebPkiClientVerifier::builder_with_provider(issuers.clone(), provider)
                .build()
                .ok(),
            issuers,
        })
    }

    /// The certificates in the file.
    pub fn certificates(&self) -> &[CertificateDer<'_>] {
        &self.listed
    }
}

fn is_marked_as_leaf(certificate: &[u8]) -> bool {
    parse_x509_certificate(certificate).is_ok_and(|(_, certificate)| {
        matches!(certificate.basic_constraints(), Ok(Some(constraints)) if !constraints.value.ca)
    })
}

fn check_listed(
    certificate: &[u8],
    now: UnixTime,
    has_purpose: fn(&ExtendedKeyUsage<'_>) -> bool,
) -> Result<(), CertificateError> {
    let (_, certificate) = parse_x509_certificate(certificate).map_err(|_| CertificateError::BadEncoding)?;
    let usage = certificate.extended_key_usage().map_err(|_| CertificateError::BadEncoding)?;
    let (validity, now_s) = (certificate.validity(), now.as_secs().cast_signed());
    if now_s < validity.not_before.timestamp() {
        Err(CertificateError::NotValidYet)
    } else if now_s > validity.not_after.timestamp() {
        Err(CertificateError::Expired)
    } else if usage.is_some_and(|usage| !usage.value.any && !has_purpose(usage.value)) {
        Err(CertificateError::InvalidPurpose)
    } else {
        Ok(())
    }
}

impl ServerCertVerifier for CaFile {
    fn verify_server_cert(
        &self,
        shown: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let parsed = ParsedCertificate::try_from(shown)?;
        if self.certificates().contains(shown) {
            check_listed(shown, now, |usage| usage.server_auth)?;
        } else {
            let algorithms = self.algorithms.all;
            verify_server_cert_signed_by_trust_anchor(
                &parsed,
                &self.issuers,
                intermediates,
                now,
                algorithms,
            )?;
        }
        verify_server_name(&parsed, name)?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        crypto::verify_tls12_signature(message, certificate, signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        crypto::verify_tls13_signature(message, certificate, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

impl ClientCertVerifier for CaFile {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.subjects
    }

    fn verify_client_cert(
        &self,
        shown: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        if self.certificates().contains(shown) {
            check_listed(shown, now, |usage| usage.client_auth)?;
            return Ok(ClientCertVerified::assertion());
        }
        let chains = self.client_chains.as_ref().ok_or(CertificateError::UnknownIssuer)?;
        chains.verify_client_cert(shown, intermediates, now)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        crypto::verify_tls12_signature(message, certificate, signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        crypto::verify_tls13_signature(message, certificate, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
