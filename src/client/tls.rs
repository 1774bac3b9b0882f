//! Connections to nodes, with TLS where an address begins with `https://`.

#[cfg(feature = "aws-lc")]
mod aws_lc;
mod ca_file;
#[doc(hidden)]
pub mod cipher_order;
mod pem;
mod pinned;
mod possession;
mod refusal;
mod usage;

use std::error::Error;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use hyper_rustls::{HttpsConnector, MaybeHttpsStream};
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioIo;
use rustls::client::Resumption;
use rustls::client::danger::ServerCertVerifier;
use rustls::crypto::{CryptoProvider, ring};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{AlertDescription, ClientConfig};
use tokio::net::TcpStream;
use tower::ServiceExt;

pub use self::ca_file::CaFile;
use self::pinned::PinnedCertificate;
pub use self::possession::identity;
use crate::Address;
pub use crate::resolver::RotatingResolver;

/// Timeout for connecting to one address. After this long, trying the next address is more promising than
/// waiting.
pub(crate) const CONNECT_TIMEOUT_MS: u64 = 2_000;

/// The alerts with which a node refuses the client's certificate.
const REFUSAL_ALERTS: [AlertDescription; 7] = [
    AlertDescription::BadCertificate,
    AlertDescription::CertificateExpired,
    AlertDescription::CertificateRequired,
    AlertDescription::CertificateUnknown,
    AlertDescription::DecryptError,
    AlertDescription::UnknownCA,
    AlertDescription::UnsupportedCertificate,
];

/// Returns the TLS cryptography provider. Both this client and the node's client port use it.
pub fn provider() -> Arc<CryptoProvider> {
    #[allow(deprecated, reason = "ring lacks post-quantum algorithms, but iroh uses it too")]
    let provider = ring::default_provider();
    #[cfg(feature = "aws-lc")]
    let provider = aws_lc::extend(provider);
    Arc::new(cipher_order::for_this_cpu(provider))
}

/// The PEM files of a client.
#[derive(Clone, Debug, Default)]
pub struct TlsFiles {
    /// The file of the CAs that sign the nodes' certificates. Without it, the system's CAs are trusted.
    pub authorities: Option<PathBuf>,
    /// The paths of the client's certificate and private key, for nodes that require a client certificate.
    pub identity: Option<(PathBuf, PathBuf)>,
}

/// The error for a certificate, key or CA file that cannot be used for TLS.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{} cannot be used for TLS: {reason}", crate::printable::secret_path(path))]
pub struct TlsFileError {
    path: PathBuf,
    reason: String,
}

impl TlsFileError {
    /// Creates an error which says that the file at `path` cannot be used for TLS, because of `reason`.
    pub fn new(path: &Path, reason: impl ToString) -> Self {
        Self { path: path.to_owned(), reason: reason.to_string() }
    }

    /// The error for a certificate and a private key that rustls refuses as a pair.
    pub fn of_pair(certificate: &Path, key: &Path, error: &rustls::Error) -> Self {
        if matches!(error, rustls::Error::InvalidCertificate(_)) {
            return Self::new(certificate, format!("it is not a valid X.509 certificate ({error})"));
        }
        if matches!(error, rustls::Error::General(_)) {
            return Self::new(
                key,
                "the key is malformed or of an unsupported kind. Use ECDSA with P-256, Ed25519, or RSA with 2,048 bits or more",
            );
        }
        Self::new(key, format!("it is not a key for the certificate in {} ({error})", certificate.display()))
    }

    /// The error for a malformed certificate. `before` is the number of certificates that precede it in the
    /// file.
    fn of_entry(path: &Path, before: usize) -> Self {
        Self::new(path, format!("its certificate number {} is truncated or malformed", before + 1))
    }

    /// The error for a file that lacks the `expected` item in PEM format.
    fn of_pem(path: &Path, expected: &str) -> Self {
        Self::new(path, format!("it contains no {expected} in PEM format"))
    }
}

/// Reads all certificates from a PEM file. The result is never empty.
///
/// # Errors
///
/// If the file cannot be read, has a section that cannot be read, or has no certificate.
pub fn read_certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, TlsFileError> {
    let all = pem::read(path)?;
    if all.is_empty() { Err(TlsFileError::of_pem(path, "certificate")) } else { Ok(all) }
}

/// Reads a private key.
///
/// # Errors
/// If the file cannot be read, has a section that cannot be read, or holds no key.
pub fn read_key(path: &Path) -> Result<PrivateKeyDer<'static>, TlsFileError> {
    pem::read(path)?.into_iter().next().ok_or_else(|| TlsFileError::of_pem(path, "unencrypted private key"))
}

