//! Gives the same certificates to Aspen and to a real etcd.

use std::net::{SocketAddr, TcpListener};
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::Arc;

use aspen_client::tls::{CaFile, identity, provider, read_certificates, read_key};
use rcgen::{CertificateParams, DistinguishedName, DnType, DnValue, KeyPair};
use tokio_rustls::rustls::client::danger::ServerCertVerifier;
use tokio_rustls::rustls::pki_types::{ServerName, UnixTime};
use tokio_rustls::rustls::server::danger::ClientCertVerifier;
use tokio_rustls::rustls::{ServerConfig, ServerConnection};

use super::{Authority, VALID, answers, chains, join, start, write_secret};
use crate::support::etcd::Etcd;
use crate::support::node::Node;
use crate::support::{PATIENCE, programs, wait_until};

const ETCDCTL_TIMEOUTS: &str = "--dial-timeout=30s --command-timeout=30s";

/// Starts etcd and a node with the same files. They admit the clients of the CA that is returned, and of
/// these files.
fn start_both(etcd: &mut Etcd, further_cas: &[&str]) -> (Node, Authority) {
    let dir = etcd.dir.path().to_owned();
    let ca = Authority::new(&dir, "ca");
    ca.issue(&dir, "server", VALID);
    ca.issue(&dir, "root", VALID);
    join(&dir, "clients", &[&["ca"][..], further_cas].concat());
    etcd.start("--cert-file server --key-file server.key --trusted-ca-file clients --client-cert-auth --bcrypt-cost 4");
    (start(&dir, &["--client-ca", dir.join("clients").to_str().unwrap()]), ca)
}

/// Whether `etcdctl` succeeds with a certificate. etcd takes a certificate's user only over gRPC.
fn succeeds(server: SocketAddr, dir: &Path, name: &str, line: &str) -> bool {
    let line = format!(
        "--endpoints=https://{server} {ETCDCTL_TIMEOUTS} --cacert=ca --cert={name} --key={name}.key {line}"
    );
    Command::new("etcdctl").args(line.split(' ')).current_dir(dir).output().unwrap().status.success()
}

/// Whether a program completes its handshake with a server that shows a chain. In its arguments, `URL` stands
/// for that server and `FILE` for the chain's CA file, which also replaces the system's.
fn trusts(dir: &Path, name: &str, program: &str, arguments: &str) -> bool {
    let (chain, key) = (read_certificates(&dir.join(name)), read_key(&dir.join(format!("{name}.key"))));
    let mut config = ServerConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_cert_resolver(identity(chain.unwrap(), key.unwrap()).unwrap());
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    listener.set_nonblocking(true).unwrap();
    let (url, ca_file) = (format!("https://{}", listener.local_addr().unwrap()), format!("{name}.ca"));
    let mut client = Command::new(program)
        .args(arguments.replace("URL", &url).replace("FILE", &ca_file).split(' '))
        .current_dir(dir)
        .env_clear()
        .env("PATH", std::env::var_os("PATH").unwrap_or_default())
        .env("XDG_STATE_HOME", dir)
        .env("SSL_CERT_FILE", &ca_file)
        .envs([("AWS_ACCESS_KEY_ID", "key"), ("AWS_SECRET_ACCESS_KEY", "secret")])
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    let mut accepted = None;
    wait_until(arguments, || {
        accepted = listener.accept().ok();
        accepted.is_some()
    });
    let (mut stream, _) = accepted.unwrap();
    stream.set_nonblocking(false).unwrap();
    stream.set_read_timeout(Some(PATIENCE)).unwrap();
    let mut connection = ServerConnection::new(Arc::new(config)).unwrap();
    while connection.is_handshaking() && connection.complete_io(&mut stream).is_ok() {}
    client.kill().ok();
    client.wait().unwrap();
    !connection.is_handshaking()
}

#[test]
fn the_verifier_follows_the_table_and_says_when_a_ca_is_at_fault() {
    let temporary = tempfile::tempdir().unwrap();
    let dir = temporary.path();
    let host = ServerName::try_from("127.0.0.1").unwrap();
    let refusals = |name: &str| {
        let file = CaFile::read(&dir.join(format!("{name}.ca"))).unwrap();
        let (chain, now) = (read_certificates(&dir.join(name)).unwrap(), UnixTime::now());
        let of_client = file.verify_client_cert(&chain[0], &chain[1..], now).err();
        (of_client, file.verify_server_cert(&chain[0], &chain[1..], &host, &[], now).err())
    };
    for (name, expected) in chains::write_all(dir) {
        let (of_client, of_server) = refusals(&name);
        assert_eq!(of_client.is_none(), expected.aspen.of_client, "client {name}: {of_client:?}");
        assert_eq!(of_server.is_none(), expected.aspen.of_server, "server {name}: {of_server:?}");
    }
    for (name, advice) in [
        ("expired-leaf", "certificate expired"),
        ("expired-intermediate", "Renew that CA"),
        ("expired-listed-ca", "Renew that CA"),
        ("for-clients-listed-ca", "a CA of its chain is not meant for servers"),
        ("pathlen-0-listed-ca", "more intermediate CAs than"),
        ("other-domain-listed-ca", "does not permit one of its names"),
    ] {
        let refusal = refusals(name).1.unwrap().to_string();
        assert!(refusal.contains(advice), "{name}: {refusal}");
    }
}

