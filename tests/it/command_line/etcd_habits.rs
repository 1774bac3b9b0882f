//! Types the commands of `etcdctl` at `aspen`, and pastes the hints into a real shell.

use std::fs;
use std::path::Path;
use std::process::{Command, Output};

use rand::SeedableRng;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use tempfile::TempDir;

use super::{USAGE, assert_parts};
use crate::support::node::{Node, coverage_file};
use crate::support::{programs, skipped, wait_until};

/// A node that requires a token, and a user with a shell.
pub(super) struct User {
    node: Node,
    dir: TempDir,
}

impl User {
    fn new(node_flags: &[&str]) -> Self {
        let dir = TempDir::new().unwrap();
        let token = dir.path().join("the token");
        fs::write(&token, "0123456789abcdef0123456789abcdef\n").unwrap();
        fs::set_permissions(&token, std::os::unix::fs::PermissionsExt::from_mode(0o600)).unwrap();
        let mut node =
            Node::new(1, dir.path(), node_flags).with_flags(["--http-token-file", token.to_str().unwrap()]);
        node.start();
        Self { node, dir }
    }

    pub(super) fn of_serving_node() -> Self {
        let user = Self::new(&[]);
        wait_until("the node serves", || user.types("status").status.success());
        user
    }

    fn shell(&self, line: &str) -> Output {
        let programs = Path::new(programs::ASPEN).parent().unwrap();
        let path = format!("{}:{}", programs.display(), std::env::var("PATH").unwrap());
        let mut bash = Command::new("timeout");
        bash.args(["120", "bash", "-c", line]).current_dir(self.dir.path()).env_clear().envs(coverage_file());
        bash.env("PATH", path).output().unwrap()
    }

    /// Runs `aspen` with the flags that reach the node.
    fn types(&self, arguments: &str) -> Output {
        self.shell(&format!("aspen --addr {} --token-file 'the token' {arguments}", self.node.http()))
    }

    /// Runs a script up to its first failure, checks its exit code and a part of its output, and returns that
    /// output.
    #[track_caller]
    pub(super) fn runs(&self, script: &str, code: i32, part: &str) -> String {
        let variables = format!("ASPEN_ADDR={} ASPEN_TOKEN_FILE='the token' TMPDIR=$PWD", self.node.http());
        let output = self.shell(&format!("set -e; exec 2>&1; export {variables}; {script}"));
        let said = String::from_utf8_lossy(&output.stdout).into_owned();
        assert!(output.status.code() == Some(code) && said.contains(part), "{script}: {output:?}");
        said
    }

    /// Runs a suggested command, which must succeed, and returns its output.
    #[track_caller]
    fn pastes(&self, command: &str) -> String {
        assert!(command.contains(&self.node.http().to_string()), "it lacks the address: {command}");
        let output = self.shell(command);
        assert!(output.status.success(), "{command}: {output:?}");
        String::from_utf8(output.stdout).unwrap()
    }

    #[track_caller]
    fn follows_hint(&self, arguments: &str) -> String {
        self.pastes(&hint_in(&self.types(arguments)))
    }
}

#[track_caller]
fn hint_in(output: &Output) -> String {
    let error = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(USAGE), "{error}");
    error.split_once("\nTry:\n").unwrap_or_else(|| panic!("no hint in: {error}")).1.trim().to_owned()
}

/// The first command between backquotes that ends with `end`.
#[track_caller]
fn suggested(text: &[u8], end: &str) -> String {
    let text = String::from_utf8_lossy(text);
    let command = text.split('`').skip(1).step_by(2).find(|command| command.ends_with(end));
    command.unwrap_or_else(|| panic!("no `… {end}` in: {text}")).to_owned()
}

/// Runs a command line that is rejected before anything is sent. Spaces separate the arguments.
fn rejected(arguments: &str) -> Output {
    let mut aspen = programs::aspen();
    aspen.args(arguments.split(' ')).output().unwrap()
}

