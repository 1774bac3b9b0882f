//! `aspen` on the machine of a node with TLS, a token and logins, and the commands that are suggested there.

use std::io::{Read, Write};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::process::{Command, Output};
use std::sync::Arc;

use aspen_client::tls::provider;
use rcgen::SanType;
use tokio_rustls::rustls::{ClientConfig, ClientConnection, RootCertStore};

use super::{Authority, VALID, signed, start, write_secret};
use crate::support::http::connect;
use crate::support::node::{Node, free_tcp_port, free_udp_port};
use crate::support::programs;
use crate::support::wait_until;

/// A node whose settings are in `aspen.toml`. Its certificate names `localhost`, but not the address on which
/// it listens.
fn secured(dir: &Path, more: &str) -> Node {
    let authority = Authority::new(dir, "ca");
    signed(dir, &authority, "server", |params| {
        params.subject_alt_names = vec![SanType::DnsName("localhost".try_into().unwrap())];
    });
    authority.issue(dir, "root", VALID);
    write_secret(&dir.join("token"), "the-token-of-this-node");
    let addr = free_tcp_port();
    let settings = format!(
        "http_addr = '{addr}'\niroh_addr = '{}'\ndata_dir = 'DIR/n1'\ntls_cert = 'DIR/server'\ntls_key = 'DIR/server.key'\n\
         http_token_file = 'DIR/token'\nauth_enabled = true\nusers.root = {{}}\n{more}",
        free_udp_port()
    );
    write_secret(&dir.join("aspen.toml"), &settings.replace("DIR", dir.to_str().unwrap()));
    // The launcher drops the flags that tests usually give a node, so that only the file counts.
    let launch = format!("exec \"$0\" --config {}/aspen.toml", dir.display());
    let mut node = Node::new(1, dir, &[]).at_http_addr(addr).with_launcher(&["sh", "-c", &launch]);
    node.start();
    succeeds(dir, "ASPEN_CONFIG=aspen.toml aspen wait-ready");
    node
}

pub(super) fn shell(dir: &Path, line: &str) -> Output {
    let programs = Path::new(programs::ASPEN).parent().unwrap();
    let path = format!("{}:{}", programs.display(), std::env::var("PATH").unwrap());
    let mut shell = Command::new("sh");
    shell.env("XDG_CONFIG_HOME", dir).env_remove("ASPEN_CONTEXT");
    shell.args(["-c", line]).current_dir(dir).env("PATH", path).env("XDG_STATE_HOME", dir).output().unwrap()
}

pub(super) fn succeeds(dir: &Path, line: &str) {
    let output = shell(dir, line);
    assert!(output.status.success(), "{line}: {output:?}");
}

pub(super) fn fails(dir: &Path, line: &str, reason: &str) {
    wait_until(line, || {
        let output = shell(dir, &format!("{line} --timeout 1s"));
        assert!(!output.status.success(), "{line}");
        String::from_utf8_lossy(&output.stderr).contains(reason)
    });
}

fn follow_banner(dir: &Path, node: &Node) {
    wait_until("the banner appears", || node.log().contains(" status\n"));
    let log = node.log();
    let commands: Vec<_> = log.split_once("\nTry:\n").unwrap().1.lines().take(3).collect();
    assert!(commands[0].ends_with("put greeting hello"), "{commands:?}");
    commands.iter().for_each(|command| succeeds(dir, command));
}

#[test]
fn flags_keep_the_settings_of_the_local_node_and_other_addresses_get_none() {
    let temporary = tempfile::tempdir().unwrap();
    let dir = temporary.path();
    let extra = free_tcp_port();
    let node = secured(dir, &format!("extra_http_addrs = ['http://{extra}']"));
    let addr = node.http();
    follow_banner(dir, &node);
    let list = "ASPEN_CONFIG=aspen.toml aspen user list";
    for flags in [
        String::new(),
        "--ca-cert ca".to_owned(),
        format!("--addr https://{addr}"),
        format!("--addr {addr}"),
        format!("--addr {addr} --ca-cert ca"),
    ] {
        succeeds(dir, &format!("{list} {flags}"));
    }
    fails(dir, &format!("{list} --addr https://{addr} --ca-cert ca"), "not valid for name");
    fails(dir, &format!("{list} --addr {extra}"), "the request has none");
    fails(dir, &format!("{list} --addr https://{addr},https://{addr}"), "UnknownIssuer");
}

