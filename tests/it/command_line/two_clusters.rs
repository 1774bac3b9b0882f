//! The mistakes of an administrator who has two clusters. Each is prevented, refused or named.

use std::fs;
use std::io::{Read, Write};
use std::net::TcpListener;
use std::process::Command;

use rexpect::session::spawn_command;
use serde_json::{Value as Json, json};

use super::contexts::Laptop;
use crate::support::node::{Node, free_tcp_port};
use crate::support::{PATIENCE, programs, skipped};

const AUTHORITY: &str = include_str!("../../fixtures/authority.pem");

/// Returns a laptop whose current context is `home`, and the nodes of `home` and `work`. The key `place` has
/// each cluster's name.
fn two_clusters() -> (Laptop, [Node; 2]) {
    let laptop = Laptop::new();
    let nodes = ["home", "work"].map(|name| {
        let node = laptop.cluster(name, &[]);
        laptop.says(&format!("--context {name} put place {name}"));
        node
    });
    laptop.says("context use home");
    (laptop, nodes)
}

fn write_job(laptop: &Laptop, script: &str) {
    laptop.write("job", &format!("aspen() {{ '{}' \"$@\"; }}\n{script}", programs::ASPEN));
}

fn on_terminal(laptop: &Laptop, line: &str) -> String {
    spawn_command(laptop.command(line), Some(PATIENCE.as_secs() * 1_000)).unwrap().exp_eof().unwrap()
}

#[test]
fn a_job_uses_its_parents_context_unless_it_names_a_cluster() {
    let (laptop, [home, work]) = two_clusters();
    let of_home = format!("ASPEN_ADDR={} ASPEN_TOKEN_FILE=home.token", home.http());
    for (parent, job, printed) in [
        ("--context work", "aspen get place", "work"),
        ("", "aspen context use work >/dev/null; aspen get place; aspen context use home >/dev/null", "home"),
        ("--context work", "aspen --context home get place", "home"),
        ("--context work", "export ASPEN_CONTEXT=home; aspen get place", "home"),
        ("--context work", &format!("aspen --addr {} get place", home.http()), "home"),
        ("--context work", &format!("aspen --addr {} get place; echo $?", work.http()), "4"),
        ("ASPEN_CONTEXT=home --context work", "aspen get place", "work"),
        (&format!("{of_home} ASPEN_USER=ann --context work"), "aspen get place", "work"),
        (
            &format!("{of_home} --context work"),
            &format!("aspen lock inner -- '{}' get place", programs::ASPEN),
            "work",
        ),
        // Other programs get the variables that they would have without `aspen`.
        ("--context work", "echo $ASPEN_CONTEXT$ASPEN_ADDR$ASPEN_TOKEN_FILE", ""),
        (&format!("{of_home} --context work"), "echo $ASPEN_TOKEN_FILE", "home.token"),
    ] {
        write_job(&laptop, job);
        assert_eq!(laptop.says(&format!("{parent} lock nightly -- /bin/sh job")), printed, "{parent}: {job}");
    }

    write_job(&laptop, "aspen get place; kill $PPID");
    let watched = laptop.command("--context work watch place --sync -- /bin/sh job").output().unwrap();
    assert_eq!(watched.stdout, b"work", "{watched:?}");

    write_job(&laptop, "echo \"<$ASPEN_CONTEXT>\"; aspen get place");
    let mut screen = spawn_command(laptop.command(""), Some(PATIENCE.as_secs() * 1_000)).unwrap();
    screen.exp_string("aspen home> ").unwrap();
    laptop.says("context use work");
    screen.send_line("lock nightly -- /bin/sh job").unwrap();
    screen.exp_string("<>\r\nhome").unwrap();
    screen.exp_string("aspen home> ").unwrap();
    screen.send_line("exit").unwrap();
    screen.exp_eof().unwrap();
}

