//! The interactive shell and colours on a pseudo-terminal, and `aspen ui`, against a real node.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::process::Command;

use rexpect::process::WaitStatus;
use rexpect::session::{PtySession, spawn_command};
use serde_json::json;
use tempfile::TempDir;

use crate::support::node::{Node, free_tcp_port};
use crate::support::{PATIENCE, programs, wait_until};

const CTRL_C: &str = "\x03";
const CTRL_D: &str = "\x04";
const UP: &str = "\x1b[A";

/// The editor switches bracketed paste on once for each line that it reads. It may draw the prompt many
/// times.
const NEW_PROMPT: &str = "\x1b[?2004h";

/// A node, and a user with a home.
struct Machine {
    node: Node,
    home: TempDir,
}

impl Machine {
    fn start() -> Self {
        let home = tempfile::tempdir().unwrap();
        let mut node = Node::new(1, home.path(), &[]);
        node.start_serving();
        Self { node, home }
    }

    fn aspen(&self, arguments: &[&str]) -> Command {
        let mut command = programs::aspen();
        if !arguments.contains(&"--addr") {
            command.args(["--addr", &self.node.http().to_string()]);
        }
        command.args(arguments).current_dir(self.home.path());
        command
            .env("HOME", self.home.path())
            .env("TERM", "xterm")
            .env("PATH", std::env::var_os("PATH").unwrap());
        command
    }

    /// The output of a command that succeeds, through a pipe.
    fn says(&self, arguments: &[&str]) -> String {
        let output = self.aspen(arguments).output().unwrap();
        assert!(output.status.success(), "{arguments:?}: {output:?}");
        String::from_utf8(output.stdout).unwrap()
    }

    fn shell(&self) -> Screen {
        let mut screen = Screen::of(self.aspen(&[]));
        screen.shows(NEW_PROMPT);
        screen
    }
}

struct Screen(PtySession);

impl Screen {
    fn of(command: Command) -> Self {
        Self(spawn_command(command, Some(PATIENCE.as_secs() * 1_000)).unwrap())
    }

    fn press(&mut self, keys: &str) -> &mut Self {
        assert_eq!(self.0.send(keys).unwrap(), keys.len());
        self.0.flush().unwrap();
        self
    }

    /// Waits for a text, and returns the output before it.
    #[track_caller]
    fn shows(&mut self, text: &str) -> String {
        self.0.exp_string(text).unwrap()
    }

    /// Enters a line, and checks the output up to the next prompt.
    #[track_caller]
    fn answers(&mut self, keys: &str, answer: &str) -> String {
        let output = self.press(keys).press("\r").shows(NEW_PROMPT);
        assert!(output.contains(answer), "{keys:?} is not answered with {answer:?}: {output:?}");
        output
    }

    #[track_caller]
    fn leave_with(mut self, keys: &str) {
        self.press(keys).0.exp_eof().unwrap();
        wait_until("the shell exits with 0", || {
            matches!(self.0.process().status(), Some(WaitStatus::Exited(_, 0)))
        });
    }
}

