//! Certificate pinning: trusts a node only if it presents the certificate that is stored in a given file. The
//! node must still prove that it has the private key.

use std::path::{Path, PathBuf};

use rustls::Error;
use rustls::client::danger::{ServerCertVerified, ServerCertVerifier};
use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};

use super::{TlsFileError, possession, provider, read_certificates};

#[derive(Debug)]
pub(super) struct PinnedCertificate {
    path: PathBuf,
    certificate: CertificateDer<'static>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl PinnedCertificate {
    pub fn read(path: &Path) -> Result<Self, TlsFileError> {
        let algorithms = provider().signature_verification_algorithms;
        Ok(Self { path: path.to_owned(), certificate: read_certificates(path)?.swap_remove(0), algorithms })
    }
}

impl ServerCertVerifier for PinnedCertificate {
    fn verify_server_cert(
        &self,
        shown: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        // On a mismatch, read the file again. The node's certificate may have been renewed during a
        // long-running watch or lock.
        if *shown == self.certificate || Self::read(&self.path).is_ok_and(|now| *shown == now.certificate) {
            return Ok(ServerCertVerified::assertion());
        }
        Err(Error::General(format!("the node's certificate is not the one in {}", self.path.display())))
    }

    possession::signature_methods!();
}
