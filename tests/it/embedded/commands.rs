//! The operator's commands, as `examples/replicated.rs` lends them out. No node here has a client port,
//! except for the one that the commands must ignore.

use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt, chown};
use std::os::unix::process::CommandExt;
use std::process::Command;

use aspen::bootstrap::{Builder, ErrorKind};
use serde_json::Value;

use super::site::{Process, Ran, Site};
use super::{refusal, serving, stop};
use crate::access::write_secret;
use crate::support::node::Node;
use crate::support::{programs, skipped, wait_until};

const SECRET: &str = "the-made-up-secret-of-this-cluster-0123456789";

#[test]
fn a_host_follows_undoes_and_restores_in_a_directory_that_is_too_long_for_a_socket() {
    let data = ["d".repeat(200), "e".repeat(200)].join("/");
    let mut site = Site::new(&data, "");
    site.start();
    site.ok("put a first");
    fs::create_dir(site.path("chain")).unwrap();
    let follower = Process::spawn(&mut site.command("backup --follow chain/"));
    let await_in_chain = |site: &Site, value: &str| {
        wait_until("the chain has the value", || site.run("get a --backup chain/").out == value);
    };
    await_in_chain(&site, "first");

    // A killed program leaves its socket behind. The next one replaces it, and the follower finds that.
    site.kill();
    site.start();
    let written: Value = serde_json::from_str(&site.ok("put a wrong --json")).unwrap();
    await_in_chain(&site, "wrong");
    let undone = site.run(&format!("undo {}", written["revision"]));
    undone.assert(0, &format!("{} undo", site.name()));
    assert_eq!(site.ok("get a"), "first");
    await_in_chain(&site, "first");
    assert!(follower.terminate().success(), "the command handles the signal");

    site.stop();
    assert!(!site.path(&data).join("commands.sock").exists());
    fs::remove_dir_all(site.path(&data)).unwrap();
    site.start();
    assert_eq!(site.run("get a").code, 1);
    site.ok("restore chain/ --replace");
    assert_eq!(site.ok("get a"), "first");
}