#[test]
fn the_token_stays_away_from_an_advertised_address_if_the_certificate_is_unreadable() {
    let temporary = tempfile::tempdir().unwrap();
    let dir = temporary.path();
    let other = secured(dir, "");
    // The running node would accept the token. These settings describe a stopped node that advertises the
    // other's port.
    let own = free_tcp_port();
    let settings = format!(
        "http_addr = '{own}'\ntls_cert = 'DIR/missing'\nhttp_token_file = 'DIR/token'\n\
         advertise_client_urls = ['https://localhost:{}']",
        other.http().port()
    );
    write_secret(&dir.join("own.toml"), &settings.replace("DIR", dir.to_str().unwrap()));
    let list = "ASPEN_CONFIG=own.toml aspen user list --ca-cert ca";
    succeeds(dir, &format!("{list} --token-file token"));
    fails(dir, list, "the request has none");
    fails(dir, list, "cannot read the node's certificate");
    fails(dir, &format!("{list} --addr {own}"), &format!("from https://{own}"));
}

#[test]
fn with_client_certificates_the_local_node_is_reached_through_its_socket() {
    let temporary = tempfile::tempdir().unwrap();
    let dir = temporary.path();
    let node = secured(dir, "client_ca = 'DIR/ca'\nunix_socket = 'DIR/socket'");
    follow_banner(dir, &node);
    let list = "ASPEN_CONFIG=aspen.toml aspen user list";
    succeeds(dir, list);
    succeeds(dir, &format!("{list} --addr {}", node.http()));
    succeeds(dir, &format!("{list} --cert root --cert-key root.key"));
    fails(dir, &format!("{list} --addr https://{}", node.http()), "CertificateRequired");
}

#[test]
fn the_banner_of_a_node_without_a_file_of_settings_names_its_certificate() {
    let temporary = tempfile::tempdir().unwrap();
    let dir = temporary.path();
    Authority::new(dir, "ca").issue(dir, "server", VALID);
    write_secret(&dir.join("token"), "the-token-of-this-node");
    follow_banner(dir, &start(dir, &["--http-token-file", dir.join("token").to_str().unwrap()]));
}

#[test]
fn the_commands_after_a_recovery_work_as_printed() {
    let temporary = tempfile::tempdir().unwrap();
    let dir = temporary.path();
    let mut node = secured(dir, "");
    let ticket = shell(dir, "ASPEN_CONFIG=aspen.toml aspen ticket new").stdout;
    let mut lost = Node::new(2, dir, &["--join", str::from_utf8(&ticket).unwrap().trim()]).without_id();
    lost.start_serving();
    wait_until("the first node has learnt of the second", || {
        let members = shell(dir, "ASPEN_CONFIG=aspen.toml aspen --json member list").stdout;
        serde_json::from_slice::<Vec<serde_json::Value>>(&members).is_ok_and(|members| members.len() == 2)
    });
    lost.kill();
    node.kill();
    let advice =
        String::from_utf8(shell(dir, "aspen-node recover --config aspen.toml --yes").stdout).unwrap();
    let commands: Vec<_> = advice.lines().filter(|line| line.trim_start().starts_with("aspen ")).collect();
    assert_eq!(commands.len(), 3, "{advice}");
    node.start();
    commands.iter().for_each(|command| succeeds(dir, &format!("ASPEN_CONFIG=aspen.toml {command}")));
}

/// Sends a ClientHello whose server name is an IP address, as some ordinary clients do, and waits for the
/// reply.
fn greet_by_address(addr: SocketAddr) {
    // rustls sends no address as a name, so this name of the same length is replaced.
    const NAME: &str = "localhost";
    let config =
        ClientConfig::builder_with_provider(provider()).with_safe_default_protocol_versions().unwrap();
    let config = config.with_root_certificates(RootCertStore::empty()).with_no_client_auth();
    let mut hello = Vec::new();
    ClientConnection::new(Arc::new(config), NAME.try_into().unwrap()).unwrap().write_tls(&mut hello).unwrap();
    let at = hello.windows(NAME.len()).position(|window| window == NAME.as_bytes()).unwrap();
    hello[at..at + NAME.len()].copy_from_slice(Ipv4Addr::LOCALHOST.to_string().as_bytes());
    let mut stream = connect(addr);
    stream.write_all(&hello).unwrap();
    let mut record_type = [0];
    stream.read_exact(&mut record_type).unwrap();
    assert_eq!(record_type, [0x16], "the node goes on with the handshake");
}

#[test]
fn a_client_that_names_the_node_by_its_address_causes_no_log_line() {
    let temporary = tempfile::tempdir().unwrap();
    let dir = temporary.path();
    Authority::new(dir, "ca").issue(dir, "server", VALID);
    let mut node = start(dir, &[]);
    greet_by_address(node.http());
    node.terminate();
    assert!(!node.log().contains("SNI") && !node.log().contains("TLS"), "{}", node.log());
}
