use super::*;
use crate::startup::resources::configured_access;

const SECRET: &str = "0123456789abcdef0123456789abcdef";

fn given(secret_file: &str) -> Given {
    Given::flags(&["--auto-tls", "--cluster-secret-file", secret_file])
}

#[test]
fn auto_tls_counts_as_a_certificate_and_a_token() {
    let (_dir, path) = private_file(SECRET);
    for flag in [
        "--http-addr=0.0.0.0:1",
        "--extra-http-addrs=192.0.2.1:1,http://127.0.0.1:2",
        "--client-ca=clients.pem",
        "--listen-client-urls=https://0.0.0.0:1",
    ] {
        assert!(given(&path).and_flags(&[flag]).config().has_tls());
    }
    for (flag, part) in [
        ("--extra-http-addrs=http://192.0.2.1:1", "only TLS"),
        ("--listen-client-urls=http://127.0.0.1:1", "only TLS"),
        ("--tls-cert=a", "set too"),
        ("--tls-key=a", "set too"),
        ("--control-backend=hiqlite", "auto_tls"),
    ] {
        given(&path).and_flags(&[flag]).refused(&[part]);
    }
    Given::file("auto_tls = true").refused(&["auto_tls is set, but cluster_secret_file is not"]);
}

#[test]
fn tokens_are_derived_only_with_auto_tls_and_without_a_token_file() {
    let (_dir, path) = private_file(&format!("{SECRET}\n# the next one\n{SECRET}2\n"));
    let (_token_dir, token_file) = private_file("the-token-in-the-file");
    let tokens = |given: Given| configured_access(&given.config()).unwrap().tokens;
    assert_eq!(tokens(given(&path)).len(), 2);
    let from_file = tokens(given(&path).and_flags(&["--http-token-file", &token_file]));
    assert!(from_file.len() == 1 && from_file[0].matches(b"the-token-in-the-file"));
    assert!(tokens(Given::flags(&["--initial-cluster=a", "--cluster-secret-file", &path])).is_empty());
}
