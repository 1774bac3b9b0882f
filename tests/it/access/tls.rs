//! TLS on the client port.

mod authors;
mod chains;
mod expiry;
mod from_the_secret;
mod kinds;
mod like_etcd;
mod on_the_node;
mod remedies;
mod unusable;
mod without_users;

use std::io::{Read, Write};
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;

use aspen_client::KvClient;
use aspen_client::tls::{CaFile, Connector, TlsFiles, provider, read_certificates, read_key};
use bytes::Bytes;
use http_body_util::Full;
use hyper::client::conn::http1::{self, SendRequest};
use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DnType, ExtendedKeyUsagePurpose, IsCa, KeyPair,
    date_time_ymd,
};
use tokio_rustls::rustls::sign::{CertifiedKey, SingleCertAndKey};
use tokio_rustls::rustls::{ALL_VERSIONS, ClientConfig, ClientConnection, StreamOwned};

use super::write_secret;
use crate::support::http::connect;
use crate::support::node::Node;
use crate::support::tunnel::aspen;
use crate::support::{eventually, wait_until};

pub(super) const VALID: i32 = 2100;
const EXPIRED: i32 = 2001;

const CA: IsCa = IsCa::Ca(BasicConstraints::Unconstrained);

pub(super) struct Authority(CertifiedIssuer<'static, KeyPair>);

fn named(name: &str) -> CertificateParams {
    let mut params = CertificateParams::new(["127.0.0.1".to_owned()]).unwrap();
    params.distinguished_name.push(DnType::CommonName, name);
    params
}

impl Authority {
    /// Writes its certificate to the file `name`.
    pub(super) fn new(dir: &Path, name: &str) -> Self {
        let mut params = named(name);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let issuer = CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap();
        write_secret(&dir.join(name), &issuer.pem());
        Self(issuer)
    }

    /// Writes the files `name` and `name.key`.
    pub(super) fn issue(&self, dir: &Path, name: &str, until_year: i32) {
        let (mut params, key) = (named(name), KeyPair::generate().unwrap());
        params.not_after = date_time_ymd(until_year, 1, 1);
        write_secret(&dir.join(name), &params.signed_by(&key, &self.0).unwrap().pem());
        write_secret(&dir.join(format!("{name}.key")), &key.serialize_pem());
    }
}

fn signed(dir: &Path, by: &Authority, name: &str, change: fn(&mut CertificateParams)) -> Authority {
    let (mut params, key) = (named(name), KeyPair::generate().unwrap());
    change(&mut params);
    write_secret(&dir.join(format!("{name}.key")), &key.serialize_pem());
    let issuer = CertifiedIssuer::signed_by(params, key, &by.0).unwrap();
    write_secret(&dir.join(name), &issuer.pem());
    Authority(issuer)
}

/// Writes the certificates of several files into one.
fn join(dir: &Path, into: &str, names: &[&str]) {
    let all: String = names.iter().map(|name| std::fs::read_to_string(dir.join(name)).unwrap()).collect();
    write_secret(&dir.join(into), &all);
}

fn copy_fixtures(dir: &Path) {
    let fixtures = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/it/access/certificates");
    for file in std::fs::read_dir(fixtures).unwrap().map(Result::unwrap) {
        std::fs::copy(file.path(), dir.join(file.file_name())).unwrap();
    }
}

fn start(dir: &Path, flags: &[&str]) -> Node {
    let files =
        [format!("--tls-cert={}/server", dir.display()), format!("--tls-key={}/server.key", dir.display())];
    let mut node = Node::new(1, dir, flags).with_flags(files);
    node.start();
    wait_until("the node leads", || node.log().contains("leads in term"));
    node
}

fn files(dir: &Path, authority: &str, client: Option<&str>) -> TlsFiles {
    let identity = client.map(|name| (dir.join(name), dir.join(format!("{name}.key"))));
    TlsFiles { authorities: Some(dir.join(authority)), identity }
}

/// Puts a key over a new connection.
async fn put(node: &Node, files: TlsFiles) -> Result<(), String> {
    let client = KvClient::builder().address(format!("https://{}", node.http()).parse().unwrap());
    client
        .tls(files)
        .impatient()
        .build()
        .unwrap()
        .put("a", "1")
        .await
        .map(drop)
        .map_err(|error| error.to_string())
}

/// For each version of TLS, whether a server answers a client that shows this certificate and signs with this
/// key.
fn answers(server: SocketAddr, dir: &Path, certificate: &str, key: &str) -> Vec<bool> {
    let key = read_key(&dir.join(format!("{key}.key"))).unwrap();
    let key = provider().key_provider.load_private_key(key).unwrap();
    let pair = CertifiedKey::new(read_certificates(&dir.join(certificate)).unwrap(), key);
    let pair = Arc::new(SingleCertAndKey::from(pair));
    let answers = ALL_VERSIONS.iter().map(|version| {
        let config = ClientConfig::builder_with_provider(provider())
            .with_protocol_versions(&[version])
            .unwrap()
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(CaFile::read(&dir.join("server")).unwrap()))
            .with_client_cert_resolver(pair.clone());
        let connection = ClientConnection::new(Arc::new(config), server.ip().into()).unwrap();
        let mut stream = StreamOwned::new(connection, connect(server));
        stream.write_all(b"GET /version HTTP/1.0\r\n\r\n").and_then(|()| stream.read_exact(&mut [0])).is_ok()
    });
    answers.collect()
}

