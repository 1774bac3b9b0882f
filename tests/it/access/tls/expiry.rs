//! Certificates that are about to expire, and what happens when they do.

use std::net::SocketAddr;
use std::time::{Duration, UNIX_EPOCH};

use aspen_client::tls::Connector;
use rcgen::{CertificateParams, date_time_ymd};

use super::{Authority, CA, EXPIRED, Kept, VALID, files, join, put, signed, start};
use crate::support::http::request;
use crate::support::node::free_tcp_port;
use crate::support::tunnel::aspen;
use crate::support::{PATIENCE, eventually, wait_until, wait_within};

const DAY_S: u64 = 24 * 60 * 60;

const OF_FILES: &str = "aspen_tls_certificate_expiry_timestamp_seconds";
const OF_CLIENTS: &str = "aspen_tls_client_certificate_expiry_timestamp_seconds";

fn end_in(params: &mut CertificateParams, seconds: u64) {
    params.not_after =
        date_time_ymd(1970, 1, 1) + UNIX_EPOCH.elapsed().unwrap() + Duration::from_secs(seconds);
}

fn ca_for(params: &mut CertificateParams, days: u64) {
    params.is_ca = CA;
    end_in(params, days * DAY_S);
}

/// The days from now until the time of a series, rounded up.
fn days_left(metrics: SocketAddr, series: &str) -> Option<u64> {
    let page = request(metrics, "GET", "/metrics", "", b"").body;
    let at_s = page.lines().find_map(|line| line.strip_prefix(series)?.trim().parse::<u64>().ok())?;
    Some(at_s.saturating_sub(UNIX_EPOCH.elapsed().unwrap().as_secs()).div_ceil(DAY_S))
}

#[tokio::test(flavor = "multi_thread")]
async fn doctor_and_the_metrics_cover_the_chain_client_ca_and_connected_clients() {
    let temporary = tempfile::tempdir().unwrap();
    let dir = temporary.path();
    let ca = Authority::new(dir, "ca");
    signed(dir, &ca, "sub", |params| ca_for(params, 3)).issue(dir, "server", VALID);
    join(dir, "leaf", &["server"]);
    join(dir, "server", &["leaf", "sub"]);
    signed(dir, &ca, "old", |params| ca_for(params, 2));
    join(dir, "clients", &["ca", "old"]);
    ca.issue(dir, "admin", VALID);
    signed(dir, &ca, "scheduler", |params| end_in(params, DAY_S));
    signed(dir, &ca, "team", |params| ca_for(params, 5)).issue(dir, "worker", VALID);
    join(dir, "worker", &["worker", "team"]);
    let (metrics, clients) = (free_tcp_port(), dir.join("clients"));
    let node =
        start(dir, &["--client-ca", clients.to_str().unwrap(), "--metrics-addr", &metrics.to_string()]);
    let doctor = || {
        let line =
            format!("--addr https://{} --ca-cert ca --cert admin --cert-key admin.key doctor", node.http());
        String::from_utf8(aspen(dir).args(line.split(' ')).current_dir(dir).output().unwrap().stdout).unwrap()
    };
    let reports = |text: &str| wait_until(text, || doctor().contains(text));

    println!("phase: the files");
    reports("warning: the CA 'CN=sub' in tls_cert of node 1");
    reports("warning: the certificate 'CN=old' in client_ca of node 1");
    wait_until("the metric has the end of client_ca", || days_left(metrics, OF_FILES) == Some(2));
    join(dir, "clients", &["ca"]);
    wait_until("the metric has the end of the chain", || days_left(metrics, OF_FILES) == Some(3));
    wait_until("the removed CA is not reported", || !doctor().contains("CN=old"));

    println!("phase: connected clients");
    let of_client = |name: &str| days_left(metrics, &format!("{OF_CLIENTS}{{client=\"{name}\"}}"));
    for (name, subject, days) in [("scheduler", "CN=scheduler", 1), ("worker", "CN=team", 5)] {
        let mut connection = Kept::open(&node, files(dir, "ca", Some(name))).await;
        assert_eq!(connection.post("maintenance/status", "").await, Some(200));
        reports(&format!("warning: the certificate '{subject}', with which the client '{name}' connects"));
        wait_until("the client has its series", || of_client(name) == Some(days));
    }
    assert_eq!(of_client("admin"), None);
    assert!(!doctor().contains("'admin'"));

    println!("phase: more certificates than are named, and a truncated file");
    assert!(!doctor().contains("More certificates expire soon"));
    join(dir, "clients", &[&["ca"][..], &["old"; 21]].concat());
    reports("More certificates expire soon");
    let whole = std::fs::read(&clients).unwrap();
    std::fs::write(&clients, &whole[..whole.len() - 100]).unwrap();
    wait_until("the entry is named", || node.log().contains("a PEM section that is truncated"));

    println!("phase: an expired CA is critical in client_ca, and never replaces a valid chain");
    signed(dir, &ca, "late", |params| (params.is_ca, params.not_after) = (CA, date_time_ymd(EXPIRED, 1, 1)));
    join(dir, "clients", &["ca", "late"]);
    reports("critical: the certificate 'CN=late' in client_ca of node 1");
    join(dir, "server", &["leaf", "late"]);
    wait_until("the chain is refused", || {
        node.log().contains("2001 +00:00. The previous certificate stays in use")
    });
    put(&node, files(dir, "ca", Some("admin"))).await.unwrap();
}

