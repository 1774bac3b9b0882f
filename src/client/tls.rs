//! Connections to nodes, with TLS where an address begins with `https://`.

use std::error::Error;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use hyper_rustls::{HttpsConnector, MaybeHttpsStream};
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioIo;
use rustls::crypto::ring;
use rustls::pki_types::pem::{self, PemObject};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{AlertDescription, ClientConfig, RootCertStore};
use tokio::net::TcpStream;
use tower::ServiceExt;

use crate::Address;

/// Time to connect to one address. After that, the next address is more likely to answer.
pub(crate) const CONNECT_TIMEOUT_MS: u64 = 2_000;

/// The PEM files of a client.
#[derive(Clone, Debug, Default)]
pub struct TlsFiles {
    /// The authorities that sign the certificates of nodes; absent: those of the system.
    pub authorities: Option<PathBuf>,
    /// The client's certificate and its key, for nodes that ask for one.
    pub identity: Option<(PathBuf, PathBuf)>,
}

/// A file for TLS that cannot be used.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{} cannot be used for TLS: {reason}", path.display())]
pub struct TlsFileError {
    path: PathBuf,
    reason: String,
}

impl TlsFileError {
    /// Names a file and what is wrong with it.
    pub fn new(path: &Path, reason: impl ToString) -> Self {
        Self { path: path.to_owned(), reason: reason.to_string() }
    }

    /// The error of a key that TLS refuses together with its certificate.
    pub fn of_pair(certificate: &Path, key: &Path, error: &rustls::Error) -> Self {
        if matches!(error, rustls::Error::InvalidCertificate(_)) {
            return Self::new(certificate, format!("it is not a valid X.509 v3 certificate ({error})"));
        }
        Self::new(key, format!("it is not a key for the certificate in {} ({error})", certificate.display()))
    }

    /// The parser's own message is left out, because it may quote a line of a secret.
    fn of_pem(path: &Path, expected: &str, error: pem::Error) -> Self {
        match error {
            pem::Error::Io(error) => Self::new(path, error),
            _ => Self::new(path, format!("it contains no {expected} in PEM format")),
        }
    }
}

/// Reads at least one certificate.
///
/// # Errors
/// If the file cannot be read or holds none.
pub fn read_certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, TlsFileError> {
    let all = CertificateDer::pem_file_iter(path).and_then(Iterator::collect::<Result<Vec<_>, _>>);
    let all = all.and_then(|all| if all.is_empty() { Err(pem::Error::NoItemsFound) } else { Ok(all) });
    all.map_err(|error| TlsFileError::of_pem(path, "certificate", error))
}

/// Reads a private key.
///
/// # Errors
/// If the file cannot be read or holds none.
pub fn read_key(path: &Path) -> Result<PrivateKeyDer<'static>, TlsFileError> {
    PrivateKeyDer::from_pem_file(path)
        .map_err(|error| TlsFileError::of_pem(path, "unencrypted private key", error))
}

/// Reads the certificates of authorities.
///
/// # Errors
/// If the file cannot be read, or one of them is malformed.
pub fn read_authorities(path: &Path) -> Result<RootCertStore, TlsFileError> {
    let mut authorities = RootCertStore::empty();
    for certificate in read_certificates(path)? {
        authorities.add(certificate).map_err(|error| TlsFileError::new(path, error))?;
    }
    Ok(authorities)
}

/// Whether a node refused the client's certificate. With TLS 1.3 the client learns of that only after it has sent its
/// request, which the node has not read.
pub(crate) fn refuses_certificate(error: &(dyn Error + 'static)) -> bool {
    use AlertDescription::{
        BadCertificate, CertificateExpired, CertificateRequired, DecryptError, UnknownCA,
        UnsupportedCertificate,
    };
    let causes = std::iter::successors(Some(error), |error| (*error).source());
    causes.filter_map(|cause| cause.downcast_ref::<std::io::Error>()?.get_ref()?.downcast_ref()).any(
        |error| {
            let rustls::Error::AlertReceived(alert) = error else { return false };
            [
                BadCertificate,
                CertificateExpired,
                CertificateRequired,
                DecryptError,
                UnknownCA,
                UnsupportedCertificate,
            ]
            .contains(alert)
        },
    )
}

/// Opens connections.
#[derive(Clone, Debug)]
pub struct Connector(pub HttpsConnector<HttpConnector>);

impl Connector {
    /// Reads the files. The authorities of the system are read only if one of the addresses needs them.
    ///
    /// # Errors
    /// If a file cannot be used.
    pub fn new(files: &TlsFiles, addresses: &[Address]) -> Result<Self, TlsFileError> {
        let mut authorities = RootCertStore::empty();
        if let Some(path) = &files.authorities {
            authorities = read_authorities(path)?;
        } else if addresses.iter().any(Address::has_tls) {
            authorities.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
        }
        let config = ClientConfig::builder_with_provider(Arc::new(ring::default_provider()));
        let config =
            config.with_safe_default_protocol_versions().expect("ring supports the default versions");
        let config = config.with_root_certificates(authorities);
        let config = match &files.identity {
            None => config.with_no_client_auth(),
            Some((certificate, key)) => config
                .with_client_auth_cert(read_certificates(certificate)?, read_key(key)?)
                .map_err(|error| TlsFileError::of_pair(certificate, key, &error))?,
        };
        let mut tcp = HttpConnector::new();
        tcp.enforce_http(false);
        tcp.set_nodelay(true);
        tcp.set_connect_timeout(Some(Duration::from_millis(CONNECT_TIMEOUT_MS)));
        Ok(Self((tcp, config).into()))
    }

    /// Opens one connection. The caller limits the time of the handshake.
    ///
    /// # Errors
    /// The TCP connection or the TLS handshake failed.
    pub async fn open(
        &self,
        address: &Address,
    ) -> Result<MaybeHttpsStream<TokioIo<TcpStream>>, Box<dyn Error + Send + Sync>> {
        self.0.clone().oneshot(address.uri("/")).await
    }
}
