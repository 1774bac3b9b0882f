//! A real etcd on loopback, in a directory of its own. It is stopped when dropped.

use std::fs::File;
use std::net::SocketAddr;
use std::process::{Child, Command, Output, Stdio};

use tempfile::TempDir;

use super::node::free_tcp_port;
use super::{skipped, wait_until};
use crate::backup::etcd_snapshot::is_installed;

pub struct Etcd {
    pub dir: TempDir,
    pub address: SocketAddr,
    pub url: String,
    process: Option<Child>,
}

impl Etcd {
    pub fn find(scheme: &str, test: &str) -> Option<Self> {
        if !is_installed("etcd") || !is_installed("etcdctl") {
            skipped(test, "etcd and etcdctl are not on the PATH");
            return None;
        }
        let (dir, address) = (tempfile::tempdir().unwrap(), free_tcp_port());
        Some(Self { dir, address, url: format!("{scheme}://{address}"), process: None })
    }

    pub fn start(&mut self, flags: &str) {
        let (url, peer) = (&self.url, format!("http://{}", free_tcp_port()));
        let flags = format!(
            "--data-dir data --listen-client-urls {url} --advertise-client-urls {url} --listen-peer-urls {peer} \
             --initial-advertise-peer-urls unix://peer:0 --initial-cluster default=unix://peer:0 \
             --heartbeat-interval 20 --election-timeout 200 {flags}"
        );
        let mut command = Command::new("etcd");
        command.args(flags.split(' ')).current_dir(&self.dir).stderr(File::create(self.path("log")).unwrap());
        self.process = Some(command.spawn().unwrap());
        wait_until("etcd listens", || std::net::TcpStream::connect(self.address).is_ok());
        wait_until("etcd serves", || self.attempt("get key").status.success());
    }

    pub fn kill(&mut self) {
        if let Some(mut process) = self.process.take() {
            process.kill().ok();
            process.wait().ok();
        }
    }

    fn attempt(&self, line: &str) -> Output {
        let mut command = Command::new("etcdctl");
        command.args(["--endpoints", &self.url, "--dial-timeout=30s", "--command-timeout=30s"]);
        if self.url.starts_with("https") {
            command.args(["--cacert=ca", "--cert=root", "--key=root.key"]);
        }
        command.args(line.split(' ')).current_dir(&self.dir).stdin(Stdio::null()).output().unwrap()
    }

    pub fn run(&self, lines: &[&str]) {
        for line in lines {
            let output = self.attempt(line);
            assert!(output.status.success(), "{line}: {output:?}");
        }
    }

    pub fn path(&self, name: &str) -> String {
        self.dir.path().join(name).display().to_string()
    }
}

impl Drop for Etcd {
    fn drop(&mut self) {
        self.kill();
    }
}