#[test]
fn a_new_short_lived_certificate_is_not_reported() {
    let temporary = tempfile::tempdir().unwrap();
    let dir = temporary.path();
    signed(dir, &Authority::new(dir, "ca"), "server", |params| {
        end_in(params, 12 * DAY_S);
        params.not_before = params.not_after - Duration::from_secs(12 * DAY_S);
    });
    let metrics = free_tcp_port();
    let node = start(dir, &["--metrics-addr", &metrics.to_string()]);
    wait_until("the warning is set for the last day", || {
        days_left(metrics, "aspen_tls_certificate_warning_timestamp_seconds") == Some(11)
    });
    assert!(!node.log().contains("expires on"));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_log_names_a_client_before_and_when_it_is_disconnected() {
    let temporary = tempfile::tempdir().unwrap();
    let dir = temporary.path();
    let ca = Authority::new(dir, "ca");
    ca.issue(dir, "server", VALID);
    let node = start(dir, &["--client-ca", dir.join("ca").to_str().unwrap()]);
    signed(dir, &ca, "scheduler", |params| end_in(params, 20));
    let mut connection = Kept::open(&node, files(dir, "ca", Some("scheduler"))).await;
    assert_eq!(connection.post("maintenance/status", "").await, Some(200));

    let is_announced =
        |line: &str| line.contains("the client 'scheduler' connects") && line.contains("expires on");
    wait_until("the end is announced", || node.log().lines().any(is_announced));
    wait_within(2 * PATIENCE, "the client is named", || {
        node.log().contains("disconnected the client 'scheduler'")
    });
    let connection = tokio::sync::Mutex::new(connection);
    let has_ended = async || connection.lock().await.post("maintenance/status", "").await.is_none();
    eventually("the connection ends", has_ended).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_that_keeps_reconnecting_notices_that_its_server_has_expired() {
    let temporary = tempfile::tempdir().unwrap();
    let dir = temporary.path();
    let ca = Authority::new(dir, "ca");
    ca.issue(dir, "server", VALID);
    let node = start(dir, &[]);
    signed(dir, &ca, "server", |params| end_in(params, 15));
    let connector = Connector::new(&files(dir, "ca", None), &[]).unwrap();
    let is_refused = async || match Kept::through(&connector, &node).await {
        Ok(mut connection) => {
            // The tickets with which a session could be resumed arrive before the reply.
            connection.post("maintenance/status", "").await;
            false
        }
        Err(error) => error.contains("certificate expired"),
    };
    eventually("the node is refused", is_refused).await;
}