#[test]
fn advice_names_the_host_and_values_stay_as_they_are() {
    let mut site = Site::new("data", "");
    let name = site.name();
    let unreached = site.run("status");
    unreached.assert(3, "check that the program runs");
    assert!(unreached.err.starts_with(&format!("{name}: ")), "{unreached:?}");
    site.run("wait-ready --within 100ms").assert(3, "check that the program runs");
    site.run("verify").assert(2, &format!("{name}: data_dir"));
    assert!(!site.path("data").exists(), "a command starts no node");

    site.start();
    site.run("doctor").assert(1, "does not survive the loss of node 1");
    for (words, code, suggested) in [
        ("get missing", 1, "range"),
        ("get missing --json", 1, "range"),
        ("client list", 0, "client add NAME"),
    ] {
        let ran = site.run(words);
        ran.assert(code, &format!("`{name} {suggested}`"));
        ran.assert_only_host();
    }
    let value = "run `aspen status`";
    Ran::of(site.command("put a").arg(value)).ok();
    for words in ["get a", "get a --json", "range", "history a", "export --prefix a"] {
        site.run(words).assert(0, value);
    }
    Ran::of(site.command("get").arg(value)).assert(1, &format!("there is no key {value}\n"));
    Ran::of(site.command("--json get").arg(value)).assert(1, &format!(r#""there is no key {value}""#));
    assert_eq!(Ran::of(site.command("lock job -- sh -c").arg("exit 7")).code, 7);
}

#[test]
fn the_help_has_the_offline_commands_and_neither_shell_nor_completions_nor_contexts() {
    let site = Site::new("data", "this is no TOML");
    let name = site.name();
    for (words, code) in [("", 2), ("--help", 0), ("help", 0)] {
        let help = site.run(words);
        for text in [&format!("Usage: {name}"), "\n  doctor ", "\n  recover ", "\n  keygen "] {
            help.assert(code, text);
        }
        let printed = help.out + &help.err;
        assert!(
            ["shell", "completion", "context", "ASPEN_"].iter().all(|it| !printed.contains(it)),
            "{printed}"
        );
    }
    let help = site.ok("--help");
    let listed =
        help.split_once("Global options").unwrap().0.lines().filter_map(|line| line.strip_prefix("  "));
    for command in listed.filter_map(|line| line.split(' ').next()).filter(|it| !["", "help"].contains(it)) {
        let help = site.run(&format!("help {command}"));
        help.assert(0, &format!("Usage: {name} {command}"));
        help.assert_only_host();
        let short = site.run(&format!("{command} -h"));
        short.assert(0, &format!("Usage: {name} {command}"));
        short.assert_only_host();
        assert!(short.out.lines().count() < 24 && !short.out.contains("Global options"), "{short:?}");
    }
    let short = site.run("-h");
    short.assert(0, &format!("`{name} COMMAND -h`"));
    short.assert(0, "recover, resume");
    short.assert_only_host();
    assert!(short.out.lines().count() < 24 && !short.out.contains("context"), "{short:?}");
    for words in ["completion bash", "context list", "--addr 127.0.0.1:1 recover"] {
        site.run(words).assert(2, "unrecognized subcommand");
    }
    for words in ["--context other status", "verify --config other.toml"] {
        site.run(words).assert(2, "only the program's own settings");
    }
    site.run("status").assert(3, "settings.toml");

    // On a terminal, `aspen` would open its shell.
    let mut terminal = rexpect::session::spawn_command(site.command(""), Some(30_000)).unwrap();
    assert!(terminal.exp_eof().unwrap().contains("Offline commands"));
}

/// Starts a node of another cluster, and a host. Each has its own value of the key `whose`.
fn beside_another_node() -> (Node, Site) {
    let mut site = Site::new("data", "");
    let mut other = Node::new(1, &site.path(""), &[]);
    other.start_serving();
    Ran::of(programs::aspen_at(other.http()).args(["put", "whose", "other"])).ok();
    site.start();
    site.ok("put whose own");
    (other, site)
}

#[test]
fn the_commands_ignore_contexts_and_variables() {
    let (other, mut site) = beside_another_node();
    let (address, home, file) = (other.http().to_string(), site.path("home"), site.path("other.toml"));
    fs::write(&file, format!("http_addr = '{address}'")).unwrap();
    for words in [["context", "add", "other"], ["context", "use", "other"]] {
        Ran::of(programs::aspen_at(&address).env("HOME", &home).args(words)).ok();
    }
    let (home, file) = (home.to_str().unwrap(), file.to_str().unwrap());
    let for_other = [("HOME", home), ("ASPEN_ADDR", &address), ("ASPEN_CONFIG", file)];
    for (name, value) in for_other {
        assert_eq!(Ran::of(programs::aspen().env(name, value).args(["get", "whose"])).ok(), "other");
        assert_eq!(Ran::of(site.command("get whose").env(name, value)).ok(), "own", "{name}");
    }
    let names = "CONTEXT PARENT_CONTEXT ADDR CLUSTER_ID TOKEN_FILE CA_CERT CERT CERT_KEY USER PASSWORD_FILE S3_VIRTUAL_HOST DATA_DIR";
    let unusable = || names.split(' ').map(|name| (format!("ASPEN_{name}"), "/un usable"));
    Ran::of(site.command("backup copy.aspen").envs(unusable())).ok();
    assert_eq!(site.ok(&format!("--addr {address} get whose")), "other", "a flag still counts");

    site.stop();
    Ran::of(site.command("get whose").envs(for_other)).assert(3, "commands.sock");
    Ran::of(site.command("verify").envs(unusable())).ok();
}

#[test]
fn the_commands_ignore_the_settings_and_credentials_of_the_machines_node() {
    if !rustix::process::geteuid().is_root() {
        return skipped(
            "the_commands_ignore_the_settings_and_credentials",
            "needs root, to mount its own /etc",
        );
    }
    let (other, site) = beside_another_node();
    for dir in ["etc/aspen", "etc/credstore"] {
        fs::create_dir_all(site.path(dir)).unwrap();
    }
    fs::write(site.path("etc/aspen/aspen.toml"), format!("http_addr = '{}'", other.http())).unwrap();
    write_secret(&site.path("etc/credstore/aspen.cluster-secret"), SECRET);
    let with_etc = |inner: &Command| {
        let mut command = Command::new("unshare");
        command.args(["--mount", "sh", "-c", r#"mount --bind etc /etc && exec "$@""#, "sh"]);
        command.arg(inner.get_program()).args(inner.get_args()).current_dir(site.path(""));
        command.env_clear().envs(std::env::vars_os().filter(|(name, _)| name == "PATH"));
        Ran::of(command.envs(inner.get_envs().filter_map(|(name, value)| Some((name, value?)))))
    };
    assert_eq!(with_etc(programs::aspen().args(["get", "whose"])).ok(), "other");
    with_etc(programs::aspen().arg("ca")).assert(0, "BEGIN CERTIFICATE");

    assert_eq!(with_etc(&site.command("get whose")).ok(), "own");
    with_etc(&site.command("ca")).assert(2, "found no cluster secret");
    write_secret(&site.path("cluster-secret"), SECRET);
    Ran::of(site.command("ca").env("CREDENTIALS_DIRECTORY", site.path("")))
        .assert(2, "found no cluster secret");
}

#[test]
fn the_commands_have_all_permissions_unless_they_log_in() {
    let mut site = Site::new("data", "auto_tls = true\ncluster_secret_file = 'secret'");
    write_secret(&site.path("secret"), SECRET);
    write_secret(&site.path("password"), "the password");
    site.start();
    for command in ["ca", "token"] {
        let of_file =
            Ran::of(programs::aspen().args([command, "--cluster-secret-file"]).arg(site.path("secret")));
        assert_eq!(site.ok(command), of_file.ok());
    }
    for user in ["root", "ann"] {
        site.ok(&format!("user add {user} --new-password-file password"));
    }
    site.ok("user grant-role root root");
    site.ok("auth enable");
    site.ok("put a 1");
    site.ok("backup copy.aspen");
    site.ok("client add app --prefix /app/ --token");
    site.ok("client rotate app --out app");
    assert_eq!(std::fs::read_to_string(site.path("app/ca.pem")).unwrap().trim(), site.ok("ca").trim());
    assert_eq!(site.run("--user ann --password-file password put a 2").code, 4);
}

#[test]
fn only_the_programs_user_and_root_reach_the_node() {
    const OWNER: u32 = 47_111;
    const OTHER_UID: u32 = 47_112;
    if !rustix::process::geteuid().is_root() {
        return skipped(
            "only_the_programs_user_and_root_reach_the_node",
            "needs root, to act as other users",
        );
    }
    let mut site = Site::new("data", "");
    let set_mode = |path, mode| fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
    chown(site.path(""), Some(OWNER), Some(OWNER)).unwrap();
    set_mode(site.path(""), 0o755);
    set_mode(site.path("settings.toml"), 0o644);
    site.user = Some(OWNER);
    site.start();
    site.ok("put a 1");
    assert_eq!(Ran::of(site.command("get a").uid(0)).ok(), "1");
    for mode in [0o700, 0o755] {
        set_mode(site.path("data"), mode);
        // The other user is even in the owner's group.
        let refused = Ran::of(site.command("put a 2").uid(OTHER_UID));
        refused.assert(3, "this user may not use the socket");
        refused.assert(3, "run the command as the program's user, or as root");
    }
    assert_eq!(site.ok("get a"), "1");
    site.stop();
    Ran::of(site.command("verify").uid(0)).ok();
}

#[tokio::test]
async fn only_a_node_that_asks_for_the_socket_has_it_and_that_needs_a_directory() {
    let dir = tempfile::tempdir().unwrap();
    let socket = dir.path().join("commands.sock");
    let node = serving(Builder::on_disk(dir.path())).await;
    assert!(!socket.exists());
    stop(&node).await;

    fs::write(&socket, "").unwrap();
    let error = refusal(Builder::on_disk(dir.path()).command_socket()).await;
    assert_eq!(error.kind(), ErrorKind::NeedsOperator);
    let error = error.to_string();
    assert!(error.contains("is not a socket. Remove") && !error.contains("unix_socket"), "{error}");

    let error = refusal(Builder::in_memory().command_socket()).await;
    assert_eq!(error.kind(), ErrorKind::InvalidSettings);
    assert!(error.to_string().contains("set data_dir"), "{error}");
}

#[test]
fn the_commands_say_what_a_node_waits_for() {
    let [own, absent] = [(); 2].map(|()| crate::support::node::free_udp_port().to_string());
    let settings = format!(
        "initial_cluster = ['{own}', '{absent}']\niroh_addr = '{own}'\ncluster_secret_file = 'secret'"
    );
    let mut site = Site::new("data", &settings);
    write_secret(&site.path("secret"), SECRET);
    site.spawn();
    wait_until("the command names the reason", || site.run("status").err.contains(&absent));
    site.run("doctor").assert(3, &absent);
}

#[test]
fn the_commands_reach_a_running_node_although_its_settings_have_a_typo() {
    let mut site = Site::new("data", "");
    site.start();
    fs::write(site.path("settings.toml"), "storag = 1").unwrap();
    site.run("put a 1").assert(0, "cannot start again with its settings");
    assert_eq!(site.ok("get a"), "1");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_undo_tells_the_program_from_its_operator() {
    let site = Site::new("data", "");
    let node = serving(Builder::on_disk(site.path("data")).command_socket()).await;
    wait_until("the cluster records authors", || {
        site.ok("put by-operator 1");
        site.ok("history by-operator").contains("node token")
    });
    let written = node.client().put("by-program", "1").await.unwrap().revision;
    site.ok("put by-operator 2");
    site.ok(&format!("undo {written}..{} --by program", written + 1));
    assert_eq!((site.run("get by-program").code, site.ok("get by-operator")), (1, "2".to_owned()));
    stop(&node).await;
}
