//! `aspen client rotate` leaves a valid token in a file, wherever it is interrupted.

use std::fs::{self, Permissions};
use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::os::unix::fs::PermissionsExt;
use std::process::Stdio;
use std::sync::{Arc, Mutex};
use std::thread;

use serde_json::Value as Json;

use super::contexts::{Laptop, mode};
use crate::support::wait_until;

/// What happens to the next rotation.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Fault {
    HoldRequest,
    HoldReply,
    DropReply,
}

/// Passes connections on to a node, and applies a fault once.
struct Proxy {
    addr: SocketAddr,
    /// The fault, until it has happened.
    fault: Arc<Mutex<Option<Fault>>>,
}

impl Proxy {
    fn to(node: SocketAddr) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let proxy = Self { addr: listener.local_addr().unwrap(), fault: Arc::default() };
        let fault = proxy.fault.clone();
        thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let Ok(server) = TcpStream::connect(node) else { return };
                Self::relay(client, server, fault.clone());
            }
        });
        proxy
    }

    fn relay(client: TcpStream, server: TcpStream, fault: Arc<Mutex<Option<Fault>>>) {
        let is_rotating = Arc::new(Mutex::new(false));
        for (from, to, is_request) in [(&client, &server, true), (&server, &client, false)] {
            let (mut from, mut to) = (from.try_clone().unwrap(), to.try_clone().unwrap());
            let (fault, is_rotating) = (fault.clone(), is_rotating.clone());
            thread::spawn(move || {
                let (mut buffer, mut is_held) = ([0; 8192], false);
                while let Ok(length @ 1..) = from.read(&mut buffer) {
                    let mut is_rotating = is_rotating.lock().unwrap();
                    *is_rotating |= buffer.starts_with(b"POST /clients/");
                    let is_due =
                        |fault: &mut Fault| *is_rotating && is_request == (*fault == Fault::HoldRequest);
                    match fault.lock().unwrap().take_if(is_due) {
                        Some(Fault::DropReply) => break,
                        Some(_) => is_held = true,
                        None => {}
                    }
                    if !is_held && to.write_all(&buffer[..length]).is_err() {
                        break;
                    }
                }
                to.shutdown(Shutdown::Both).ok();
            });
        }
    }
}

fn files(laptop: &Laptop, directory: &str) -> usize {
    fs::read_dir(laptop.path(directory)).unwrap().count()
}

#[test]
fn a_program_gets_a_new_token_and_no_other_token_is_overwritten() {
    let laptop = Laptop::new();
    let _node = laptop.cluster("home", &[]);
    laptop.says("context use home");
    laptop.says("client add app --prefix app/ --token --out app");
    laptop.says("client add other --token --out other");
    laptop.says("client add tunnel");
    fs::copy(laptop.path("app/token"), laptop.path("old")).unwrap();
    fs::set_permissions(laptop.path("app/token"), Permissions::from_mode(0o640)).unwrap();

    laptop.ends("client rotate app", 2, "needs --out");
    laptop.ends("client rotate app --out other", 2, "does not hold the current token of the client app");
    laptop.ends("client rotate typo --out new", 4, "typo");
    laptop.ends("client rotate tunnel --out new", 4, "token");
    laptop.ends("--token-file old client rotate app", 4, "");
    assert_eq!(files(&laptop, "new"), 0);
    laptop.says("--token-file other/token put a 1");
    laptop.says("--token-file old put app/a 1");

    laptop.ends("client rotate app --out app", 0, "using the context home");
    assert_eq!((files(&laptop, "app"), mode(&laptop.path("app/token"))), (1, 0o640));
    laptop.ends("--token-file old get app/a", 4, "");
    laptop.says("--token-file app/token put app/a 2");
    laptop.ends("--token-file app/token put a 2", 4, "app/");

    laptop.says("client rotate app --out new");
    assert_eq!(mode(&laptop.path("new/token")), 0o600);
    laptop.says("--token-file new/token put app/a 3");
}

#[test]
fn the_token_of_a_context_is_not_checked_at_another_cluster() {
    let laptop = Laptop::new();
    let (_home, work) = (laptop.cluster("home", &[]), laptop.cluster("work", &[]));
    laptop.says("--context work client add admin --role root --token --out admin");
    laptop.says(&format!("context add own --addr {} --token-file admin/token", work.http()));
    laptop.ends("--context home client rotate admin --out admin", 2, "token file of the context own");
    laptop.says("--context work client rotate admin --out admin");
    laptop.says("--context own client list");
}