#[test]
fn a_job_refuses_another_cluster_than_its_parents() {
    let (laptop, [home, work]) = two_clusters();
    let of_home = format!("ASPEN_ADDR={} ASPEN_TOKEN_FILE=home.token", home.http());
    let to_work = format!("--addr {} --token-file work.token", work.http());
    let lock = |parent: &str| format!("{parent} lock nightly -- /bin/sh job");
    write_job(&laptop, "aspen --token-file home.token put place job");
    for variables in ["", "ASPEN_CONTEXT=home", &of_home] {
        laptop.ends(&lock(&format!("{variables} {to_work}")), 3, "parent is aspen lock at http://");
    }
    write_job(&laptop, "aspen --token-file home.token put place job; kill $PPID");
    let watched = laptop.command(&format!("{to_work} watch place --sync -- /bin/sh job")).output().unwrap();
    assert!(String::from_utf8_lossy(&watched.stderr).contains("parent is aspen watch"), "{watched:?}");

    println!("phase: an exported context of the same cluster still serves the job");
    write_job(&laptop, "aspen get place");
    let by_name = to_work.replace("127.0.0.1", "localhost");
    assert_eq!(laptop.says(&lock(&format!("ASPEN_CONTEXT=work {by_name}"))), "work");

    println!("phase: notes");
    laptop.ends(&lock(&format!("{of_home} --context work")), 0, "warning: ASPEN_ADDR is ignored");
    laptop.ends(&lock("ASPEN_CONTEXT=home --context work"), 0, "warning: ASPEN_CONTEXT is ignored");
    assert!(!laptop.ends(&lock("ASPEN_CONTEXT=work --context work"), 0, "").contains("is ignored"));
    for job in ["aspen context use home", "aspen context list"] {
        write_job(&laptop, job);
        laptop.ends(&lock("--context work"), 0, "here: ASPEN_PARENT_CONTEXT");
    }

    println!("phase: the context's name means something else in the job");
    write_job(&laptop, "export HOME=$PWD/other; aspen put place job");
    laptop.ends(&lock("--context work"), 2, "parent is aspen lock with the context work");
    let replace = format!("aspen context add work --replace --addr {} --token-file home.token", home.http());
    write_job(&laptop, &format!("{replace}; aspen put place job"));
    laptop.ends(&lock("--context work"), 3, "parent is aspen lock with the context work");
    assert_eq!(laptop.says("get place"), "home");
}

#[test]
fn a_job_acts_as_the_client_that_holds_the_lock() {
    let (laptop, [home, work]) = two_clusters();
    laptop.says("--context work client add nightly --prefix jobs/ --token --out nightly");
    let token = fs::read_to_string(laptop.path("nightly/token")).unwrap();
    let of_home = format!("ASPEN_CONTEXT=home ASPEN_ADDR={} ASPEN_TOKEN_FILE=home.token", home.http());
    let as_nightly = format!("--addr {} --token-file nightly/token", work.http());
    for parent in [
        as_nightly.clone(),
        format!("{of_home} {as_nightly}"),
        format!("ASPEN_TOKEN_FILE=nightly/token --addr {}", work.http()),
        "--context work --token-file nightly/token".to_owned(),
    ] {
        let run = |job: &str| {
            write_job(&laptop, job);
            laptop.says(&format!("{parent} lock jobs/lock -- /bin/sh job"))
        };
        let nested = format!("aspen lock jobs/inner -- '{}' whoami --json", programs::ASPEN);
        for job in ["cd /; aspen whoami --json", &nested] {
            let said: Json = serde_json::from_str(&run(job)).unwrap();
            assert_eq!(said["caller"]["name"], "nightly", "{parent}: {job}");
        }
        assert_eq!(run("aspen put billing/rate 0; echo $?"), "4", "{parent}");
        assert!(!run("export -p").contains(token.trim()), "{parent}");
    }

    println!("phase: a job keeps the credential at its parent's address, and at no other");
    for job in ["aspen --addr HERE whoami", "ASPEN_ADDR=HERE aspen whoami"] {
        write_job(&laptop, &job.replace("HERE", &work.http().to_string()));
        assert!(
            laptop.says(&format!("{as_nightly} lock jobs/lock -- /bin/sh job")).contains("nightly"),
            "{job}"
        );
    }
    laptop.says("context use none");
    write_job(&laptop, &format!("aspen --addr {} whoami", home.http()));
    laptop.ends(&format!("{as_nightly} lock jobs/lock -- /bin/sh job"), 4, "the request has none");
}

#[test]
fn a_shell_keeps_its_connection_in_a_job_and_for_a_lock() {
    let (laptop, [home, work]) = two_clusters();
    let open = |line: &str, prompt: &str| {
        let mut screen = spawn_command(laptop.command(line), Some(PATIENCE.as_secs() * 1_000)).unwrap();
        screen.exp_string(prompt).unwrap();
        screen
    };
    write_job(&laptop, "aspen");
    let of_home = format!("ASPEN_ADDR={} ASPEN_TOKEN_FILE=home.token", home.http());
    let mut screen = open(&format!("{of_home} --context work lock a -- /bin/sh job"), "aspen work> ");
    screen.send_line("whoami").unwrap();
    screen.exp_string("work.token (from the context work)").unwrap();
    screen.exp_string("aspen work> ").unwrap();
    screen.send_line("exit").unwrap();
    screen.exp_eof().unwrap();

    for address in [format!("--addr {}", work.http()), format!("ASPEN_ADDR={}", work.http())] {
        laptop.says("context use home");
        let mut screen = open(&address, "aspen> ");
        laptop.says("context use work");
        screen.send_line("lock a -- /bin/sh -c true").unwrap();
        screen.exp_string("the request has none").unwrap();
        screen.exp_string("aspen> ").unwrap();
        screen.send_line("exit").unwrap();
        screen.exp_eof().unwrap();
    }
}