#[test]
fn shell_greets_keeps_its_flags_and_survives_errors() {
    let machine = Machine::start();
    let mut screen = Screen::of(machine.aspen(&["--timeout", "20"]));
    screen.shows(machine.says(&["member", "list"]).lines().next().unwrap());
    screen.shows(NEW_PROMPT);
    screen.answers("get colour", "there is no key colour");
    screen.answers("gte colour", "unrecognized subcommand");
    screen.answers("put colour 'sky", "a quote is not closed");
    screen.answers("help", "Leave the shell");
    screen.answers("help put", "--lease");
    screen.answers("aspen --timeout 19 put colour 'sky blue'", "set at revision 2");
    screen.answers("\x1b[200~put a 1\rget b\rdel colour\x1b[201~", "the remaining lines were not run");
    // The second line is typed before its prompt.
    screen.press("get a\rget colour\r").shows("sky blue");
    screen.shows(NEW_PROMPT);
    screen.leave_with("exit\r");

    let nobody = free_tcp_port().to_string();
    let mut screen = Screen::of(machine.aspen(&["--addr", &nobody, "--json", "--timeout", "0.2"]));
    screen.shows("no answer within");
    screen.shows(NEW_PROMPT);
    screen.answers(&format!("get a --timeout 20 --addr {}", machine.node.http()), r#""value":"1""#);
    screen.leave_with(CTRL_D);

    let piped = machine.aspen(&[]).output().unwrap();
    assert_eq!(piped.status.code(), Some(2), "{piped:?}");
    assert!(String::from_utf8_lossy(&piped.stderr).contains("requires a subcommand"), "{piped:?}");
}

#[test]
fn shell_gives_hints_for_etcdctl_syntax_and_runs_them() {
    let machine = Machine::start();
    machine.says(&["put", "it's`\\/a", "found"]);
    let mut screen = machine.shell();
    let hint = screen.answers(r"get --prefix it\'s\`\\/", "Try:");
    let command = hint.split("Try:").nth(1).unwrap().trim_start().lines().next().unwrap();
    assert!(command.starts_with(&format!("aspen --addr http://{} range", machine.node.http())), "{command}");
    screen.answers(command, "found");
    screen.answers(r"put a $'\e'", "nothing was run");
}

#[test]
fn tab_completes_commands_flags_and_keys_level_by_level() {
    let machine = Machine::start();
    let puts = (0..120).map(|number| json!({"put": {"key": format!("app/many/{number:03}"), "value": "v"}}));
    fs::write(machine.home.path().join("txn"), json!({"success": puts.collect::<Vec<_>>()}).to_string())
        .unwrap();
    machine.says(&["txn", "txn"]);
    machine.says(&["put", "app/two words/it's", "quoted"]);
    machine.says(&["put", "evil\x1b]0;title\x07", "escaped"]);
    let mut screen = machine.shell();

    screen.answers("ge\ta\tt\t\t--js\t", r#""value":"quoted""#);
    // The first level is found behind a directory that is larger than a page.
    let listed = screen.answers("get \t\te\t", "escaped");
    assert!(listed.contains("app/  ") && !listed.contains("many"), "{listed:?}");
    assert!(
        listed.matches(r"evil\x1b]0\;title\x07").count() >= 2 && !listed.contains("\x1b]0"),
        "{listed:?}"
    );
    // All listed keys begin with 0, which must not be inserted.
    let listed = screen.answers("del app/many/\t\t119", "deleted 1 key");
    assert!(listed.contains("089") && !listed.contains("090") && listed.contains("(and more)"), "{listed:?}");

    machine.node.signal("STOP");
    screen.answers("get a\t --help", "--stale");
}

#[test]
fn history_outlives_the_shell_and_holds_no_secrets() {
    let machine = Machine::start();
    let mut screen = machine.shell();
    screen.answers("put a 1", "set at revision 2");
    screen.answers(" put password hunter2", "set at revision 3");
    for secret in [&["ticket", "new"][..], &["client", "add", "a"], &["client", "add", "b", "--token"]] {
        screen.answers(&format!("put secret {}", machine.says(secret).trim()), "set at revision");
    }
    screen.leave_with(CTRL_D);

    let path = machine.home.path().join(".local/state/aspen/history");
    assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
    assert_eq!(fs::read_to_string(&path).unwrap(), "#V2\nput a 1\n");
    machine.shell().answers(&format!("{UP}2"), "set at revision");
    assert_eq!(machine.says(&["get", "a"]), "12");
}

#[test]
fn ctrl_c_ends_the_command_and_not_the_shell() {
    let machine = Machine::start();
    let mut screen = machine.shell();
    screen.press("watch a --from 2\r").shows("press Ctrl-C to stop");
    machine.says(&["put", "a", "1"]);
    screen.shows("2  \x1b[32mput\x1b[0m     a  1");
    machine.says(&["del", "a"]);
    screen.shows("3  \x1b[31mdelete\x1b[0m  a");
    screen.press(CTRL_C).shows(NEW_PROMPT);

    screen.press("put a -\r").shows("type the value");
    screen.press(CTRL_C).shows(NEW_PROMPT);
    screen.press("put a discarded").press(CTRL_C).shows(NEW_PROMPT);
    screen.answers("get a", "there is no key a");

    machine.node.signal("STOP");
    screen.press("watch --timeout 600\r").shows("press Ctrl-C to stop");
    screen.press(CTRL_C).shows(NEW_PROMPT);
    screen.leave_with("quit\r");
}

#[test]
fn ctrl_c_ends_the_wait_for_a_lock_and_a_held_lock_lasts_as_long_as_its_child() {
    let machine = Machine::start();
    let queue = || machine.says(&["range", "--prefix", "job/", "--keys-only"]);
    let script = "trap 'echo cleaning; read line; exit' INT; echo started; while :; do sleep 0.1; done";
    fs::write(machine.home.path().join("script"), script).unwrap();
    let mut holder = machine.shell();
    holder.press("lock job --ttl 600 -- sh script\r").shows("started");
    let held = queue();

    let mut waiter = machine.shell();
    waiter.press("lock job --ttl 600 -- true\r");
    wait_until("the second shell waits for the lock", || queue().lines().count() == 2);
    waiter.press(CTRL_C).shows("the command was not run");
    waiter.shows(NEW_PROMPT);
    assert_eq!(queue(), held, "the waiter has left the queue");

    assert!(!holder.press(CTRL_C).shows("cleaning").contains(NEW_PROMPT));
    assert!(queue().contains(&held));
    holder.press("\r").shows(NEW_PROMPT);
    wait_until("the lock is released", || !queue().contains(&held));
}

#[test]
fn ctrl_c_makes_a_candidate_leave_the_queue_and_a_leader_resign() {
    let machine = Machine::start();
    let queue = || machine.says(&["range", "--prefix", "job/", "--keys-only"]);
    let campaign = |name| Screen::of(machine.aspen(&["elect", "job", name, "--ttl", "600"]));
    let mut leader = campaign("ann");
    leader.shows("job/");
    let held = queue();

    let mut candidate = campaign("bob");
    wait_until("bob is a candidate", || queue().lines().count() == 2);
    candidate.press(CTRL_C);
    wait_until("bob exits with 130", || {
        matches!(candidate.0.process().status(), Some(WaitStatus::Exited(_, 130)))
    });
    assert_eq!(queue(), held, "bob has left the queue");

    let mut successor = machine.shell();
    successor.press("\x1b[200~elect job eve --ttl 600\rput job/leader eve\x1b[201~\r");
    wait_until("eve is a candidate", || queue().lines().count() == 2);
    leader.leave_with(CTRL_C);
    successor.shows("job/");
    successor.press(CTRL_C).shows("the remaining lines were not run");
    successor.shows(NEW_PROMPT);
    assert_eq!(queue(), "", "both leaders have resigned");
    assert_eq!(machine.says(&["lease", "list"]), "");
}

#[test]
fn colours_are_for_terminals_alone() {
    let machine = Machine::start();
    let on_terminal = |command| Screen::of(command).0.exp_eof().unwrap();
    for (words, coloured) in [
        (&["status"][..], "\x1b[36mleader\x1b[0m  \x1b[32mserving\x1b[0m"),
        (&["member", "list"], "\x1b[1m ID  ROLE"),
        (&["get", "missing"], "\x1b[31maspen:"),
        (&["get"], "\x1b[31merror:"),
    ] {
        let shown = on_terminal(machine.aspen(words));
        assert!(shown.contains(coloured), "{shown:?}");

        let piped = machine.aspen(words).output().unwrap();
        let piped = String::from_utf8([piped.stdout, piped.stderr].concat()).unwrap();
        let mut no_color = machine.aspen(words);
        no_color.env("NO_COLOR", "1");
        for plain in
            [piped, on_terminal(no_color), on_terminal(machine.aspen(&[words, &["--json"]].concat()))]
        {
            assert!(!plain.is_empty() && !plain.contains('\x1b'), "{words:?}: {plain:?}");
        }
    }
}

#[test]
fn ui_opens_the_member_that_answers() {
    let machine = Machine::start();
    let (nobody, url) = (free_tcp_port().to_string(), format!("http://{}/\n", machine.node.http()));
    let addresses = format!("{nobody},{}", machine.node.http());
    let browsers = "not-installed:sh -c 'echo \"$@\" > opened' browser";
    let output = machine.aspen(&["--addr", &addresses, "ui"]).env("BROWSER", browsers).output().unwrap();
    assert!(output.status.success() && output.stdout == url.as_bytes(), "{output:?}");
    let opened = machine.home.path().join("opened");
    wait_until("the browser gets the URL alone", || fs::read_to_string(&opened).is_ok_and(|got| got == url));

    let headless = machine.aspen(&["ui"]).output().unwrap();
    assert!(headless.status.success() && headless.stdout == url.as_bytes(), "{headless:?}");
    assert!(String::from_utf8_lossy(&headless.stderr).contains("there is no display"), "{headless:?}");

    let unreachable = machine.aspen(&["--addr", &nobody, "--timeout", "0.2", "ui"]).output().unwrap();
    assert!(unreachable.status.code() == Some(3) && unreachable.stdout.is_empty(), "{unreachable:?}");
}

#[test]
fn users_text_is_escaped_on_terminals_and_in_logs_and_exact_in_pipes() {
    let (machine, text) = (Machine::start(), "open\rclosed\u{9b}\u{202e}");
    let filter = "info,[a\nforged\u{9b} http://ann:hunter2@host]=debug";
    machine.says(&["put", text, text]);
    machine.says(&["node", "log-filter", "1", filter]);
    assert_eq!(machine.says(&["get", text]), text);
    for (words, escaped) in [
        (&["get", text][..], r"open\rclosed\xc2\x9b\xe2\x80\xae"),
        (&["--json", "range", "--prefix", "open"], r"open\rclosed\u009b\u202e"),
        (&["node", "show", "1"], r"a\nforged\xc2\x9b"),
    ] {
        let shown = Screen::of(machine.aspen(words)).0.exp_eof().unwrap();
        assert!(shown.contains(escaped), "{shown:?}");
    }
    wait_until("the filter is logged", || machine.node.log().contains("ann:***@host"));
    let log = machine.node.log();
    assert!(["\nforged", "\u{9b}", "hunter2"].iter().all(|text| !log.contains(text)), "{log}");
}

#[test]
fn the_banner_logs_in_and_the_shell_asks_once_for_a_password_that_it_keeps_to_itself() {
    let home = tempfile::tempdir().unwrap();
    let file = home.path().join("root");
    fs::write(&file, "sesame").unwrap();
    fs::set_permissions(&file, fs::Permissions::from_mode(0o600)).unwrap();
    let users = format!("{{ root = {{ password_file = {file:?} }} }}");
    let mut node = Node::new(1, home.path(), &["--users", &users]).with_env("ASPEN_AUTH_ENABLED", "true");
    node.start();
    let machine = Machine { node, home };
    machine.says(&["wait-ready"]);
    wait_until("the banner appears", || machine.node.log().contains("put greeting hello"));
    let log = machine.node.log();
    let put = log.lines().find(|line| line.ends_with("put greeting hello")).unwrap();
    machine.says(&put.split_whitespace().skip(1).collect::<Vec<_>>());

    let mut screen = Screen::of(machine.aspen(&["--user", "root", "--timeout", "30"]));
    screen.shows("Password of root: ");
    screen.answers("sesame", "node 1");
    screen.answers("get gree\t", "hello");
    assert!(!screen.answers("lock job -- env", "ASPEN_LOCK_KEY").contains("sesame"));
    screen.press("user add ann\r").shows("New password of ann: ");
    screen.press("one\r").shows("Repeat it: ");
    screen.answers("two", "passwords differ");
    screen.press("user add ann\r").shows("New password of ann: ");
    screen.press(CTRL_C).shows("no password was entered");
    screen.shows(NEW_PROMPT);
    screen.answers("user add ann:sesame", "pass only the name");
    screen.leave_with(CTRL_D);
    let history = fs::read_to_string(machine.home.path().join(".local/state/aspen/history")).unwrap();
    assert!(history.contains("user add ann") && !history.contains("sesame"), "{history}");
}

#[test]
fn export_is_json_on_a_terminal_too() {
    let machine = Machine::start();
    machine.node.put("a", "one\u{2028}two");
    let shown = Screen::of(machine.aspen(&["export", "--prefix", "a"])).0.exp_eof().unwrap();
    assert_eq!(
        serde_json::from_str::<serde_json::Value>(&shown).unwrap()["keys"][0]["value"],
        "one\u{2028}two"
    );
}

#[test]
fn ctrl_c_reaches_a_step_of_a_job_in_another_process_group() {
    let machine = Machine::start();
    let script = "timeout 600 sh -c 'echo began; exec sleep 600'; true";
    let mut screen = Screen::of(machine.aspen(&["lock", "job", "--", "bash", "-c", script]));
    screen.shows("began");
    screen.press(CTRL_C).0.exp_eof().unwrap();
}
