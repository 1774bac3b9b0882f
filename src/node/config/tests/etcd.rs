use super::*;

const THREE: &str = "a=http://10.0.0.1:2380,b=http://10.0.0.2:2380,c=http://10.0.0.3:2380";

fn given(line: &str) -> Given {
    Given::flags(&line.split(' ').collect::<Vec<_>>())
}

#[test]
fn etcds_flags_give_the_same_settings_as_aspens() {
    let theirs = given(
        "--listen-client-urls=https://localhost:2379,https://0.0.0.0:2379 --listen-metrics-urls http://localhost:2381 \
         --cert-file=c --key-file k --trusted-ca-file ca --client-cert-auth --host-whitelist a,b --snapshot-count=9 \
         --heartbeat-interval 200 --election-timeout 2000 --log-level fatal",
    );
    let ours = Given::file(
        "raft = { snapshot_every_entries = 9, heartbeat_interval_ms = 200, election_timeout_min_ms = 2000, election_timeout_max_ms = 4000 }",
    );
    let flags = given(
        "--http-addr 0.0.0.0:2379 --metrics-addr 127.0.0.1:2381 --tls-cert c --tls-key k --client-ca ca \
         --allowed-hosts a,b --log-filter error",
    );
    assert_eq!(theirs.config(), Given { flags: flags.flags, ..ours }.config());
}

#[test]
fn the_retention_is_a_time_or_a_number_of_revisions() {
    for (retention, expected) in [
        ("2", (None, 7_200)),
        ("1h30m5s --auto-compaction-mode periodic", (None, 5_405)),
        ("1000 --auto-compaction-mode revision", (Some(1_000), 900)),
        ("0", (Some(1_000_000_000), 900)),
    ] {
        let kv = given(&format!("--auto-compaction-retention {retention}")).config().kv;
        assert_eq!((kv.history_revisions, kv.history_min_age_s), expected, "{retention}");
    }
    for wrong in ["", "3y", "5ms", "h", "5m --auto-compaction-mode revision"] {
        given(&format!("--auto-compaction-retention={wrong}")).refused(&["flag --auto-compaction-retention"]);
    }
}

#[test]
fn etcds_flags_never_weaken_what_they_ask_for() {
    given("--listen-client-urls https://127.0.0.1:2379").refused(&["there is no certificate"]);
    given("--listen-client-urls http://127.0.0.1:2379 --cert-file c --key-file k").refused(&["only TLS"]);
    given("--client-cert-auth=true --cert-file c --key-file k").refused(&["--trusted-ca-file"]);
    given("--listen-client-urls http://0.0.0.0:2379").refused(&["flag --listen-client-urls", "anyone"]);
    assert_eq!(given("--client-cert-auth=false").config().client_ca, None);
    for (flag, part) in [
        ("--listen-metrics-urls=http://127.0.0.1:2379,http://10.0.0.1:2379", "one address"),
        ("--listen-client-urls=unix://a,unix://b", "one Unix socket"),
        ("--listen-client-urls=http://berlin:2379", "an IP address or localhost"),
        ("--listen-client-urls=unixs:///run/etcd.sock", "http://"),
        ("--listen-metrics-urls=https://127.0.0.1:2381", "no TLS"),
    ] {
        let error = Flags::try_parse_from(["aspen-node", flag]).unwrap_err().to_string();
        assert!(error.contains(part), "{error}");
    }
}

#[test]
fn etcds_configuration_file_is_recognized() {
    for text in
        ["# etcd\nname: 'default'\n", "---\ndata-dir: /var/lib/etcd\n", "{\"listen-client-urls\": \"x\"}"]
    {
        Given::file(text).refused(&["configuration file of etcd", "TOML"]);
    }
    Given::file("http_addr = 127.0.0.1:2379").refused(&["not valid TOML"]);
}

#[test]
fn etcds_variables_are_named_without_their_values_and_change_nothing() {
    let given =
        Given::env("ETCD_DATA_DIR", "/hidden").and_env("ETCD_NAME", "hidden").and_env("ETCDCTL_API", "3");
    let loaded = given.load().unwrap();
    assert!(loaded.warning().unwrap().ends_with(": ETCD_DATA_DIR (use --data-dir), ETCD_NAME (use --name)"));
    assert_eq!(loaded.config, Given::default().config());
}

#[test]
fn a_new_node_that_is_given_several_members_does_not_start_alone() {
    let dir = tempfile::tempdir().unwrap();
    let with = |members| {
        Given::env("ETCD_INITIAL_CLUSTER", members).and_flags(&["--data-dir", dir.path().to_str().unwrap()])
    };
    with(THREE).refused(&["ETCD_INITIAL_CLUSTER lists 3 members", "--initial-cluster"]);
    with("a=http://10.0.0.1:2380,a=http://10.0.1.1:2380").config();
    with(THREE).and_flags(&["--bootstrap", "manual"]).config();
    fs::write(dir.path().join("metadata.redb"), "").unwrap();
    with(THREE).config();
    with(THREE).and_flags(&["--storage", "memory"]).refused(&["ETCD_INITIAL_CLUSTER"]);
}

#[test]
fn a_list_of_urls_advertises_the_address_that_other_machines_reach() {
    let config = |flags: &str| given(&format!("{flags} --tls-cert c --tls-key k --client-ca ca")).config();
    for (urls, ours) in [
        ("https://[::1]:1,https://10.0.0.1:1", "--http-addr 10.0.0.1:1 --extra-http-addrs [::1]:1"),
        ("http://localhost:1,https://[::1]:1", "--http-addr [::1]:1 --extra-http-addrs http://127.0.0.1:1"),
        ("https://0.0.0.0:1,https://[::]:1,https://[::1]:1", "--http-addr [::]:1"),
        ("unix:///run/a", "--unix-socket /run/a"),
    ] {
        assert_eq!(config(&format!("--listen-client-urls {urls}")), config(ours), "{urls}");
    }
}

#[test]
fn no_further_socket_opens_the_node_by_mistake() {
    for (flags, reason) in [
        ("--listen-client-urls http://127.0.0.1:1,http://10.0.0.1:1", "anyone"),
        ("--listen-client-urls unix:///run/a", "also has a TCP port"),
        ("--extra-http-addrs [::1]:1,[::]:2", "anyone"),
        ("--extra-http-addrs 10.0.0.1:1 --tls-cert c --tls-key k", "anyone"),
        ("--extra-http-addrs http://10.0.0.1:1 --tls-cert c --tls-key k --client-ca ca", "only TLS"),
        ("--extra-http-addrs localhost:4600", "overlaps"),
        ("--extra-http-addrs https://[::1]:1", "extra_http_addrs"),
        ("--unix-socket a --unix-socket-mode 0990", "not a mode"),
        ("--unix-socket-group a", "unix_socket is not set"),
    ] {
        given(flags).refused(&[reason]);
    }
}