/// Whether the error shows that a node refused the client's certificate. If so, the node has not read the
/// request, although with TLS 1.3 the client may already have sent it.
pub(crate) fn refuses_certificate(error: &(dyn Error + 'static)) -> bool {
    let causes = std::iter::successors(Some(error), |error| (*error).source());
    causes
        .filter_map(|cause| cause.downcast_ref::<std::io::Error>()?.get_ref()?.downcast_ref())
        .any(|error| matches!(error, rustls::Error::AlertReceived(alert) if REFUSAL_ALERTS.contains(alert)))
}

/// Opens TCP connections to nodes, with TLS for `https://` addresses.
#[derive(Clone, Debug)]
pub struct Connector(pub HttpsConnector<HttpConnector<RotatingResolver>>);

impl Connector {
    /// Creates a connector from the PEM files in `files`. If `files` has no CA file, loads the system's CAs,
    /// but only if one of `addresses` uses TLS.
    ///
    /// # Errors
    ///
    /// If a file cannot be used.
    pub fn new(files: &TlsFiles, addresses: &[Address]) -> Result<Self, TlsFileError> {
        Self::with(Self::ca_verifier(files, addresses)?, files, Vec::new())
    }

    /// Like [`Self::new`], for a gRPC server, which requires that TLS negotiates HTTP/2.
    ///
    /// # Errors
    /// If a file cannot be used.
    pub fn for_grpc(files: &TlsFiles, address: &Address) -> Result<Self, TlsFileError> {
        Self::with(Self::ca_verifier(files, std::slice::from_ref(address))?, files, vec![b"h2".to_vec()])
    }

    fn ca_verifier(
        files: &TlsFiles,
        addresses: &[Address],
    ) -> Result<Arc<dyn ServerCertVerifier>, TlsFileError> {
        Ok(Arc::new(match &files.authorities {
            Some(path) => CaFile::read(path)?,
            None if addresses.iter().any(Address::has_tls) => CaFile::of_system(),
            None => CaFile::default(),
        }))
    }

    /// Creates a connector that trusts only one certificate: the first in the file `pinned`. That
    /// certificate's names, dates and CA are not checked.
    ///
    /// # Errors
    /// If a file cannot be used.
    pub fn pinned(files: &TlsFiles, pinned: &Path) -> Result<Self, TlsFileError> {
        Self::with(Arc::new(PinnedCertificate::read(pinned)?), files, Vec::new())
    }

    /// Creates a connector that trusts only the CAs in `authorities`, and ignores the CA file in `files`.
    ///
    /// # Errors
    /// If a file cannot be used.
    pub fn trusting(
        files: &TlsFiles,
        authorities: Vec<CertificateDer<'static>>,
    ) -> Result<Self, TlsFileError> {
        let mut trusted = CaFile::default();
        trusted.extend(authorities);
        Self::with(Arc::new(trusted), files, Vec::new())
    }

    fn with(
        verifier: Arc<dyn ServerCertVerifier>,
        files: &TlsFiles,
        protocols: Vec<Vec<u8>>,
    ) -> Result<Self, TlsFileError> {
        let config = ClientConfig::builder_with_provider(provider());
        let config =
            config.with_safe_default_protocol_versions().expect("ring supports the default versions");
        let config = config.dangerous().with_custom_certificate_verifier(verifier);
        let mut config = match &files.identity {
            None => config.with_no_client_auth(),
            Some((certificate, key)) => {
                let own = identity(read_certificates(certificate)?, read_key(key)?);
                config.with_client_cert_resolver(
                    own.map_err(|error| TlsFileError::of_pair(certificate, key, &error))?,
                )
            }
        };
        config.alpn_protocols = protocols;
        // Disable TLS session resumption. A resumed session skips the certificate check and can itself be
        // resumed, so a certificate could stay accepted after it has expired.
        config.resumption = Resumption::disabled();
        let mut tcp = HttpConnector::new_with_resolver(RotatingResolver::new());
        tcp.enforce_http(false);
        tcp.set_nodelay(true);
        tcp.set_connect_timeout(Some(Duration::from_millis(CONNECT_TIMEOUT_MS)));
        Ok(Self((tcp, config).into()))
    }

    /// Opens one connection to `address`. The TLS handshake has no timeout, so the caller must apply one.
    ///
    /// # Errors
    ///
    /// The TCP connection or the TLS handshake failed.
    pub async fn open(
        &self,
        address: &Address,
    ) -> Result<MaybeHttpsStream<TokioIo<TcpStream>>, Box<dyn Error + Send + Sync>> {
        self.0.clone().oneshot(address.uri("/")).await
    }
}
