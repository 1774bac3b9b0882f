//! Certificates that only some verifiers accept, and certificates that must not sign others.

use aspen_client::tls::{CaFile, read_certificates};
use rcgen::{CustomExtension, ExtendedKeyUsagePurpose, KeyUsagePurpose};
use tokio_rustls::rustls::client::danger::ServerCertVerifier;
use tokio_rustls::rustls::pki_types::{ServerName, UnixTime};
use tokio_rustls::rustls::server::danger::ClientCertVerifier;

use super::{Authority, CA, VALID, answers, copy_fixtures, files, join, put, signed, start};
use crate::support::wait_until;

/// A critical extension whose value is a list with the policy 1.2.3.
fn critical(oid: &[u64]) -> Vec<CustomExtension> {
    let mut extension = CustomExtension::from_oid_content(oid, vec![0x30, 6, 0x30, 4, 6, 2, 0x2a, 3]);
    extension.set_criticality(true);
    vec![extension]
}

#[test]
fn only_a_ca_signs_others_whether_it_is_listed_or_an_intermediate() {
    let temporary = tempfile::tempdir().unwrap();
    let dir = temporary.path();
    copy_fixtures(dir);
    let ca = Authority::new(dir, "ca");
    signed(dir, &ca, "sub", |params| params.is_ca = CA).issue(dir, "of-sub", VALID);
    signed(dir, &ca, "unmarked", |_| ()).issue(dir, "of-unmarked", VALID);
    signed(dir, &ca, "usage", |params| {
        (params.is_ca, params.key_usages) = (CA, vec![KeyUsagePurpose::DigitalSignature]);
    })
    .issue(dir, "of-usage", VALID);
    let name = ServerName::try_from("127.0.0.1").unwrap();
    for (listed, issuer, is_accepted) in [
        ("sub", "sub", true),
        ("ca", "sub", true),
        ("v1-root", "v1-root", true),
        ("v1", "v1", false),
        ("unmarked", "unmarked", false),
        ("ca", "unmarked", false),
        ("usage", "usage", false),
        ("ca", "usage", false),
    ] {
        let file = CaFile::read(&dir.join(listed)).unwrap();
        let shown = read_certificates(&dir.join(format!("of-{issuer}"))).unwrap().remove(0);
        let chain = if listed == issuer { Vec::new() } else { read_certificates(&dir.join(issuer)).unwrap() };
        for error in [
            file.verify_client_cert(&shown, &chain, UnixTime::now()).err(),
            file.verify_server_cert(&shown, &chain, &name, &[], UnixTime::now()).err(),
        ] {
            assert_eq!(error.is_none(), is_accepted, "{listed}, {issuer}: {error:?}");
            assert!(is_accepted || format!("{error:?}").contains("its issuer is not a CA"), "{error:?}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn unusual_clients_are_refused_with_advice_and_accepted_with_their_key_once_listed() {
    let temporary = tempfile::tempdir().unwrap();
    let dir = temporary.path();
    copy_fixtures(dir);
    let ca = Authority::new(dir, "ca");
    signed(dir, &ca, "any", |params| params.extended_key_usages = vec![ExtendedKeyUsagePurpose::Any]);
    signed(dir, &ca, "web", |params| params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth]);
    signed(dir, &ca, "marked", |params| params.is_ca = CA);
    signed(dir, &ca, "policies", |params| params.custom_extensions = critical(&[2, 5, 29, 32]));
    signed(dir, &ca, "unknown", |params| params.custom_extensions = critical(&[1, 2, 3, 4]));
    join(dir, "clients", &["ca", "v1-root"]);
    let node = start(dir, &["--client-ca", dir.join("clients").to_str().unwrap()]);

    let error = put(&node, files(dir, "server", Some("v1"))).await.unwrap_err();
    assert!(error.contains("the node's log says"), "{error}");
    wait_until("the log has advice", || {
        node.log().contains("'CN=v1' is refused (UnsupportedCertVersion): it is X.509 version 1. Add")
    });
    for name in ["any", "web", "marked", "policies"] {
        assert_eq!(answers(node.http(), dir, name, name), [name == "any"; 2], "{name}");
    }

    join(dir, "clients", &["v1", "marked", "policies", "unknown"]);
    wait_until("the file is in force", || answers(node.http(), dir, "v1", "v1") == [true; 2]);
    for name in ["v1", "marked", "policies"] {
        assert_eq!(put(&node, files(dir, "server", Some(name))).await, Ok(()), "{name}");
        assert_eq!(answers(node.http(), dir, name, name), [true; 2], "{name}");
        assert_eq!(answers(node.http(), dir, name, "any"), [false; 2], "{name} with another key");
    }
    assert_eq!(answers(node.http(), dir, "unknown", "unknown"), [false; 2]);
}
