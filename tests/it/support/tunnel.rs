//! `aspen connect` as a process.

use std::fs::{self, File};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};

use iroh::endpoint::{Connection, presets};
use iroh::{Endpoint, EndpointAddr, EndpointId, SecretKey};

use super::node::{Node, free_tcp_port};
use super::wait_until;
use crate::support::programs;

/// A running `aspen connect`, which is killed when this is dropped.
pub struct Tunnel {
    /// Its port.
    pub addr: SocketAddr,
    process: Child,
    log: PathBuf,
}

/// `aspen` for a user with this home.
pub fn aspen(home: &Path) -> Command {
    let mut command = Command::new(programs::ASPEN);
    command.env("XDG_STATE_HOME", home);
    command
}

/// Makes a key, and returns its file and its public half.
pub fn keygen(dir: &Path, name: &str) -> (String, String) {
    let file = dir.join(name);
    let key = aspen_node::identity::keygen(&file).expect("a key can be written");
    (file.display().to_string(), key.to_string())
}

impl Node {
    /// Connects to this node over iroh, and sends nothing. The connection lives as long as the endpoint.
    pub async fn dial(&self, key: SecretKey, alpn: &[u8]) -> (Endpoint, Connection) {
        let endpoint =
            Endpoint::builder(presets::Minimal).secret_key(key).bind().await.expect("an endpoint opens");
        let info = self.peer().info;
        let id = EndpointId::from_bytes(&info.public_key.0).expect("the node has a key");
        let connection = endpoint.connect(EndpointAddr::new(id).with_ip_addr(info.addresses[0]), alpn).await;
        (endpoint, connection.expect("the node answers"))
    }

    /// Runs `aspen` against this node, which must succeed, and returns its output. Blanks separate the
    /// arguments.
    pub fn aspen(&self, arguments: &str) -> String {
        let mut command = aspen(&self.dir.with_extension("home"));
        command.args(["--addr", &self.http().to_string()]).args(arguments.split(' '));
        let output = command.output().expect("aspen starts");
        assert!(output.status.success(), "{arguments}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8_lossy(&output.stdout).trim().to_owned()
    }
}

impl Tunnel {
    /// Starts it on the machine that has this home.
    pub fn spawn(home: &Path, arguments: &[&str]) -> Self {
        let addr = free_tcp_port();
        fs::create_dir_all(home).expect("a home can be made");
        let log = home.join(format!("connect-{}.log", addr.port()));
        let output = File::create(&log).expect("a log can be made");
        let mut command = aspen(home);
        command.args(["connect", "--listen", &addr.to_string()]).args(arguments);
        command.stderr(output.try_clone().expect("a file can be shared")).stdout(output);
        Self { addr, process: command.spawn().expect("aspen starts"), log }
    }

    /// Starts it and waits until it has a member.
    pub fn open(home: &Path, arguments: &[&str]) -> Self {
        let mut tunnel = Self::spawn(home, arguments);
        wait_until("the tunnel has a member", || {
            assert_eq!(tunnel.exit_code(), None, "{}", tunnel.log());
            tunnel.member() != 0
        });
        tunnel
    }

    /// The id of the member that it named last, or 0.
    pub fn member(&self) -> u64 {
        self.log()
            .lines()
            .rev()
            .find_map(|line| line.split_once("through node ")?.1.parse().ok())
            .unwrap_or(0)
    }

    /// All that it has printed.
    pub fn log(&self) -> String {
        fs::read_to_string(&self.log).expect("the log is there")
    }

    /// Waits until it ends by itself, with this exit code and this reason.
    pub fn assert_ends(mut self, code: i32, reason: &str) {
        wait_until("the tunnel ends", || self.exit_code().is_some());
        assert!(self.exit_code() == Some(code) && self.log().contains(reason), "{}", self.log());
    }

    fn exit_code(&mut self) -> Option<i32> {
        self.process.try_wait().expect("it is a child")?.code()
    }
}

impl Drop for Tunnel {
    fn drop(&mut self) {
        self.process.kill().ok();
        self.process.wait().ok();
        if std::thread::panicking() {
            println!(
                "aspen connect at {}:\n{}",
                self.addr,
                fs::read_to_string(&self.log).unwrap_or_default()
            );
        }
    }
}