#[test]
fn an_administrator_rotates_its_own_token_through_every_interruption() {
    let laptop = Laptop::new();
    let node = laptop.cluster("home", &[]);
    let proxy = Proxy::to(node.http());
    laptop.says("--context home client add admin --role root --token --out admin");
    laptop.says(&format!("context add own --addr {} --token-file admin/token", proxy.addr));
    laptop.says("context use own");
    for fault in [None, Some(Fault::HoldRequest), Some(Fault::HoldReply), Some(Fault::DropReply)] {
        fs::copy(laptop.path("admin/token"), laptop.path("old")).unwrap();
        *proxy.fault.lock().unwrap() = fault;
        if matches!(fault, Some(Fault::HoldRequest | Fault::HoldReply)) {
            let mut rotating = laptop.command("client rotate admin").stderr(Stdio::null()).spawn().unwrap();
            wait_until("the fault happens", || proxy.fault.lock().unwrap().is_none());
            rotating.kill().unwrap();
            rotating.wait().unwrap();
            assert_eq!(files(&laptop, "admin"), 2, "{fault:?}");
        }
        if fault == Some(Fault::HoldReply) {
            laptop.ends("client list", 4, "`aspen --context own client rotate admin`");
        }
        laptop.says("client rotate admin");
        assert_eq!((files(&laptop, "admin"), *proxy.fault.lock().unwrap()), (1, None));
        laptop.says("client list");
        laptop.ends("--token-file old client list", 4, "");
    }
    laptop.ends("client rotate admin --out elsewhere", 0, "Copy the new one there");
    laptop.says("--token-file elsewhere/token client list");
}

#[test]
fn a_repeated_rotation_never_revives_a_token_that_another_has_ended() {
    let laptop = Laptop::new();
    let node = laptop.cluster("home", &[]);
    let proxy = Proxy::to(node.http());
    laptop.says(&format!("context add slow --addr {} --token-file home.token", proxy.addr));
    laptop.says("context use home");
    laptop.says("client add app --token --out app");
    for (directory, is_copied) in [("app", false), ("app", true), ("new", false)] {
        *proxy.fault.lock().unwrap() = Some(Fault::HoldReply);
        let rotate = format!("client rotate app --out {directory}");
        let mut rotating = laptop.command(&format!("--context slow {rotate}")).spawn().unwrap();
        wait_until("the fault happens", || proxy.fault.lock().unwrap().is_none());
        rotating.kill().unwrap();
        rotating.wait().unwrap();
        let mut paths = fs::read_dir(laptop.path(directory)).unwrap().map(|file| file.unwrap().path());
        fs::copy(paths.find(|path| path.extension().is_some()).unwrap(), laptop.path("ended")).unwrap();
        laptop.says("--token-file ended put a 1");
        laptop.says("client rotate app --out other");

        let token = laptop.path(&format!("{directory}/token"));
        if is_copied {
            fs::copy(laptop.path("other/token"), token).unwrap();
        } else if token.exists() {
            laptop.ends(&rotate, 2, "does not hold the current token");
            fs::remove_file(token).unwrap();
        }
        laptop.says(&rotate);
        assert_eq!(files(&laptop, directory), 1);
        laptop.ends("--token-file ended put a 1", 4, "");
        laptop.says(&format!("--token-file {directory}/token put a 1"));
        fs::remove_file(laptop.path("other/token")).unwrap();
    }
}

#[test]
fn many_clients_are_rotated_at_once() {
    let laptop = Laptop::new();
    let _node = laptop.cluster("home", &[]);
    laptop.says("context use home");
    for command in ["add NAME --token", "rotate NAME"] {
        thread::scope(|scope| {
            for name in (0..20).map(|number| format!("app{number}")) {
                let line = format!("client {command} --out NAME").replace("NAME", &name);
                let laptop = &laptop;
                scope.spawn(move || laptop.says(&line));
            }
        });
    }
    for number in 0..20 {
        laptop.says(&format!("--token-file app{number}/token put a 1"));
    }
}

#[test]
fn below_version_6_the_printed_commands_replace_the_client() {
    let laptop = Laptop::new();
    let _node = laptop.cluster("home", &["--cluster-version-max", "5"]);
    laptop.says("context use home");
    laptop.says("client add app --prefix app/ --range a c --read-only --token --out app");
    laptop.says("client add admin --role root --token --out admin");
    let before = laptop.says("client list");
    fs::copy(laptop.path("app/token"), laptop.path("old")).unwrap();

    let said = laptop.ends("client rotate app --out app --json", 4, "cluster_version");
    assert_eq!(files(&laptop, "app"), 1);
    let error: Json = serde_json::from_str(said.lines().last().unwrap()).unwrap();
    for command in error["error"]["details"]["commands"].as_array().unwrap() {
        match command.as_str().unwrap().split_once(' ').unwrap() {
            ("rm", path) => fs::remove_file(path).unwrap(),
            (_, line) => drop(laptop.says(line)),
        }
    }
    assert_eq!(laptop.says("client list"), before);
    laptop.ends("--token-file app/token get b", 1, "there is no key");
    laptop.ends("--token-file old get b", 4, "");
    laptop.ends("--token-file admin/token client rotate admin", 4, "`sudo aspen client revoke admin`");
}
