//! Verifies TLS certificates against the system's CAs and the built-in public CAs. Records each result, so
//! that a failed connection can be explained.

use std::io;
use std::sync::{Arc, OnceLock};

use aspen_client::tls::{CaFile, provider};
use iroh_relay::tls::CaTlsConfig;
use rustls::client::Resumption;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{ClientConfig, DigitallySignedStruct, Error, SignatureScheme};
use webpki_root_certs::TLS_SERVER_ROOT_CERTS;

use super::failures::{Failures, Step};
use crate::network::cause::Cause;

#[derive(Debug)]
pub(super) struct SystemTrust {
    /// The certificate verifier with the trusted CAs. It is loaded only when needed, because reading the CAs
    /// opens hundreds of files, and a node without relays never needs them.
    verifier: OnceLock<CaFile>,
    failures: Failures,
}

impl SystemTrust {
    pub(super) fn new(failures: Failures) -> Arc<Self> {
        Arc::new(Self { verifier: OnceLock::new(), failures })
    }

    /// Reads the CAs now, on a thread that may block. Otherwise the first TLS handshake would read them, and
    /// block a thread that also serves health probes.
    pub(super) async fn load(self: &Arc<Self>) -> io::Result<()> {
        let trust = self.clone();
        Ok(tokio::task::spawn_blocking(move || _ = trust.verifier()).await?)
    }

    pub(super) fn for_iroh(self: &Arc<Self>) -> CaTlsConfig {
        let verifier: Arc<dyn ServerCertVerifier> = self.clone();
        CaTlsConfig::custom_server_cert_verifier(Arc::new(move |_| Ok(verifier.clone())))
    }

    pub(super) fn client_config(self: &Arc<Self>) -> ClientConfig {
        let mut config = self.for_iroh().client_config(provider()).expect("the verifier exists already");
        // Never resume a TLS session, because a resumed session would still work after the server's
        // certificate has expired.
        config.resumption = Resumption::disabled();
        config
    }

    fn verifier(&self) -> &CaFile {
        self.verifier.get_or_init(|| {
            let mut cas = CaFile::of_system();
            cas.extend(TLS_SERVER_ROOT_CERTS.iter().cloned());
            cas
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_public_cas_are_trusted_beside_those_of_the_system() {
        let trust = SystemTrust::new(Failures::default());
        let (all, of_system) =
            (trust.verifier().certificates().len(), CaFile::of_system().certificates().len());
        assert_eq!(all, of_system + TLS_SERVER_ROOT_CERTS.len());
    }
}
