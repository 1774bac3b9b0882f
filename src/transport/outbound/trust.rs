//! Verifies certificates against the system's CAs and the public ones that iroh embeds, and notes each result.

use std::sync::{Arc, OnceLock};

use aspen_client::tls::provider;
use iroh_relay::tls::CaTlsConfig;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{ClientConfig, DigitallySignedStruct, Error, SignatureScheme};

use super::failures::{Failures, Step};
use crate::cause::Cause;

#[derive(Debug)]
pub(super) struct SystemTrust {
    /// Most nodes never need it, and reading the CAs opens hundreds of files.
    verifier: OnceLock<Arc<dyn ServerCertVerifier>>,
    failures: Failures,
}

impl SystemTrust {
    pub(super) fn new(failures: Failures) -> Arc<Self> {
        Arc::new(Self { verifier: OnceLock::new(), failures })
    }

    pub(super) fn for_iroh(self: &Arc<Self>) -> CaTlsConfig {
        let verifier: Arc<dyn ServerCertVerifier> = self.clone();
        CaTlsConfig::custom_server_cert_verifier(Arc::new(move |_| Ok(verifier.clone())))
    }

    pub(super) fn client_config(self: &Arc<Self>) -> ClientConfig {
        self.for_iroh().client_config(provider()).expect("the verifier exists already")
    }

    fn verifier(&self) -> &Arc<dyn ServerCertVerifier> {
        self.verifier.get_or_init(|| {
            let system = rustls_native_certs::load_native_certs();
            if let Some(error) = system.errors.first() {
                tracing::warn!(
                    "cannot read all CA certificates of the system: {error}. Check SSL_CERT_FILE and SSL_CERT_DIR"
                );
            }
            let roots = CaTlsConfig::embedded().with_extra_roots(system.certs);
            roots.server_cert_verifier(provider()).expect("iroh embeds at least one CA")
        })
    }
}

impl ServerCertVerifier for SystemTrust {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let result = self.verifier().verify_server_cert(certificate, intermediates, name, ocsp_response, now);
        let host = name.to_str();
        let cause = result.as_ref().err().map(|error| Cause::certificate(&host, error));
        self.failures.note(&host, Step::Certificate, cause);
        result
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.verifier().verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.verifier().verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.verifier().supported_verify_schemes()
    }
}
