//! A machine that has only `examples/replicated.rs`, and an operator who types its commands.

use std::fs;
use std::net::SocketAddr;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};

use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;

use super::host::{self, FIRST_LINE};
use crate::support::wait_until;

/// The fields are dropped in their order.
pub(super) struct Site {
    running: Option<Process>,
    /// The data directory, relative to the working directory.
    data: PathBuf,
    /// The user who runs the program, unless it is the test's.
    pub(super) user: Option<u32>,
    /// The address at which the service answers probes, if any.
    pub(super) probe: Option<SocketAddr>,
    dir: TempDir,
}

/// What a command has printed, and its exit code.
#[derive(Debug)]
pub(super) struct Ran {
    pub(super) code: i32,
    pub(super) out: String,
    pub(super) err: String,
}

/// A process that ends with the test.
pub(super) struct Process(Child);

impl Site {
    pub(super) fn without_settings(data: &str) -> Self {
        Self { running: None, data: data.into(), user: None, probe: None, dir: tempfile::tempdir().unwrap() }
    }

    pub(super) fn new(data: &str, settings: &str) -> Self {
        let site = Self::without_settings(data);
        fs::write(site.path("settings.toml"), settings).unwrap();
        site
    }

    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// The program's name for its commands.
    pub(super) fn name(&self) -> String {
        format!("replicated {} settings.toml store", self.data.display())
    }

    fn program(&self) -> Command {
        // Another user may be unable to enter the build directory, but can follow this link.
        let program = self.user.map_or_else(|| std::env::current_exe().unwrap(), |_| "/proc/self/exe".into());
        let mut command = host::command(program, &self.data, Path::new("settings.toml"));
        command.current_dir(self.dir.path());
        if let Some(user) = self.user {
            command.uid(user).gid(user);
        }
        command
    }

    /// Starts the service, and does not wait for it.
    pub(super) fn spawn(&mut self) {
        let probe = self.probe.map(|address| ("PROBE_ADDR", address.to_string()));
        self.running = Some(Process::spawn(self.program().envs(probe).stdin(Stdio::null())));
    }

    pub(super) fn start(&mut self) {
        self.spawn();
        self.ok("wait-ready");
    }

    pub(super) fn stop(&mut self) {
        assert!(self.running.take().unwrap().terminate().success());
    }

    /// Waits until the service has exited without an error.
    pub(super) fn await_exit(&mut self) {
        assert!(self.running.take().unwrap().wait().success());
    }

    pub(super) fn kill(&mut self) {
        drop(self.running.take().unwrap());
    }

    /// Returns the lent command with these words.
    pub(super) fn command(&self, words: &str) -> Command {
        let mut command = self.program();
        command.arg("store").args(words.split_whitespace());
        command
    }

    pub(super) fn run(&self, words: &str) -> Ran {
        Ran::of(&mut self.command(words))
    }

    /// Runs a command that must succeed, and returns its output.
    pub(super) fn ok(&self, words: &str) -> String {
        self.run(words).ok()
    }
}

impl Ran {
    pub(super) fn of(command: &mut Command) -> Self {
        let output = command.output().unwrap();
        let (out, err) =
            (String::from_utf8(output.stdout).unwrap(), String::from_utf8(output.stderr).unwrap());
        let out = out.split_once(&format!("{FIRST_LINE}\n")).map_or(&*out, |(_, own)| own).to_owned();
        Self { code: output.status.code().unwrap(), out, err }
    }

    #[track_caller]
    pub(super) fn ok(self) -> String {
        assert_eq!(self.code, 0, "{self:#?}");
        self.out
    }

    /// Checks the exit code, and that one of the streams has `text`.
    #[track_caller]
    pub(super) fn assert(&self, code: i32, text: &str) {
        assert!(
            self.code == code && (self.out.contains(text) || self.err.contains(text)),
            "{text}: {self:#?}"
        );
    }

    /// Checks that nothing was suggested that a machine with only the host lacks.
    #[track_caller]
    pub(super) fn assert_only_host(&self) {
        let printed = format!("{}{}", self.out, self.err);
        let lacking =
            ["`aspen ", "  aspen ", "aspen-node", "aspen: ", "systemctl status", "/etc/aspen", "[env:"];
        assert_eq!(lacking.into_iter().find(|text| printed.contains(text)), None, "{printed}");
    }
}

impl Process {
    pub(super) fn spawn(command: &mut Command) -> Self {
        Self(command.stdout(Stdio::null()).spawn().unwrap())
    }

    pub(super) fn terminate(mut self) -> ExitStatus {
        kill_process(Pid::from_child(&self.0), Signal::TERM).unwrap();
        self.wait()
    }

    fn wait(&mut self) -> ExitStatus {
        wait_until("the process exits", || self.0.try_wait().unwrap().is_some());
        self.0.wait().unwrap()
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.0.kill().ok();
        self.0.wait().ok();
    }
}
