//! An administrator's computer with a context for each of two clusters.

use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

use rexpect::session::spawn_command;
use serde_json::{Value as Json, json};
use tempfile::TempDir;

use crate::support::node::Node;
use crate::support::{PATIENCE, programs, skipped};

/// A user's home directory, which is also the working directory of commands.
pub(super) struct Laptop(TempDir);

impl Laptop {
    pub(super) fn new() -> Self {
        Self(tempfile::tempdir().unwrap())
    }

    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    pub(super) fn write(&self, name: &str, text: &str) {
        fs::write(self.path(name), text).unwrap();
        fs::set_permissions(self.path(name), Permissions::from_mode(0o600)).unwrap();
    }

    /// Starts a cluster of one node. Its token is in the file `NAME.token`, and its context is `name`.
    pub(super) fn cluster(&self, name: &str, flags: &[&str]) -> Node {
        let token = format!("{name}.token");
        self.write(&token, &format!("the-made-up-token-of-{name}"));
        fs::create_dir(self.path(name)).unwrap();
        let mut node = Node::new(1, &self.path(name), flags)
            .with_flags(["--http-token-file", self.path(&token).to_str().unwrap()]);
        node.start();
        self.says(&format!("context add {name} --addr {} --token-file {token}", node.http()));
        self.says(&format!("--context {name} wait-ready"));
        node
    }

    /// Builds the command for a line that may begin with variables.
    pub(super) fn command(&self, line: &str) -> Command {
        let mut command = programs::aspen();
        command.current_dir(self.0.path()).env("HOME", self.0.path());
        for word in line.split_whitespace() {
            match word.split_once('=').filter(|_| word.starts_with("ASPEN_")) {
                Some((variable, value)) => command.env(variable, value),
                None => command.arg(word),
            };
        }
        command
    }

    fn run(&self, line: &str) -> Output {
        self.command(line).output().unwrap()
    }

    #[track_caller]
    pub(super) fn says(&self, line: &str) -> String {
        let output = self.run(line);
        assert!(output.status.success(), "{line}: {output:?}");
        String::from_utf8(output.stdout).unwrap().trim_end().to_owned()
    }

    /// Checks a command's exit code and a part of its standard error, which it returns.
    #[track_caller]
    pub(super) fn ends(&self, line: &str, code: i32, part: &str) -> String {
        let output = self.run(line);
        let said = String::from_utf8_lossy(&output.stderr).into_owned();
        assert!(output.status.code() == Some(code) && said.contains(part), "{line}: {output:?}");
        said
    }
}

pub(super) fn mode(path: &Path) -> u32 {
    path.metadata().unwrap().permissions().mode() & 0o777
}