#[test]
fn commands_and_errors_say_where_the_address_and_the_credentials_come_from() {
    let (laptop, [_home, work]) = two_clusters();
    let at_work = format!("ASPEN_ADDR={}", work.http());
    laptop.says("--context work client add app --prefix app/ --token --out app");
    let whoami =
        |line: &str| serde_json::from_str::<Json>(&laptop.says(&format!("{line} whoami --json"))).unwrap();
    let app = whoami(&format!("{at_work} --token-file app/token"));
    assert_eq!(app["caller"]["name"], "app");
    assert_eq!(app["caller"]["rights"]["prefixes"], json!(["app/"]));
    assert_eq!(app["settings"]["address"]["source"], "ASPEN_ADDR");
    assert_eq!(app["settings"]["token_file"], json!({"value": "app/token", "source": "--token-file"}));
    let text = laptop.says("--context work whoami");
    let cluster_id = app["cluster_id"].as_str().unwrap();
    for part in
        ["work (from --context)", "work.token (from the context work)", cluster_id, "node token", "role root"]
    {
        assert!(text.contains(part), "{part}: {text}");
    }

    println!("phase: a terminal learns the cluster, and a pipe gets only the result");
    let of_work = format!("{at_work} ASPEN_TOKEN_FILE=work.token");
    for (line, note) in [
        ("status", "using the context home"),
        ("upgrade finalize", "using the context home"),
        (&format!("{of_work} del nothing"), "from ASPEN_ADDR"),
    ] {
        assert!(on_terminal(&laptop, line).contains(note), "{line}");
        assert!(!String::from_utf8_lossy(&laptop.command(line).output().unwrap().stderr).contains(note));
    }

    laptop.ends("wait-ready", 0, "using the context home");

    println!("phase: errors");
    let dead = free_tcp_port();
    laptop.ends(&format!("ASPEN_ADDR={dead} get a --timeout 100ms"), 3, "(address from ASPEN_ADDR)");
    laptop.ends("ASPEN_TOKEN_FILE=work.token get a", 4, "token file work.token from ASPEN_TOKEN_FILE");
    fs::copy(laptop.path("app/token"), laptop.path("home.token")).unwrap();
    let said = laptop.ends("get a", 4, "home.token from the context home");
    assert!(said.contains("`sudo aspen client rotate NAME"), "{said}");
}