/// One connection, which is never opened again.
struct Kept(SendRequest<Full<Bytes>>);

impl Kept {
    async fn open(node: &Node, files: TlsFiles) -> Self {
        Self::through(&Connector::new(&files, &[]).unwrap(), node).await.unwrap()
    }

    async fn through(connector: &Connector, node: &Node) -> Result<Self, String> {
        let address = format!("https://{}", node.http()).parse().unwrap();
        let stream = connector.open(&address).await.map_err(|error| error.to_string())?;
        let (sender, connection) = http1::handshake(stream).await.unwrap();
        tokio::spawn(connection);
        Ok(Self(sender))
    }

    async fn post(&mut self, method: &str, body: &'static str) -> Option<u16> {
        self.0.ready().await.ok()?;
        let request = hyper::Request::post(format!("/v3/{method}")).body(Full::from(body)).unwrap();
        Some(self.0.send_request(request).await.ok()?.status().as_u16())
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_certificate_takes_effect_and_garbage_or_an_expired_one_does_not() {
    let temporary = tempfile::tempdir().unwrap();
    let dir = temporary.path();
    let (old, new) = (Authority::new(dir, "old"), Authority::new(dir, "new"));
    old.issue(dir, "server", EXPIRED);
    let node = start(dir, &[]);
    let logs = |text: &str| wait_until(text, || node.log().contains(text));
    logs("Clients refuse it; replace the file");
    assert!(put(&node, files(dir, "old", None)).await.unwrap_err().contains("expired"));
    old.issue(dir, "server", VALID);
    eventually("it is renewed", async || put(&node, files(dir, "old", None)).await.is_ok()).await;
    assert_eq!(node.get("/health").json()["error"]["code"], "tls_required");

    let mut kept = Kept::open(&node, files(dir, "old", None)).await;
    write_secret(&dir.join("server"), "garbage");
    logs("contains no certificate in PEM format. The previous certificate stays in use");
    put(&node, files(dir, "old", None)).await.unwrap();
    assert_eq!(kept.post("maintenance/status", "").await, Some(200));
    new.issue(dir, "server", EXPIRED);
    logs("2001 +00:00. The previous certificate stays in use");
    node.signal("HUP");
    logs("cannot reload the configuration: the certificate");
    put(&node, files(dir, "old", None)).await.unwrap();
    assert_eq!(kept.post("maintenance/status", "").await, Some(200));

    new.issue(dir, "server", VALID);
    eventually("it is replaced", async || put(&node, files(dir, "new", None)).await.is_ok()).await;
    assert_eq!(kept.post("maintenance/status", "").await, Some(200));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_needs_a_valid_certificate_whose_name_is_its_user() {
    let temporary = tempfile::tempdir().unwrap();
    let dir = temporary.path();
    let (servers, clients) = (Authority::new(dir, "servers"), Authority::new(dir, "clients"));
    servers.issue(dir, "server", VALID);
    for (name, until_year) in [("root", VALID), ("ann", VALID), ("late", EXPIRED)] {
        clients.issue(dir, name, until_year);
    }
    let node = start(dir, &["--client-ca", dir.join("clients").to_str().unwrap()]);
    let of = |name| files(dir, "servers", name);
    put(&node, of(Some("ann"))).await.unwrap();
    for (name, reason) in
        [(None, "CertificateRequired"), (Some("late"), "CertificateExpired"), (Some("server"), "UnknownCA")]
    {
        let error = put(&node, of(name)).await.unwrap_err();
        assert!(error.contains(reason), "{error}");
    }

    println!("phase: authentication is on");
    let mut root = Kept::open(&node, of(Some("root"))).await;
    for (method, body) in [
        ("auth/user/add", r#"{"name": "root", "options": {"no_password": true}}"#),
        ("auth/user/grant", r#"{"user": "root", "role": "root"}"#),
        ("auth/enable", ""),
        ("auth/user/list", ""),
    ] {
        assert_eq!(root.post(method, body).await, Some(200), "{method}");
    }
    assert!(put(&node, of(Some("ann"))).await.unwrap_err().contains("none of the user's roles allows"));

    println!("phase: the authority of clients is replaced, which ends their connections");
    Authority::new(dir, "clients");
    let root = tokio::sync::Mutex::new(root);
    eventually("the connection ends", async || root.lock().await.post("auth/user/list", "").await.is_none())
        .await;
}

#[test]
fn the_command_line_finds_the_local_node_and_trusts_only_its_certificate() {
    let temporary = tempfile::tempdir().unwrap();
    let dir = temporary.path();
    let authority = Authority::new(dir, "ca");
    authority.issue(dir, "server", VALID);
    authority.issue(dir, "other", VALID);
    let mut node = start(dir, &[]);
    let (port, file) = (node.http().port(), dir.join("aspen.toml"));
    let complaint = |certificate: &str, timeout: &str| {
        let settings = format!("http_addr = '0.0.0.0:{port}'\ntls_cert = '{}/{certificate}'", dir.display());
        std::fs::write(&file, settings).unwrap();
        let output = aspen(dir).env("ASPEN_CONFIG", &file).args(["status", "--timeout", timeout]).output();
        String::from_utf8(output.unwrap().stderr).unwrap()
    };
    assert_eq!(complaint("server", "20s"), "");
    wait_until("it is refused", || complaint("other", "500ms").contains("certificate is not the one in"));
    node.kill();
    wait_until("it names the unit", || complaint("server", "500ms").contains("`systemctl status aspen`"));
}

#[tokio::test(flavor = "multi_thread")]
async fn etcds_kinds_of_certificates_are_accepted_within_their_dates_purposes_and_names() {
    let temporary = tempfile::tempdir().unwrap();
    let dir = temporary.path();
    copy_fixtures(dir);
    let self_signed = |name: &str, change: fn(&mut CertificateParams)| {
        let (mut params, key) = (named(name), KeyPair::generate().unwrap());
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        change(&mut params);
        write_secret(&dir.join(format!("{name}.key")), &key.serialize_pem());
        let issuer = CertifiedIssuer::self_signed(params, key).unwrap();
        write_secret(&dir.join(name), &issuer.pem());
        Authority(issuer)
    };
    self_signed("leaf", |params| params.is_ca = IsCa::ExplicitNoCa).issue(dir, "of-leaf", VALID);
    self_signed("late", |params| params.not_after = date_time_ymd(EXPIRED, 1, 1));
    self_signed("early", |params| params.not_before = date_time_ymd(VALID, 1, 1));
    self_signed("web", |params| params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth]);
    self_signed("unlisted", |params| params.is_ca = IsCa::ExplicitNoCa);
    let listed = ["server", "ca-384", "leaf", "late", "early", "web"];
    write_secret(
        &dir.join("clients"),
        &listed.map(|name| std::fs::read_to_string(dir.join(name)).unwrap()).concat(),
    );
    let node = start(dir, &["--client-ca", dir.join("clients").to_str().unwrap()]);

    for name in ["server", "leaf", "issuer-521", "sha-512"] {
        assert_eq!(put(&node, files(dir, "server", Some(name))).await, Ok(()), "{name}");
    }
    for name in ["of-leaf", "late", "early", "web", "unlisted"] {
        let mut connection = Kept::open(&node, files(dir, "server", Some(name))).await;
        assert_eq!(connection.post("maintenance/status", "").await, None, "{name}");
    }
    let other_name = format!("https://localhost:{}", node.http().port()).parse().unwrap();
    let connector = Connector::new(&files(dir, "server", Some("leaf")), &[]).unwrap();
    let error = connector.open(&other_name).await.unwrap_err().to_string();
    assert!(error.contains("not valid for name"), "{error}");
}
