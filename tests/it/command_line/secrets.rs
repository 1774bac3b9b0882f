//! Errors repeat no password and no control character, and secret files that others can read are named.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;

use crate::support::node::coverage_file;
use crate::support::programs::{ASPEN, NODE};

fn error_of(program: &str, typed: &str, dir: &Path) -> String {
    let mut command = Command::new(program);
    let output =
        command.args(typed.split(' ')).current_dir(dir).env_clear().envs(coverage_file()).output().unwrap();
    assert!(!output.status.success(), "{typed}: {output:?}");
    String::from_utf8(output.stderr).unwrap()
}

#[test]
fn refused_addresses_lose_their_passwords() {
    let dir = tempfile::tempdir().unwrap();
    for (program, typed) in [
        (ASPEN, "import URL"),
        (ASPEN, "--addr URL status"),
        (ASPEN, "make-mirror URL"),
        (ASPEN, "backup --check URL"),
        (ASPEN, "--json backup --check URL"),
        (NODE, "--check-config --http-addr URL"),
        (NODE, "--check-config --listen-client-urls URL"),
        (NODE, "--check-config --peers URL"),
    ] {
        for url in ["http://a:hunter2@127.0.0.1:1", "http://a:hunt/,hunt@127.0.0.1:1\r\x1b[2J"] {
            let error = error_of(program, &typed.replace("URL", url), dir.path());
            assert!(!error.contains("hunt") && !error.contains(['\r', '\x1b']), "{typed}: {error:?}");
        }
    }
}

#[test]
fn readable_credentials_and_identities_get_a_warning() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("secret");
    fs::write(&file, "").unwrap();
    for typed in ["backup --list s3://b/ --s3-credentials-file secret", "restore missing --identity secret"] {
        for (mode, warns) in [(0o644, true), (0o600, false)] {
            fs::set_permissions(&file, Permissions::from_mode(mode)).unwrap();
            let error = error_of(ASPEN, typed, dir.path());
            assert_eq!(error.contains("chmod 600 secret"), warns, "{typed}: {error}");
        }
    }
}

/// All that a program prints, with `value` in place of the word `URL`.
fn printed(program: &str, typed: &str, value: &str, dir: &Path) -> String {
    let words = typed.split(' ').map(|word| word.replace("URL", value));
    let output = Command::new(program)
        .args(words)
        .current_dir(dir)
        .env_clear()
        .envs(coverage_file())
        .output()
        .unwrap();
    String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
}

#[test]
fn passwords_with_odd_characters_are_hidden_with_and_without_a_scheme() {
    let dir = tempfile::tempdir().unwrap();
    for password in ["qz/qz@qz#qz", "qz qz", "123/qz", "12,qz, qz", "//qz", r#"qz"qz'qz\ qz"#] {
        for scheme in ["http://", ""] {
            let url = format!("{scheme}ann:{password}@127.0.0.1:1");
            fs::write(dir.path().join("unquoted"), format!("iroh_relay = {url}")).unwrap();
            for (program, typed) in [
                (ASPEN, "--addr URL status"),
                (ASPEN, "--addr 127.0.0.1:1 --endpoints URL get a"),
                (ASPEN, "--addr 127.0.0.1:1 import URL"),
                (ASPEN, "--addr 127.0.0.1:1 --json backup --check URL"),
                (NODE, "--print-config --advertise-client-urls URL"),
                (NODE, "--print-config --initial-cluster URL"),
                (NODE, "--print-config --iroh-relay URL"),
                (NODE, "--print-config --config unquoted"),
            ] {
                let text = printed(program, typed, &url, dir.path());
                assert!(!text.is_empty() && !text.contains("qz"), "{typed} with {url}: {text}");
            }
        }
    }
}

#[test]
fn printed_settings_have_no_password_of_a_relay() {
    let dir = tempfile::tempdir().unwrap();
    let text =
        printed(NODE, "--print-config --iroh-relay URL", "https://ann:two words@relay.example", dir.path());
    assert!(text.contains(r#"iroh_relay = "https://ann:***@relay.example""#), "{text}");
}

#[test]
fn a_secret_in_place_of_a_path_is_not_repeated() {
    let dir = tempfile::tempdir().unwrap();
    for secret in
        ["aspentokenqz0123456789abcdef0123456789abcdef", "qzQ3x/Zr8m1T+uVb0aYc7dEf2gHi4jKl5mNo6pQr9sT="]
    {
        for (program, typed) in [
            (ASPEN, "--addr 127.0.0.1:1 --token-file URL status"),
            (ASPEN, "--addr 127.0.0.1:1 --user ann --password-file URL status"),
            (ASPEN, "--addr 127.0.0.1:1 --cert URL status"),
            (ASPEN, "--addr 127.0.0.1:1 --token-file URL --endpoints 127.0.0.1:1 status"),
            (ASPEN, "context add home --addr 127.0.0.1:1 --token-file URL"),
            (ASPEN, "ca --cluster-secret-file URL"),
            (ASPEN, "connect --ticket-file URL"),
            (NODE, "--check-config --data-dir data --http-token-file URL"),
            (NODE, "--check-config --data-dir data --cluster-secret-file URL"),
        ] {
            let text = printed(program, typed, secret, dir.path());
            assert!(!text.is_empty() && !text.contains("qz"), "{typed}: {text}");
        }
    }
}