#[test]
fn the_node_of_this_machine_is_not_mistaken_for_the_context() {
    if !rustix::process::geteuid().is_root() {
        return skipped("the_node_of_this_machine_is_not_mistaken", "needs root, to mount its own /etc");
    }
    let laptop = Laptop::new();
    laptop.says("context add home --addr 127.0.0.1:1");
    laptop.says("context use home");
    fs::create_dir_all(laptop.path("etc/aspen")).unwrap();
    // The command has a network of its own, in which nothing listens.
    let complaint = |line: &str| {
        let script = format!("mount --bind etc /etc && mount -t tmpfs none /run && {line}");
        let mut shell = Command::new("unshare");
        shell.args(["--net", "--mount", "sh", "-c", &script, programs::ASPEN]).current_dir(laptop.path(""));
        shell.env_clear().envs(std::env::vars_os().filter(|(name, _)| name == "PATH"));
        String::from_utf8(shell.env("HOME", laptop.path("")).output().unwrap().stderr).unwrap()
    };
    let said = complaint(r#"HOME=/nonexistent SUDO_USER=ann "$0" get a --timeout 100ms"#);
    assert!(said.contains("sudo passes on neither"), "{said}");
    laptop.write("etc/aspen/aspen.toml", "");
    let said = complaint(r#""$0" wait-ready --within 100ms"#);
    assert!(said.contains("is not ready") && !said.contains("context"), "{said}");
    assert!(complaint(r#""$0" wait-ready --within 100ms --context home"#).contains("using the context home"));
}

#[test]
fn a_timeout_also_holds_while_nothing_listens() {
    let said =
        Laptop::new().ends(&format!("--addr {} get a --timeout 8s", free_tcp_port()), 3, "no answer within");
    let waited_ms: u64 = said.split(' ').find_map(|word| word.parse().ok()).unwrap();
    // The client does not begin a pause that would outlast the timeout. The longest has 2 s.
    assert!(waited_ms >= 6_000, "{said}");
}

#[test]
fn a_credential_beside_a_ca_is_not_sent_in_clear_text_unless_the_address_says_so() {
    let laptop = Laptop::new();
    let node = laptop.cluster("home", &[]);
    laptop.write("ca.pem", AUTHORITY);
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    laptop.says(&format!("context add bare --addr {address} --token-file home.token"));
    laptop.says(&format!("context add full --addr {address} --token-file home.token --ca-cert ca.pem"));
    let (sender, first_bytes) = std::sync::mpsc::channel();
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let mut first = [0];
            if stream.read_exact(&mut first).is_ok() && sender.send(first[0]).is_ok() {
                stream.write_all(b"HTTP/1.1 400 Bad Request\r\n\r\n").ok();
            }
        }
    });
    for (line, lacks_scheme) in [
        (format!("--addr {address} --ca-cert ca.pem --token-file home.token"), true),
        (format!("ASPEN_ADDR={address} ASPEN_CA_CERT=ca.pem ASPEN_USER=root ASPEN_PASSWORD=made-up"), true),
        ("--context bare --ca-cert ca.pem".to_owned(), true),
        ("--context full".to_owned(), false),
        (format!("--context full --addr {address}"), true),
        // A failed handshake does not use up the timeout.
        (format!("--addr https://{address} --ca-cert ca.pem --timeout 1h"), false),
    ] {
        let said = laptop.ends(&format!("{line} get a"), 3, "check that the nodes serve TLS");
        assert_eq!(said.contains("begin the address with http://"), lacks_scheme, "{line}: {said}");
        let received: Vec<_> = first_bytes.try_iter().collect();
        // A TLS handshake begins with this byte.
        assert!(!received.is_empty() && received.iter().all(|byte| *byte == 0x16), "{line}: {received:?}");
    }
    laptop.says(&format!("--addr http://{} --ca-cert ca.pem --token-file home.token put a 1", node.http()));
    laptop.says("context add far --addr berlin --token-file home.token");
    assert!(laptop.says("context list").contains("https://berlin:4600"));
}

#[test]
fn a_restore_adds_the_credentials_of_another_cluster_only_if_asked() {
    let (laptop, _nodes) = two_clusters();
    for line in [
        "client add tester --token",
        "client add both --token",
        "--context work client add both --token",
        "backup home.aspen",
    ] {
        laptop.says(line);
    }
    assert!(!laptop.ends("restore home.aspen", 4, "--replace").contains("another cluster"));
    for flags in ["", "--dry-run", "--replace", "--replace --dry-run"] {
        let said =
            laptop.ends(&format!("--context work restore home.aspen {flags}"), 4, "is of another cluster");
        assert!(said.contains("--replace --users skip"), "{said}");
    }
    assert_eq!(laptop.says("--context work get place"), "work");
    let restore = "--context work restore home.aspen --replace";
    let warning = "warning: the backup is of another cluster";
    for flags in ["--key place", "--users skip"] {
        laptop.ends(&format!("{restore} {flags}"), 0, warning);
        assert!(!laptop.ends(&format!("restore home.aspen --replace {flags}"), 0, "").contains(warning));
    }
    assert!(!laptop.says("--context work client list").contains("tester"));
    laptop.ends(&format!("{restore} --users add"), 0, "added 1 client");
    // Now the backup has no credential that the cluster lacks.
    laptop.ends(restore, 0, warning);
    laptop.says("role add readers");
    laptop.says("backup with-role.aspen");
    laptop.ends("--context work restore with-role.aspen --replace", 4, "--users add");

    println!("phase: a cluster without keys is in use if it has a client");
    let _nodes = ["new", "prepared"].map(|name| laptop.cluster(name, &[]));
    laptop.says("--context prepared client add app --token");
    laptop.ends("--context prepared restore home.aspen", 4, "--users add");
    laptop.says("--context new role add readers");
    laptop.says("--context new role grant-permission readers read --prefix secret/");
    laptop.ends("--context new restore with-role.aspen", 4, "--users add");
    laptop.ends("--context new restore home.aspen", 0, "added 2 clients");
}
