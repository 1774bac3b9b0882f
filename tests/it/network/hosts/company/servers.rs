//! A company's servers, on a host. They end with the test's runtime.

use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;

use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use tokio::io::{AsyncReadExt, AsyncWriteExt, copy_bidirectional};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Builder;
use tokio::sync::oneshot;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::ServerConfig;

use crate::support::hosts::Host;

/// The proxy's password for the user `me`.
pub const PASSWORD: &str = "hunter2";

/// Both in Base64.
pub const CREDENTIALS: &str = "bWU6aHVudGVyMg==";

/// Each server has a thread on the host, so that the connections that it opens stay there.
fn serve<F>(host: &Host, handle: impl Fn(TcpStream) -> F + Send + 'static) -> SocketAddr
where
    F: Future<Output = io::Result<()>> + Send + 'static,
{
    let listener = host.within(|| std::net::TcpListener::bind("0.0.0.0:0")).unwrap();
    listener.set_nonblocking(true).unwrap();
    let addr = SocketAddr::from(([127, 0, 0, 1], listener.local_addr().unwrap().port()));
    let (mut running, ended) = oneshot::channel::<()>();
    tokio::spawn(async move { running.closed().await });
    let server = async move {
        let listener = TcpListener::from_std(listener).unwrap();
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(handle(stream));
            }
        });
        ended.await.ok();
    };
    host.within(|| {
        std::thread::spawn(|| Builder::new_current_thread().enable_io().build().unwrap().block_on(server))
    });
    addr
}

async fn read_head(stream: &mut TcpStream) -> io::Result<String> {
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        head.push(stream.read_u8().await?.into());
    }
    Ok(head)
}

/// Terminates TLS for `company.test` in front of a port, and writes its CA to a file.
pub fn serve_tls(host: &Host, ca_file: &Path, backend: SocketAddr) -> SocketAddr {
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, "Company");
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let ca = CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap();
    std::fs::write(ca_file, ca.pem()).unwrap();
    let key = KeyPair::generate().unwrap();
    let params =
        CertificateParams::new(["company.test", "127.0.0.1", "127.0.0.2"].map(String::from)).unwrap();
    let chain = vec![params.signed_by(&key, &ca).unwrap().der().clone()];
    let config = ServerConfig::builder_with_provider(aspen_client::tls::provider());
    let config = config.with_safe_default_protocol_versions().unwrap().with_no_client_auth();
    let config = config.with_single_cert(chain, key.serialize_der().try_into().unwrap()).unwrap();
    let acceptor = TlsAcceptor::from(Arc::new(config));
    serve(host, move |stream| {
        let accepted = acceptor.accept(stream);
        async move {
            copy_bidirectional(&mut accepted.await?, &mut TcpStream::connect(backend).await?).await.map(drop)
        }
    })
}

/// A proxy that demands credentials, and leads every tunnel to one port.
pub fn serve_proxy(host: &Host, target: SocketAddr) -> SocketAddr {
    serve(host, move |mut stream| async move {
        if !read_head(&mut stream).await?.contains(CREDENTIALS) {
            return stream.write_all(b"HTTP/1.1 407 No\r\ncontent-length: 0\r\n\r\n").await;
        }
        stream.write_all(b"HTTP/1.1 200 OK\r\n\r\n").await?;
        copy_bidirectional(&mut stream, &mut TcpStream::connect(target).await?).await.map(drop)
    })
}

/// A proxy that answers every request with one status.
pub fn serve_refusal(host: &Host, status: u16) -> SocketAddr {
    serve(host, move |mut stream| async move {
        read_head(&mut stream).await?;
        stream.write_all(format!("HTTP/1.1 {status} No\r\ncontent-length: 0\r\n\r\n").as_bytes()).await
    })
}

/// A proxy that accepts connections, and never answers.
pub fn serve_silence(host: &Host) -> SocketAddr {
    serve(host, |mut stream| async move { stream.read_to_end(&mut Vec::new()).await.map(drop) })
}

/// An S3 store whose every listing is empty.
pub fn serve_store(host: &Host) -> SocketAddr {
    serve(host, |mut stream| async move {
        read_head(&mut stream).await?;
        let body = "<ListBucketResult><IsTruncated>false</IsTruncated></ListBucketResult>";
        stream
            .write_all(format!("HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n{body}", body.len()).as_bytes())
            .await
    })
}
