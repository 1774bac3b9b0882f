//! Certificates of a node that its clients refuse.

use std::path::Path;

use rcgen::{CertificateParams, ExtendedKeyUsagePurpose, date_time_ymd};

use super::{Authority, VALID, signed, start};
use crate::access::write_secret;
use crate::support::bearer::headers;
use crate::support::http::request;
use crate::support::node::{Node, free_tcp_port};
use crate::support::wait_until;

const TOKEN: &str = "the-token-of-the-node";

fn name(params: &mut CertificateParams, hosts: &[&str]) {
    let hosts: Vec<String> = hosts.iter().map(|host| (*host).to_owned()).collect();
    params.subject_alt_names = CertificateParams::new(hosts).unwrap().subject_alt_names;
}

/// Starts a node with a second, plain port. Also returns a function that gives the finding about its
/// certificate.
fn start_with_doctor(dir: &Path, urls: &str) -> (Node, impl Fn() -> String) {
    let (plain, token) = (free_tcp_port(), dir.join("token"));
    write_secret(&token, TOKEN);
    let flags = [
        format!("--extra-http-addrs=http://{plain}"),
        format!("--http-token-file={}", token.display()),
        format!("--advertise-client-urls={urls}"),
    ];
    let finding = move || {
        let diagnosis = request(plain, "GET", "/doctor", &headers(TOKEN), b"").ok();
        let mut findings = diagnosis["findings"].as_array().unwrap().iter();
        findings.find(|it| it["code"] == "certificate_unusable").map(ToString::to_string).unwrap_or_default()
    };
    (start(dir, &flags.each_ref().map(String::as_str)), finding)
}

#[test]
fn doctor_finds_a_certificate_for_another_time_host_or_purpose() {
    let temporary = tempfile::tempdir().unwrap();
    let dir = temporary.path();
    let ca = Authority::new(dir, "ca");
    signed(dir, &ca, "server", |params| params.not_before = date_time_ymd(VALID, 1, 1));
    let (_node, finding) = start_with_doctor(dir, "https://paris.aspen.test:1,https://[::1]:1");
    let reports = |severity: &str, text: &str| {
        wait_until(text, || finding().contains(text));
        assert!(finding().contains(severity), "{}", finding());
    };
    reports("critical", "is not valid before");

    signed(dir, &ca, "server", |params| name(params, &["berlin.aspen.test"]));
    reports("critical", "host paris.aspen.test or [::1]");

    signed(dir, &ca, "server", |params| name(params, &["paris.aspen.test"]));
    reports("warning", "host [::1]");

    signed(dir, &ca, "server", |params| {
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
    });
    reports("critical", "serverAuth");

    signed(dir, &ca, "server", |params| name(params, &["*.aspen.test", "::1"]));
    wait_until("the right certificate is no finding", || finding().is_empty());
}
