//! Mistakes that are easy to make, and the messages that they get.

use super::*;

#[test]
fn a_misplaced_setting_is_refused_with_its_right_place() {
    for table in ["[roles.app]", "[users.ann]", "[raft]", "[[peers]]", "[[client_keys]]"] {
        let below = |line: &str| Given::file(format!("{table}\n{line}").leak());
        below("log_format = 'json'").refused(&["'log_format'", "Move it above the first table"]);
        below("kv.max_txn_ops = 1").refused(&["'kv'", "Move it above the first table"]);
        below("max_txn_ops = 1").refused(&["'max_txn_ops'", "below a line [kv]"]);
    }
    for line in ["history_revisions = 1", "'kv.history_revisions' = 1"] {
        Given::file(line).refused(&["below a line [kv]"]);
    }
}

#[test]
fn a_duration_is_never_rounded_or_guessed() {
    for line in ["rollback_window_s = '1500ms'", "rollback_window_s = '1M'"] {
        Given::file(line).refused(&["no known unit, or is more precise", "ms, s, m, h or d"]);
    }
    Given::file("healing_backoff_s = '1h'").refused(&["outside the range"]);
    Given::file("threads = '2s'").refused(&["wrong type"]);
}

#[test]
fn a_number_or_a_list_in_quotes_is_shown_how_to_write_it() {
    Given::file("raft.election_timeout_max_ms = '9'").refused(&["must not be in quotes"]);
    Given::file("initial_cluster = 'berlin,paris'").refused(&["a list needs brackets"]);
}

#[test]
fn a_setting_that_misses_its_purpose_gets_a_warning() {
    let key = iroh::SecretKey::generate().public();
    let client = format!("client_keys = [{{ name = 'ci', public_key = '{key}', prefixes = ['*'] }}]");
    let manual = format!("bootstrap = 'manual'\npeers = [{{ node_id = 2, public_key = '{key}' }}]");
    for (text, part) in [
        (&*manual.leak(), "peers is not the list of members"),
        ("roles.app.write = ['/service/*']", "begins with \"/service/\""),
        (&*client.leak(), "\"*\" of the client ci"),
        ("[kv]\nhistory_revisions = 9\nhistory_min_age_s = 9", "history_min_age_s has no effect"),
    ] {
        let warnings = Given::file(text).config().warnings();
        assert!(matches!(&warnings[..], [warning] if warning.contains(part)), "{warnings:?}");
    }
    assert!(Given::file("roles.app.read = ['a/']\nkv.history_revisions = 9").config().warnings().is_empty());
}

#[test]
fn the_summary_counts_the_listed_hosts() {
    let (_dir, secret) = private_file("q7Zp0xK2mV9sLr4TbN8cYw1HdF6gJe3A");
    let given = Given::flags(&["--initial-cluster", "a,b,c", "--cluster-secret-file", &secret]);
    let summary = given.load().unwrap().summary();
    assert!(summary.ends_with(":4601, 3 nodes in initial_cluster"), "{summary}");
}

#[test]
fn a_secret_in_the_wrong_place_is_not_repeated() {
    const SECRET: &str = "Zk3m9QpLx7Vb2NcR8tYw/HsJ6dFg1AeU5iOo0KzXqWE";
    let file = |text: &str| Given::file(text.replace("SECRET", SECRET).leak());
    for (given, part) in [
        (file("auto_tls = true\ncluster_secret = SECRET"), "at line 2 column "),
        (file("SECRET=\n"), "at line 1 column "),
        (file("'SECRET' = 1"), "unknown key '…'"),
        (file("cluster_secret = 'SECRET'"), "Did you mean 'cluster_secret_file'?"),
        (file("auto_tls = 'SECRET'"), "auto_tls, set by file"),
        (file("storage = 'SECRET'"), "it is not one of the choices"),
        (file("iroh_relay = 'SECRET'"), "the value is not 'disabled', 'n0' or"),
        (file("iroh_allow = ['eth0', 'SECRET']"), "in entry 2, the value is not a network"),
        (file("client_keys = ['SECRET']"), "in entry 1, the value is not a public key"),
        (file("peers = ['ticket1', 'SECRET']"), "entry 2 is not a valid ticket"),
        (file("peers = [{ 'SECRET' = 1 }]"), "the field '…' is not one of name, node_id"),
        (file("users.ann.'SECRET' = 1"), "users.ann.… is not a setting"),
        (Given::env("ASPEN_NODE_ID", SECRET), "node_id, set by environment variable ASPEN_NODE_ID"),
        (Given::flags(&["--http-addr", SECRET]), "http_addr, set by flag --http-addr"),
    ] {
        let error = given.load().unwrap_err();
        let shown = format!("{error} {error:?}");
        assert!(
            shown.contains(part) && !shown.contains(&SECRET[..8]),
            "no '{part}', or the secret, in: {shown}"
        );
    }
}
