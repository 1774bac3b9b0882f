//! A process that runs `examples/service.rs`.
//!
//! Cargo builds no examples for a single test, so the example is compiled into the tests' binary, and each
//! copy is that binary.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command};

use rustix::process::{Pid, Signal, kill_process};

#[path = "../../../../examples/service.rs"]
mod example;

/// It is set in the environment of a copy.
const MARK: &str = "SERVICE_TEST_IS_COPY";

/// Runs the example instead of the test if this process is a copy.
pub(super) fn run_if_this_is_one() {
    if std::env::var_os(MARK).is_some() {
        panic!("the service has ended: {:?}", example::main());
    }
}

pub(super) struct ServiceCopy {
    pub(super) name: &'static str,
    /// How often it was killed, perhaps during an increment.
    pub(super) kills: usize,
    command: Command,
    output: PathBuf,
    process: Option<Child>,
}

impl ServiceCopy {
    /// Starts a copy with the files `ca.pem` and `token` of `dir`.
    pub(super) fn start(name: &'static str, dir: &Path, addresses: String) -> Self {
        let output = dir.join(name);
        let file = File::options().create(true).append(true).open(&output).unwrap();
        let mut command = Command::new(std::env::current_exe().unwrap());
        // The example takes the first argument as its name. To the test harness, it is a filter that matches
        // nothing.
        command.args([name, super::TEST, "--exact", "--nocapture", "--quiet"]);
        command
            .env_clear()
            .env(MARK, "1")
            .env("ASPEN_ADDR", addresses)
            .env("XDG_STATE_HOME", dir.join("home"));
        command.env("ASPEN_CA_CERT", dir.join("ca.pem")).env("ASPEN_TOKEN_FILE", dir.join("token"));
        command.stdout(file.try_clone().unwrap()).stderr(file);
        let mut copy = Self { name, kills: 0, command, output, process: None };
        copy.spawn();
        copy
    }

    pub(super) fn spawn(&mut self) {
        assert!(self.process.replace(self.command.spawn().unwrap()).is_none());
    }

    pub(super) fn kill(&mut self) {
        let mut process = self.process.take().unwrap();
        assert_eq!(process.try_wait().unwrap(), None, "{} has ended by itself", self.name);
        process.kill().unwrap();
        process.wait().unwrap();
        self.kills += 1;
    }

    pub(super) fn pause(&self) {
        kill_process(Pid::from_child(self.process.as_ref().unwrap()), Signal::STOP).unwrap();
    }

    pub(super) fn resume(&self) {
        kill_process(Pid::from_child(self.process.as_ref().unwrap()), Signal::CONT).unwrap();
    }

    pub(super) fn output(&self) -> String {
        fs::read_to_string(&self.output).unwrap()
    }

    /// The greeting and the number of each visitor whose count the cluster has acknowledged.
    pub(super) fn greeted(&self) -> Vec<(String, u64)> {
        let parse = |line: &str| {
            let (greeting, number) = line.split_once(", visitor ")?;
            Some((greeting.to_owned(), number.parse().ok()?))
        };
        self.output().lines().filter_map(parse).collect()
    }
}

impl Drop for ServiceCopy {
    fn drop(&mut self) {
        if let Some(mut process) = self.process.take() {
            process.kill().ok();
            process.wait().ok();
        }
        if std::thread::panicking() {
            eprintln!("--- {}\n{}", self.name, fs::read_to_string(&self.output).unwrap_or_default());
        }
    }
}
