//! Files as people save them give the same result as clean ones, or an error that names the cause.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{Command, Output};

use aspen_node::identity;
use serde_json::json;

use super::{REFUSED, assert_data_kept, assert_ends, stopped_with_data, temporary_directory};
use crate::support::http::request;
use crate::support::node::Node;
use crate::support::{bearer, programs, wait_until};

const TOKEN: &str = "the-real-token-of-this-node";

/// Writes a private file, and returns its path.
fn save(dir: &Path, name: &str, bytes: impl AsRef<[u8]>) -> String {
    let path = dir.join(name);
    fs::write(&path, bytes).unwrap();
    fs::set_permissions(&path, Permissions::from_mode(0o600)).unwrap();
    path.display().to_string()
}

/// Text as Windows PowerShell saves it.
fn utf16(text: &str) -> Vec<u8> {
    format!("\u{feff}{}", text.replace('\n', "\r\n")).encode_utf16().flat_map(u16::to_le_bytes).collect()
}

fn run(program: &str, dir: &Path, arguments: &[&str]) -> Output {
    Command::new(program)
        .args(arguments)
        .current_dir(dir)
        .env_clear()
        .env("HOME", dir.join("home"))
        .output()
        .unwrap()
}

/// The exit code and all output of `--check-config`.
fn check(dir: &Path, flags: &[&str]) -> (i32, String) {
    let output = run(programs::NODE, dir, &[flags, &["--check-config"]].concat());
    (output.status.code().unwrap(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
}

#[track_caller]
fn assert_check(dir: &Path, flags: &[&str], code: i32, part: &str) {
    let (found, said) = check(dir, flags);
    assert!(
        found == code && said.contains(part),
        "{flags:?}: expected {code} and '{part}', got {found}: {said}"
    );
}

fn status(node: &Node, token: &str) -> u16 {
    bearer::post(node.http(), token, "/read", &json!({ "get": { "key": "k" } })).status
}

#[test]
fn a_comment_is_no_token_but_a_token_may_begin_with_a_hash_or_be_quoted() {
    let dir = temporary_directory();
    let file = save(dir.path(), "token", utf16(&format!("#berlin-production\n\n{TOKEN}\n# ask Ann\n")));
    let mut node = Node::new(1, dir.path(), &["--http-token-file", &file]);
    node.start();
    wait_until("the token is accepted", || status(&node, TOKEN) == 200);
    assert_eq!(status(&node, "#berlin-production"), 401);
    wait_until("the node warns", || node.log().contains("It is a comment"));
    let addr = format!("http://{}", node.http());
    let put = || {
        let output =
            run(programs::ASPEN, dir.path(), &["--addr", &addr, "--token-file", &file, "put", "k", "v"]);
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stderr).unwrap()
    };
    assert_eq!(put(), "");

    for (token, warning) in
        [("#q7Zr0pLw2xV9bN4m".to_owned(), "secrets and not comments"), (format!("\"{TOKEN}\""), "in quotes")]
    {
        save(dir.path(), "token", &token);
        node.signal("HUP");
        wait_until("the new token is accepted", || status(&node, &token) == 200);
        wait_until("the node warns", || node.log().contains(warning));
        assert_eq!(status(&node, TOKEN), 401);
        assert_eq!(put().contains("in quotes"), token.starts_with('"'));
    }
    assert!(!node.log().contains(TOKEN), "{}", node.log());

    for comments in [format!("# revoked:\n#{TOKEN}\n"), "#berlin-production\n".to_owned()] {
        save(dir.path(), "token", comments);
        assert_check(dir.path(), &["--http-token-file", &file], REFUSED, "only comments");
    }
}

#[test]
fn a_node_joins_with_a_saved_key_ticket_and_configuration() {
    let dir = temporary_directory();
    let mut one = Node::new(1, dir.path(), &[]);
    one.start_serving();
    let issued =
        run(programs::ASPEN, dir.path(), &["--addr", &format!("http://{}", one.http()), "ticket", "new"]);
    let ticket = String::from_utf8(issued.stdout).unwrap().trim().to_uppercase();
    let wrapped: Vec<_> = ticket.as_bytes().chunks(76).map(String::from_utf8_lossy).collect();
    let ticket = save(dir.path(), "ticket", format!("\u{feff}# for Zürich\r\n{}\r\n", wrapped.join("\r\n")));
    let public_key = identity::keygen(&dir.path().join("key")).unwrap();
    let key =
        save(dir.path(), "key", utf16(&fs::read_to_string(dir.path().join("key")).unwrap().to_uppercase()));
    let config = format!("# Zürich\nsecret_key_file = '{key}'\njoin_ticket_file = '{ticket}'\n");
    let config = save(dir.path(), "aspen.toml", utf16(&config));
    let mut two = Node::new(2, dir.path(), &["--config", &config]).without_id();
    two.start_serving();
    assert_eq!(two.peer().info.public_key, public_key);

    println!("a running member needs its ticket no more");
    fs::remove_file(&ticket).unwrap();
    assert_check(dir.path(), &["--config", &config, "--data-dir", "n2"], 0, "configuration OK");
    assert_check(dir.path(), &["--config", &config], REFUSED, "cannot read the secret file");
}

#[test]
fn a_configuration_that_cannot_be_read_is_refused_with_the_cause() {
    let dir = temporary_directory();
    for (saved, cause) in [
        (&b"node_id = 1\n# Z\xfcrich\n"[..], "but has other bytes at line 2 column 4"),
        (&utf16("node_id = 1\n")[2..], "or as UTF-16 with a byte order mark"),
        ("\nnode_id\u{a0}= 1\n".as_bytes(), "at line 2 column "),
        ("storage = “redb”\n".as_bytes(), "at line 1 column "),
        ("storage = \"redb\u{200b}\"\n".as_bytes(), "it is not one of the choices"),
    ] {
        assert_check(dir.path(), &["--config", &save(dir.path(), "aspen.toml", saved)], REFUSED, cause);
    }
    assert_check(dir.path(), &["--http-addr", "localhost:2379"], 0, "HTTP on 127.0.0.1:2379");
}

#[test]
fn a_token_in_utf16_without_a_mark_is_refused() {
    let dir = temporary_directory();
    let file = save(dir.path(), "token", &utf16(TOKEN)[2..]);
    assert_check(dir.path(), &["--http-token-file", &file], REFUSED, "or as UTF-16 with a byte order mark");
}

#[test]
fn a_parsers_error_gives_the_position_and_does_not_quote_the_input() {
    let dir = temporary_directory();
    let mut node = Node::new(1, dir.path(), &[]);
    node.start_serving();
    let secret = "Zk3m9QpLx7Vb2NcR8tYw4HsJ6dFg1AeU5iOo0KzXqWE";
    let assert_hidden = |said: &str, part: &str| {
        assert!(said.contains(part) && !said.contains(&secret[..8]) && said.len() < 2_000, "{part}: {said}");
    };
    let large = secret.repeat(20_000);
    for (path, body, part) in [
        ("/write", json!({ "put": large }), "invalid type: string, expected"),
        ("/write", json!({ &large: 1 }), "unknown field `…`, expected"),
        ("/v3/kv/range", json!({ "limit": large }), "in the field limit at line 1 column"),
    ] {
        let refused = node.post(path, &body);
        assert_eq!(refused.status, 400, "{part}");
        assert_hidden(&refused.body, part);
    }
    let addr = format!("http://{}", node.http());
    for (command, json) in [
        (&["txn"][..], format!("{{\n\"success\": \"{large}\"}}")),
        (&["import", "--file"], format!("{{\n\"keys\": \"{large}\"}}")),
    ] {
        let file = save(dir.path(), "input.json", json);
        let output = run(programs::ASPEN, dir.path(), &[&["--addr", &addr], command, &[&file]].concat());
        assert_eq!(output.status.code(), Some(2), "{command:?}");
        assert_hidden(&String::from_utf8(output.stderr).unwrap(), "expected a sequence at line 2 column");
    }
    let (code, said) = check(dir.path(), &["--config", &save(dir.path(), "secret", format!("{secret}=\n"))]);
    assert_eq!(code, REFUSED);
    assert_hidden(&said, "at line 1 column");
}

#[test]
fn json_is_read_with_a_byte_order_mark_and_values_keep_theirs() {
    let dir = temporary_directory();
    let mut node = Node::new(1, dir.path(), &[]);
    node.start_serving();
    let post = |path, body: &[u8]| request(node.http(), "POST", path, &bearer::headers(""), body);
    let value = "\u{feff}Zürich\u{a0}";
    for (key, encode) in
        [("bom", (|text| format!("\u{feff}{text}").into_bytes()) as fn(&str) -> Vec<u8>), ("utf16", utf16)]
    {
        post("/write", &encode(&json!({ "put": { "key": key, "value": value } }).to_string())).ok();
        let found = post("/v3/kv/range", &encode(&json!({ "key": bearer::text(key) }).to_string())).ok();
        assert_eq!(found["kvs"][0]["value"], bearer::text(value));
    }
    for path in ["/write", "/v3/kv/range"] {
        let refused = post(path, b"{\0}\0");
        assert!(refused.status == 400 && refused.body.contains("byte order mark"), "{refused:?}");
    }
    let txn = json!({ "success": [{ "put": { "key": "txn", "value": value } }] });
    let txn = save(dir.path(), "txn.json", utf16(&txn.to_string()));
    let output =
        run(programs::ASPEN, dir.path(), &["--addr", &format!("http://{}", node.http()), "txn", &txn]);
    assert!(output.status.success(), "{output:?}");
    assert_eq!(node.value("txn").as_deref(), Some(value));
}

#[test]
fn a_tilde_is_the_home_directory_unless_a_directory_of_that_name_holds_data() {
    let dir = temporary_directory();
    let (base, home) = (dir.path().display().to_string(), dir.path().join("home"));
    let in_base = || Node::new(1, dir.path(), &["--data-dir", "~/n1"]).with_launcher(&["env", "-C", &base]);
    assert_ends(&mut in_base(), REFUSED, &["data_dir", "HOME is not set"]);
    let mut node = in_base().with_env("HOME", &home.display().to_string());
    node.dir = home.join("n1");
    fs::create_dir(&home).unwrap();
    node.start_serving();
    node.kill();
    assert!(!dir.path().join("~").exists());

    fs::create_dir(dir.path().join("~")).unwrap();
    node.dir = stopped_with_data(1, &dir.path().join("~")).dir.clone();
    node.start_serving();
    assert_data_kept(&node);
    assert!(node.log().contains("is not in a home directory"), "{}", node.log());
}

#[test]
fn check_config_refuses_what_the_start_refuses_and_changes_nothing() {
    let dir = temporary_directory();
    let used = stopped_with_data(1, dir.path());
    let (nonsense, key) = (save(dir.path(), "nonsense", "nonsense\n"), dir.path().join("key"));
    identity::keygen(&key).unwrap();
    let path = |name: &str| dir.path().join(name).display().to_string();
    let (new, old, key, missing, peer) =
        (path("new"), path("n1"), path("key"), path("missing"), used.endpoint());
    for (data_dir, flags, cause) in [
        (&new, ["--secret-key-file", &nonsense].as_slice(), "does not hold a valid secret key"),
        (&new, &["--join-ticket-file", &nonsense], "it is not a join ticket"),
        (&new, &["--join-ticket-file", &missing], "cannot read the secret file"),
        (&new, &["--http-token-file", &nonsense], "the token has 8 bytes"),
        (&new, &["--tls-cert", &missing, "--tls-key", &missing], "cannot be used for TLS"),
        (&new, &["--peer", &peer, "--node-id", "1"], "node 1"),
        (&old, &["--secret-key-file", &key], "belongs to the key"),
        (&old, &["--node-id", "2"], "belongs to node 1"),
        (&nonsense, &[], "is not a directory"),
        (&path(""), &[], "and no Aspen data"),
    ] {
        let flags = [flags, &["--data-dir", data_dir]].concat();
        assert_check(dir.path(), &flags, REFUSED, cause);
        assert!(!Path::new(&new).exists());
        let mut node = Node::new(9, dir.path(), &flags).without_id();
        node.spawn();
        assert!(!node.wait_for_end().success() && node.last_log().contains(cause), "{}", node.last_log());
        fs::remove_dir_all(&new).ok();
    }
    assert_check(dir.path(), &["--data-dir", &old], 0, "configuration OK");
    assert_check(dir.path(), &["--data-dir", "new/below"], 0, "configuration OK");
    assert!(!Path::new(&new).exists());
}

#[test]
fn check_config_names_the_setting_and_the_path_of_each_unusable_file() {
    let dir = temporary_directory();
    let unfit = save(dir.path(), "unfit", "one\ntwo\n");
    let missing = dir.path().join("missing").display().to_string();
    let names = "initial_cluster = ['a', 'b']\niroh_addr = '127.0.0.1:4601'";
    for (setting, more, paths) in [
        ("secret_key_file", "", [&unfit, &missing].as_slice()),
        ("http_token_file", "", &[&unfit, &missing]),
        ("join_ticket_file", "", &[&unfit, &missing]),
        ("cluster_secret_file", names, &[&unfit, &missing]),
        ("tls_cert", "tls_key = 'key'", &[&unfit, &missing]),
        ("users.ann.password_file", "", &[&unfit]),
        ("unix_socket", "", &[&unfit]),
        ("unix_socket", "unix_socket_group = 'no-such-group'", &[&missing]),
    ] {
        for path in paths {
            let config = save(dir.path(), "aspen.toml", format!("{setting} = '{path}'\n{more}\n"));
            let (code, said) = check(dir.path(), &["--config", &config]);
            let is_named =
                said.contains(setting.trim_start_matches("users.ann.")) && said.contains(path.as_str());
            assert!(code == REFUSED && is_named, "{setting} = {path}: {code}: {said}");
        }
    }
}

#[test]
fn invalid_tls_file_ends_the_restarts_of_a_node_and_an_empty_one_does_not() {
    for (content, code) in [("no certificate", 2), ("", 1)] {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("pair.pem").display().to_string();
        std::fs::write(&file, content).unwrap();
        let mut node =
            crate::support::node::Node::new(1, dir.path(), &["--tls-cert", &file, "--tls-key", &file]);
        node.spawn();
        assert_eq!(node.wait_for_end().code(), Some(code), "{}", node.log());
    }
}