#[test]
fn a_node_admits_the_chains_that_etcd_admits() {
    let Some(mut etcd) = Etcd::find("https", "a_node_admits_the_chains_that_etcd_admits") else { return };
    let dir = etcd.dir.path().to_owned();
    let all = chains::write_all(&dir);
    let cas: Vec<_> = all.iter().map(|(name, _)| format!("{name}.ca")).collect();
    let (node, _) = start_both(&mut etcd, &cas.iter().map(String::as_str).collect::<Vec<_>>());
    for (name, expected) in all {
        if let Some(accepted) = expected.etcd {
            assert_eq!(answers(etcd.address, &dir, &name, &name), [accepted.of_client; 2], "etcd, {name}");
        }
        assert_eq!(answers(node.http(), &dir, &name, &name), [expected.aspen.of_client; 2], "Aspen, {name}");
    }
}

#[test]
fn aspen_trusts_the_nodes_and_stores_that_etcdctl_trusts() {
    let Some(etcd) = Etcd::find("https", "aspen_trusts_the_nodes_and_stores_that_etcdctl_trusts") else {
        return;
    };
    let dir = etcd.dir.path();
    for (name, expected) in chains::write_all(dir) {
        if let Some(accepted) = expected.etcd {
            let arguments = format!("--endpoints=URL --cacert=FILE {ETCDCTL_TIMEOUTS} get key");
            assert_eq!(trusts(dir, &name, "etcdctl", &arguments), accepted.of_server, "etcdctl, {name}");
        }
        for arguments in [
            "--addr URL --ca-cert FILE status",
            "--addr URL status",
            "backup --list s3://backups/ --s3-endpoint URL --s3-ca-cert FILE",
        ] {
            let is_trusted = trusts(dir, &name, programs::ASPEN, arguments);
            assert_eq!(is_trusted, expected.aspen.of_server, "aspen {arguments}, {name}");
        }
    }
}

#[test]
fn a_certificate_is_the_same_user_as_in_etcd() {
    let Some(mut etcd) = Etcd::find("https", "a_certificate_is_the_same_user_as_in_etcd") else { return };
    let (node, ca) = start_both(&mut etcd, &[]);
    let (dir, servers) = (etcd.dir.path(), [("etcd", etcd.address), ("Aspen", node.http())]);
    for (label, server) in servers {
        let run = |line: &str| assert!(succeeds(server, dir, "root", line), "{label}: {line}");
        run("user add root:pw");
        run("user grant-role root root");
        for user in ["ann", "zoë"] {
            run(&format!("user add {user} --no-password"));
            run(&format!("role add {user}"));
            run(&format!("role grant-permission {user} read {user}"));
            run(&format!("user grant-role {user} {user}"));
        }
        run("auth enable");
    }

    let utf8 = |name: &str| DnValue::Utf8String(name.to_owned());
    for (common_names, readable_keys) in [
        (vec![utf8("zoë")], "zoë"),
        (vec![DnValue::PrintableString("ann".try_into().unwrap())], "ann"),
        (vec![utf8("root"), utf8("ann")], "ann"),
        (vec![utf8("ann"), utf8("root")], "ann zoë other"),
        (vec![utf8("root"), DnValue::BmpString("zoë".try_into().unwrap())], "zoë"),
        (vec![utf8("root"), DnValue::TeletexString("ann".try_into().unwrap())], "ann"),
        (vec![utf8("root"), utf8("nobody")], ""),
        (vec![utf8("Ann")], ""),
        (Vec::new(), ""),
    ] {
        let (mut params, key) = (CertificateParams::default(), KeyPair::generate().unwrap());
        params.distinguished_name = DistinguishedName::new();
        params.distinguished_name.push(DnType::OrganizationName, "root");
        // rcgen keeps one value of each type, so the second common name goes by its OID.
        for (kind, name) in
            [DnType::CommonName, DnType::CustomDnType(vec![2, 5, 4, 3])].into_iter().zip(&common_names)
        {
            params.distinguished_name.push(kind, name.clone());
        }
        write_secret(&dir.join("client"), &params.signed_by(&key, &ca.0).unwrap().pem());
        write_secret(&dir.join("client.key"), &key.serialize_pem());
        for (label, server) in servers {
            let mut keys = vec!["ann", "zoë", "other"];
            keys.retain(|key| succeeds(server, dir, "client", &format!("get {key}")));
            assert_eq!(keys.join(" "), readable_keys, "{label}, {common_names:?}");
        }
    }
}