#[test]
fn flags_and_variables_choose_the_cluster_and_credentials_stay_with_their_addresses() {
    let laptop = Laptop::new();
    let (home, work) = (laptop.cluster("home", &[]), laptop.cluster("work", &[]));
    let (at_home, at_work) = (home.http(), work.http());
    laptop.says("--context home put place home");
    laptop.says("put place work --context work");
    laptop.ends(&format!("--addr {at_home} get place"), 4, "the request has none");
    laptop.says("context use home");

    let of_work = format!("ASPEN_ADDR={at_work} ASPEN_TOKEN_FILE=work.token");
    let flags_of_work = format!("--addr {at_work} --token-file work.token");
    for (line, place) in [
        ("", "home"),
        (&format!("--addr {at_home}"), "home"),
        ("--context work", "work"),
        ("ASPEN_CONTEXT=work", "work"),
        ("ASPEN_CONTEXT=work --context home", "home"),
        (&of_work, "work"),
        (&flags_of_work, "work"),
        (&format!("ASPEN_CONTEXT=home {flags_of_work}"), "work"),
        (&format!("{of_work} ASPEN_USER=ann --context home"), "home"),
    ] {
        assert_eq!(laptop.says(&format!("{line} get place")), place, "{line}");
    }
    assert_eq!(laptop.command("get place").current_dir("/").output().unwrap().stdout, b"home");

    laptop.write("work.toml", &format!("http_addr = '{at_work}'"));
    for (line, code, part) in [
        (&*format!("--addr {at_work}"), 4, "the request has none"),
        (&format!("ASPEN_ADDR={at_work}"), 4, "the request has none"),
        ("ASPEN_CONFIG=work.toml", 4, "the request has none"),
        (&format!("--context none --addr {at_home}"), 4, "the request has none"),
        ("--token-file work.token", 4, "is not valid"),
        ("ASPEN_TOKEN_FILE=work.token", 4, "is not valid"),
        (&format!("--context home --addr {at_home},{at_work}"), 2, "not an address of the context home"),
        (&format!("ASPEN_CONTEXT=home {of_work}"), 2, "not an address of the context home"),
        ("--context typo", 2, "there is no context typo"),
        ("ASPEN_CONTEXT=", 2, "a context's name"),
    ] {
        laptop.ends(&format!("{line} get place"), code, part);
    }

    // Suggestions and deletions name the context, also if the command does not.
    laptop.ends("get missing", 1, "`aspen --context home range`");
    assert_eq!(laptop.ends("del place --dry-run", 0, "").matches("context").count(), 0);
    laptop.ends("del place", 0, "using the context home");
    laptop.ends("--context work compact 1 --json", 0, r#"{"note":"using the context work"}"#);

    laptop.write(".config/aspen/contexts.json", "{");
    laptop.ends("get place", 2, "contexts.json");
    laptop.ends("context add new --addr 127.0.0.1:1", 2, "contexts.json");
    assert_eq!(laptop.says(&format!("{flags_of_work} get place")), "work");
}

#[test]
fn the_shell_shows_its_context_and_keeps_it() {
    let laptop = Laptop::new();
    let _nodes = ["home", "work"].map(|name| {
        let node = laptop.cluster(name, &[]);
        laptop.says(&format!("--context {name} put place at-{name}"));
        node
    });
    laptop.says("context use home");
    let mut screen = spawn_command(laptop.command(""), Some(PATIENCE.as_secs() * 1_000)).unwrap();
    screen.exp_string("aspen home> ").unwrap();
    laptop.says("context use work");
    for (line, place) in [("get place", "at-home"), ("get place --context work", "at-work")] {
        screen.send_line(line).unwrap();
        assert_eq!(screen.exp_regex("at-(home|work)").unwrap().1, place);
        screen.exp_string("aspen home> ").unwrap();
    }
    screen.send_line("exit").unwrap();
    screen.exp_eof().unwrap();
}

#[test]
fn contexts_are_checked_and_saved_privately_and_no_concurrent_change_is_lost() {
    let laptop = Laptop::new();
    let list = || serde_json::from_str::<Json>(&laptop.says("context list --json")).unwrap();
    laptop.ends("context list", 0, "there are no contexts");
    laptop.write("token", "a-made-up-token-0123456789");
    laptop.write("empty", "");
    laptop.write("ca.pem", include_str!("../../fixtures/authority.pem"));
    for (flags, part) in [
        ("ASPEN_ADDR=a", "needs the flag --addr"),
        ("--addr a --token-file missing", "no regular file at missing"),
        ("--addr a --token-file empty", "the token has 0 bytes"),
        ("--addr a --ca-cert empty", "no certificate"),
        ("--addr https://a,b --ca-cert ca.pem", "http://b:4600 is without TLS"),
        ("--addr a --token-file token --user ann", "either a token or a user"),
        ("--addr a --user ann:secret", "a password does not belong"),
        ("--addr a --password-file token", "no user was given"),
    ] {
        laptop.ends(&format!("context add home {flags}"), 2, part);
    }
    laptop.ends("context add none --addr a", 2, "stands for no context");
    laptop.ends("context use home", 2, "there is no context home");

    laptop.says("ASPEN_TOKEN_FILE=token context add home --addr a");
    assert_eq!(list()["contexts"]["home"]["token_file"], Json::Null);
    laptop.ends("context add home --addr b", 2, "--replace");
    laptop.says("context add home --addr b --token-file token --replace");
    laptop.ends("ASPEN_ADDR=a context use home", 0, "ASPEN_ADDR");
    let table = laptop.says("context list");
    assert!(table.lines().any(|row| row.contains('*') && row.contains("https://b:4600")), "{table}");
    let file = laptop.path(".config/aspen/contexts.json");
    assert_eq!((mode(file.parent().unwrap()), mode(&file)), (0o700, 0o600));
    assert!(!fs::read_to_string(&file).unwrap().contains("made-up"));

    let add =
        |number| laptop.command(&format!("context add c{number} --addr a")).stdout(Stdio::null()).spawn();
    for adding in (0..16).map(add).collect::<Vec<_>>() {
        assert!(adding.unwrap().wait().unwrap().success());
    }
    laptop.ends("context remove home", 0, "no context is current");
    assert_eq!((list()["contexts"].as_object().unwrap().len(), &list()["current"]), (16, &Json::Null));
    laptop.says("context use c1");
    laptop.says("context use none");
    assert_eq!(list()["current"], Json::Null);
}

#[test]
fn an_unknown_field_spoils_only_its_own_context_and_survives_a_rewrite() {
    let laptop = Laptop::new();
    let file = ".config/aspen/contexts.json";
    let stored = || serde_json::from_slice::<Json>(&fs::read(laptop.path(file)).unwrap()).unwrap();
    fs::create_dir_all(laptop.path(".config/aspen")).unwrap();
    laptop.write(file, "\n");
    let node = laptop.cluster("home", &[]);
    let home = json!({"addr": [node.http().to_string()], "token_file": laptop.path("home.token")});
    assert_eq!(stored(), json!({"contexts": {"home": home}}), "no unset field is written");

    let mut saved = json!({"later": [1], "contexts": {
        "home": {"addr": home["addr"], "token_file": "~/home.token", "later": null},
        "work": {"addr": ["a"], "later": "on"},
    }});
    laptop.write(file, &saved.to_string());
    laptop.says("context use home");
    saved["current"] = "home".into();
    assert_eq!(stored(), saved);
    assert!(laptop.command("put a 1").current_dir("/").output().unwrap().status.success());
    for line in ["--context work get a", "context use work"] {
        laptop.ends(line, 2, "the context work: unknown field `later`");
    }
    assert!(laptop.says("context list").contains("unknown field `later`"));
    laptop.says("context remove work");
    assert_eq!(stored()["later"], json!([1]));
}

#[test]
fn the_files_that_root_writes_into_a_home_directory_stay_its_users() {
    if !rustix::process::geteuid().is_root() {
        return skipped("the_files_that_root_writes_into_a_home_directory", "needs root, to change an owner");
    }
    let laptop = Laptop::new();
    chown(laptop.path(""), Some(65_534), Some(65_534)).unwrap();
    let _node = laptop.cluster("home", &[]);
    for line in ["context use home", "put a 1"] {
        laptop.says(line);
    }
    for name in [
        ".config",
        ".config/aspen/contexts.json",
        ".config/aspen/contexts.lock",
        ".local/state/aspen/clusters",
    ] {
        assert_eq!(laptop.path(name).metadata().unwrap().uid(), 65_534, "{name}");
    }
}

#[test]
fn a_command_that_contacts_no_node_needs_no_file_of_a_connection() {
    let laptop = Laptop::new();
    laptop.write("secret", "the-first-made-up-secret-0123456789");
    laptop.write("empty", "");
    for command in ["ca", "token"] {
        let variables = "ASPEN_CA_CERT=empty ASPEN_TOKEN_FILE=empty ASPEN_CONTEXT=missing";
        laptop.says(&format!("{variables} {command} --cluster-secret-file secret"));
        laptop.ends(&format!("--context work {command}"), 2, "leave out --context");
    }
}

#[test]
fn a_context_with_a_dead_address_is_reported_and_changed_without_losing_its_token() {
    let laptop = Laptop::new();
    let node = laptop.cluster("home", &[]);
    let (live, dead) = (node.http(), crate::support::node::free_tcp_port());
    laptop.ends(&format!("context add home --replace --addr {live}"), 2, "would lack the --token-file");
    laptop.says(&format!("context change home --addr {live},{dead}"));
    laptop.ends("--context home status", 0, &format!("lists http://{dead}, where no member answers"));
    laptop.says(&format!("context change home --addr {live}"));
    assert!(!laptop.ends("--context home status", 0, "").contains("warning"));
    laptop.says("--context home put a 1");
}