#[test]
fn hints_for_keys_work_when_pasted() {
    let user = User::of_serving_node();
    for key in ["app/a", "app/b", r#""it's \$HOME/a""#, r"$'\xff\n/a'", "-dash/a", "z"] {
        assert!(user.types(&format!("put -- {key} value")).status.success(), "{key}");
    }
    for (typed, printed) in [
        ("get --prefix app/ --keys-only", "app/a\napp/b\n"),
        ("get app/ --prefix --keys-only --limit=1 --consistency=s", "app/a\n"),
        ("get app/ --prefix --keys-only --rev 2", "app/a\n"),
        ("get app/a app/b --keys-only", "app/a\n"),
        ("get --from-key y --keys-only --limit 1", "z\n"),
        ("get --print-value-only z", "value"),
        (r#"get --prefix "it's \$HOME" --keys-only"#, "it's $HOME/a\n"),
        ("get --prefix --keys-only -- -dash", "-dash/a\n"),
        ("ls app/", "app/a\napp/b\n"),
        ("range app/ --keys-only", "app/a\napp/b\n"),
        ("range app/ --prefix --keys-only", "app/a\napp/b\n"),
        ("lock job echo held", "held\n"),
        ("compaction 2", "compacted the history before revision 2\n"),
    ] {
        assert_eq!(user.follows_hint(typed), printed, "{typed}");
    }
    assert_eq!(user.follows_hint("ls").lines().count(), 6);
    assert_parts(&user.follows_hint("get z -w json"), &[r#""value":"value""#]);
    assert_parts(&user.follows_hint("rm z"), &["deleted 1 key"]);
    let lease = String::from_utf8(user.types("lease grant 600").stdout).unwrap();
    assert_parts(
        &user.follows_hint(&format!("lease timetolive --keys {}", lease.trim())),
        &["of 600 s left"],
    );

    let address = user.node.http();
    let endpoints =
        format!("aspen --endpoints={address} --token-file 'the token' --command-timeout=30s get app/a");
    assert_eq!(user.pastes(&hint_in(&user.shell(&endpoints))), "value");
}

#[test]
fn hints_for_administration_work_when_pasted() {
    let user = User::of_serving_node();
    for (typed, part) in [
        ("snapshot", "backup.aspen: 0 keys"),
        ("snapshot save 'my backup'", "my backup: 0 keys"),
        ("snapshot status 'my backup' -w table", "my backup is intact"),
        ("snapshot restore 'my backup' --data-dir elsewhere", "restored 0 keys"),
        ("endpoint health --cluster", "node 1: serving"),
        ("alarm list", "storage healthy"),
        ("member list -w table", "ADDRESSES"),
        ("member add second --peer-urls=http://127.0.0.1:2380", "ADDRESSES"),
        ("move-leader 1", "node 1 is the leader"),
        ("version", env!("CARGO_PKG_VERSION")),
    ] {
        assert_parts(&user.follows_hint(typed), &[part]);
    }
}

#[test]
fn hints_that_name_etcdctl_work_when_pasted() {
    if Command::new("etcdctl").arg("version").output().is_err() {
        return skipped("hints_that_name_etcdctl_work_when_pasted", "it needs Debian's package etcd-client");
    }
    let user = User::of_serving_node();
    for (typed, part) in [
        ("put a 1 --prev-kv", "OK"),
        ("get a --prefix --sort-by=MODIFY", "a\n1\n"),
        ("del a b", "1\n"),
        ("defrag", "defragment"),
    ] {
        let hint = hint_in(&user.types(typed));
        assert!(hint.contains("etcdctl --endpoints"), "{typed}: {hint}");
        assert_parts(&user.pastes(&hint), &[part]);
    }
}

#[test]
fn commands_in_errors_and_notes_work_when_pasted() {
    let user = User::new(&["--bootstrap", "manual"]);
    user.pastes(&suggested(&user.types("status").stdout, " init"));
    for key in ["'k 1'", r#""k it's""#, r"$'k\xff'"] {
        assert!(user.types(&format!("put {key} value")).status.success(), "{key}");
    }
    assert_parts(&user.pastes(&suggested(&user.types("get missing").stderr, " range")), &["k 1"]);

    let second = suggested(&user.types("range --prefix k --limit 1 --keys-only").stderr, " --rev 4");
    assert_eq!(user.pastes(&second), "k it's\n");
    let third = suggested(&user.shell(&second).stderr, " --rev 4");
    assert_parts(&third, &["--from UNPRINTABLE_TEXT "]);

    assert_parts(&user.pastes(&suggested(&user.types("client list").stderr, " NAME")), &["aspenclient"]);
    assert_parts(
        &user.pastes(&suggested(&user.types("del --prefix ''").stderr, " --all")),
        &["deleted 3 keys"],
    );
}

#[test]
fn flags_are_translated_in_both_directions() {
    let etcdctl = "etcdctl --endpoints http://127.0.0.1:4600";
    for (typed, hint) in [
        ("watch --prefix a/ ./render", "aspen watch --prefix a/ -- ./render".to_owned()),
        ("--endpoints a:1", "aspen --addr http://a:1 status".to_owned()),
        (
            "--endpoints a:1 --cacert ca --cert c --key k --dial-timeout 2s --command-timeout 500ms get x",
            "aspen --addr https://a:1 --ca-cert ca --cert c --cert-key k --timeout 0.5 get x".to_owned(),
        ),
        (
            "--addr https://a:1 --ca-cert ca --cert c --json defrag",
            "etcdctl --endpoints https://a:1 --cacert ca --cert c --key c --write-out json defrag".to_owned(),
        ),
        (
            "watch app/ --prefix --rev 7 -- echo -n",
            "aspen watch --prefix --from 7 app/ -- echo -n".to_owned(),
        ),
        ("put key --lease 1f", "aspen put --lease 1f key -".to_owned()),
        ("check perf", "aspen bench".to_owned()),
        ("help snapshot", "aspen backup backup.aspen".to_owned()),
        ("del a --from-key", format!("{etcdctl} del --from-key a")),
        ("txn -i", format!("{etcdctl} txn -i")),
        ("get a --hex", format!("{etcdctl} --hex get a")),
        ("user passwd ann --interactive=false", "aspen user passwd ann".to_owned()),
        ("history --prefix=app/", "aspen history --prefix app/".to_owned()),
        ("du --prefix app/", "aspen du app/".to_owned()),
        ("export app/", "aspen export --prefix app/".to_owned()),
    ] {
        assert_eq!(hint_in(&rejected(typed)), hint, "{typed}");
    }
}

#[test]
fn hints_repeat_no_secret() {
    for typed in [
        "--user ann:hunter2 get a",
        "--user=ann --password=hunter2 get a",
        "user add ann:hunter2",
        "user add ann hunter2",
        "user passwd ann:hunter2",
        "user add ann --new-user-password hunter2",
        "set ann aspenjoinhunter2",
    ] {
        let error =
            String::from_utf8(rejected(&format!("--addr unix:///nonexistent {typed}")).stderr).unwrap();
        assert!(error.contains(" ann") || error.contains("pass only the name"), "{error}");
        assert!(!error.contains("hunter2"), "{error}");
    }
}

#[test]
fn other_mistakes_get_no_command() {
    for typed in
        ["get", "gte a", "get a --prefx", "get a --rev soon", "put a b c", "--endpoints no:port get a"]
    {
        let output = rejected(typed);
        assert_eq!(output.status.code(), Some(USAGE), "{output:?}");
        assert!(!String::from_utf8_lossy(&output.stderr).contains("Try:"), "{output:?}");
    }
}

#[test]
fn dumps_of_other_programs_are_converted_by_the_suggested_command() {
    let user = User::of_serving_node();
    if !user.shell("jq --version").status.success() {
        return skipped("dumps_of_other_programs_are_converted_by_the_suggested_command", "needs jq");
    }
    for dump in [
        r#"{"header":{"revision":4},"kvs":[{"key":"YQ==","value":"MQ=="},{"key":"Yg=="},{"key":"Yw==","lease":7}]}"#,
        r#"[{"key":"d","flags":0,"value":"Mg=="},{"key":"e","flags":0,"value":""}]"#,
    ] {
        fs::write(user.dir.path().join("FILE"), dump).unwrap();
        let convert = suggested(&user.types("import --file FILE").stderr, " FILE");
        user.runs(&format!("{convert} | aspen import --file -"), 0, "2 added");
    }
    for rest in [r#""kvs":[{"key":"YQ=="}]"#, r#""kvs":[{"key":"YQ==","value":"MQ=="}],"more":true"#] {
        user.runs(
            &format!(r#"echo '{{"header":{{}},{rest}}}' | aspen import --file -"#),
            2,
            "without --keys-only",
        );
    }
    user.runs("aspen --json range | jq -c from_entries", 0, r#"{"a":"1","b":"","d":"2","e":""}"#);
}

#[test]
fn random_keys_in_a_hint_stay_text_in_every_shell() {
    let (mut random, dir) = (StdRng::seed_from_u64(1), TempDir::new().unwrap());
    let mut pieces =
        Vec::from_iter((' '..='~').filter(|it| !it.is_alphanumeric() && *it != '-').map(String::from));
    pieces.extend(
        ["'", "'", "\\", "\\", "a", "é", "$(touch x)", ";touch x #", "{a,b}", "\t", "\n", "\u{202e}"]
            .map(String::from),
    );
    let (mut script, mut expected) = (String::new(), String::new());
    for length in (1..=6).cycle().take(300) {
        let key: String = (0..length).map(|_| pieces.choose(&mut random).unwrap().as_str()).collect();
        let mut aspen = programs::aspen();
        let hint = hint_in(&aspen.args(["rm", &key]).output().unwrap());
        if key.contains(['\t', '\n', '\u{202e}']) {
            assert_eq!(hint, "# aspen del UNPRINTABLE_TEXT");
            continue;
        }
        script += &format!("printf '%s\\n' {hint}\n");
        expected += &format!("aspen\ndel\n{key}\n");
    }
    for shell in ["sh", "bash", "zsh", "fish"] {
        match Command::new(shell)
            .args(["-c", &script])
            .current_dir(dir.path())
            .env("HOME", dir.path())
            .output()
        {
            Ok(output) => assert_eq!(String::from_utf8_lossy(&output.stdout), expected, "{shell}"),
            Err(_) => skipped("random_keys_in_a_hint_stay_text_in_every_shell", &format!("needs {shell}")),
        }
        assert!(!dir.path().join("x").exists(), "{shell} has run a key");
    }
}

#[test]
fn user_with_a_colon_logs_in_by_a_pipe() {
    let user = User::of_serving_node();
    user.runs("echo 'pw ' | aspen user add root --new-password-file -", 0, "ends with white space");
    user.runs("echo '#pw' | aspen user add ann --new-password-file -", 0, "begins with '#'");
    user.runs("echo 'pw\u{200b}' | aspen user add bob --new-password-file -", 0, "ends with white space");
    user.runs("aspen user add system:app", 2, "a name may contain a colon");
    user.runs("aspen user add system:app --new-password-file <(echo ' pw')", 0, "added user system:app");
    user.runs("aspen user grant-role root root; aspen auth enable", 0, "");
    user.runs("ASPEN_PASSWORD='pw ' aspen --user root put a 1", 0, "set at revision");
    user.runs("aspen --user system:app --password-file <(echo pw) user get system:app", 0, "no roles");
    for value in ["-", "--file /dev/stdin"] {
        user.runs(
            &format!("echo pw | aspen --user system:app --password-file /dev/stdin put a {value}"),
            2,
            "same pipe",
        );
    }
}

#[test]
fn help_lists_the_commands_own_options_first() {
    let help = Command::new(programs::ASPEN).args(["export", "--help"]).output().unwrap().stdout;
    let help = String::from_utf8(help).unwrap();
    let (own, global) = help.split_once("Global options:").unwrap();
    assert!(own.contains("--stale") && !own.contains("--addr") && global.contains("--addr"), "{help}");
}

#[test]
fn file_with_a_secret_or_a_backup_is_private() {
    let script =
        "umask 022; aspen put a 1 >plain; aspen ticket new >ticket; aspen client add a --token >token 2>&1
        aspen client add b >client; aspen backup - >backup; aspen export --prefix a >export
        echo >log; aspen ticket new >>log
        echo $(stat -c %a ticket token client backup export plain log)";
    User::of_serving_node().runs(script, 0, "600 600 600 600 600 644 600");
}

#[test]
fn denial_names_the_user_and_only_a_key_that_the_user_has_named() {
    let user = User::of_serving_node();
    let accounts = "for name in root ann; do echo pw | aspen user add $name --new-password-file -; done";
    user.runs(&format!("{accounts}; aspen user grant-role root root; aspen auth enable"), 0, "");
    user.runs("aspen lease grant 600 >lease; aspen put hidden 1 --lease $(cat lease)", 0, "");
    for (command, attempt) in [
        ("user list", "do this"),
        ("role add a", "do this"),
        ("put a 1", "write the key 'a'"),
        ("range --prefix b/", "read the range of keys that starts at 'b/'"),
        ("lease show $(cat lease)", "use all keys of a lease ("),
        ("lease revoke $(cat lease)", "use all keys of a lease ("),
    ] {
        user.runs(
            &format!("ASPEN_PASSWORD=pw aspen --user ann {command}"),
            4,
            &format!("'ann' to {attempt}"),
        );
    }
}

#[test]
fn node_without_a_cluster_does_not_call_a_clients_token_revoked() {
    let token = User::of_serving_node().runs("aspen client add app --token", 0, "aspen");
    let script = format!("echo {} >app; aspen --token-file app --json get a", token.trim());
    User::new(&["--bootstrap", "manual"]).runs(&script, 3, "not_initialized");
}

#[test]
fn denial_of_a_client_names_only_a_key_that_the_client_has_named() {
    let user = User::of_serving_node();
    user.runs("umask 077; aspen client add app --token --prefix app/ >app", 0, "");
    user.runs("aspen lease grant 600 >lease; aspen put hidden 1 --lease $(cat lease)", 0, "");
    user.runs("aspen --token-file app put a 1", 4, "so it may not write the key 'a'");
    user.runs("aspen --token-file app lease revoke $(cat lease)", 4, "may not use all keys of a lease (");
}

#[test]
fn a_suggested_etcdctl_command_has_no_password_from_a_variable() {
    let user = User::of_serving_node();
    let said =
        user.runs("unset ASPEN_TOKEN_FILE; ASPEN_USER=root:hunter2 aspen get a --hex", USAGE, "etcdctl");
    assert!(!said.contains("hunter2"), "{said}");
}
