//! Snapshots of what `aspen` prints, so that a changed help, message or exit code is a diff to review.
//!
//! `tests/snapshots/transcript.txt` is both a script and its result. To add a case, add a line that begins
//! with `$ `, and run `just reference`.

use std::fs;
use std::path::Path;
use std::process::{Command, Output};

use aspen_cli::Cli;
use clap::CommandFactory;
use serde_json::Value;

use super::{ROOT, assert_current};
use crate::support::node::{Node, coverage_file};
use crate::support::programs;

const TRANSCRIPT: &str = "tests/snapshots/transcript.txt";

/// Returns both helps of `command`, which the words `path` run, and those of all commands below it.
fn helps(path: &[&str], command: &clap::Command) -> String {
    let mut text = String::new();
    for flag in ["-h", "--help"] {
        let words = [path, &[flag]].concat();
        let help = String::from_utf8(programs::aspen().args(&words).output().unwrap().stdout).unwrap();
        // The program's own help shows the flags that all commands share.
        let is_shared = |paragraph: &&str| !path.is_empty() && paragraph.starts_with("Global options:");
        let own = Vec::from_iter(help.split("\n\n").filter(|paragraph| !is_shared(paragraph))).join("\n\n");
        text += &format!("$ aspen {}\n{}\n\n", words.join(" "), own.trim_end());
    }
    let mut below = Vec::from_iter(command.get_subcommands().filter(|below| below.get_name() != "help"));
    below.sort_by_key(|below| below.get_name());
    text.extend(below.into_iter().map(|below| helps(&[path, &[below.get_name()]].concat(), below)));
    text
}

#[test]
fn help_is_that_of_its_snapshot() {
    assert_current("tests/snapshots/help.txt", &helps(&[], &Cli::command()));
}

/// A shell whose `aspen` reaches the first node. `$OTHER` is the address of the second, which is another
/// cluster.
struct Shell<'a> {
    directory: &'a Path,
    nodes: &'a [Node; 2],
}

impl Shell<'_> {
    fn run(&self, flag: &str, line: &str) -> Output {
        let script = format!(r#"aspen() {{ "$PROGRAM" {flag} "$@"; }}; umask 077; {line}"#);
        let mut shell = Command::new("sh");
        shell.args(["-c", &script]).current_dir(self.directory).env_clear().envs(coverage_file());
        shell.env("PATH", std::env::var_os("PATH").unwrap()).env("PROGRAM", programs::ASPEN);
        shell.env("XDG_CONFIG_HOME", self.directory).env("TMPDIR", self.directory);
        let [own, other] = self.nodes.each_ref().map(|node| format!("http://{}", node.http()));
        shell.env("ASPEN_ADDR", own).env("OTHER", other).output().unwrap()
    }

    /// Runs a line, and returns what it prints. A line that fails is repeated with `--json`, for its code.
    fn answer(&self, line: &str) -> String {
        let Output { status, stdout, stderr } = self.run("", line);
        let mut text = String::from_utf8([stdout, stderr].concat()).unwrap();
        if !text.is_empty() && !text.ends_with('\n') {
            text.push('\n');
        }
        if !status.success() {
            let stderr = String::from_utf8(self.run("--json", line).stderr).unwrap();
            let json = stderr.lines().last().and_then(|line| serde_json::from_str::<Value>(line).ok());
            let error = &json.unwrap_or_default()["error"];
            let mut facts = vec![format!("exit {}", status.code().unwrap())];
            facts.extend(error["code"].as_str().map(|code| format!("code {code}")));
            let details = error["details"].as_object().into_iter().flat_map(|details| details.keys());
            facts.extend(details.map(|name| format!("detail {name}")));
            text += &format!("[{}]\n", facts.join(", "));
        }
        text
    }
}

/// Replaces the amounts and IDs in `text` that differ from run to run.
fn with_placeholders(text: &str) -> String {
    let is_id = |word: &str| word.len() == 36 && word.matches('-').count() == 4;
    let is_time = |word: &str| word.len() >= 20 && word.starts_with("20") && word.ends_with('Z');
    let words = Vec::from_iter(text.split_inclusive([' ', '\n']));
    let stable = words.iter().enumerate().map(|(at, word)| {
        let bare = word.trim_matches(|character: char| !character.is_ascii_alphanumeric());
        let unit = words.get(at + 1).map(|unit| unit.trim_end_matches([' ', '\n', ':', ',', ';']));
        match bare {
            _ if is_id(bare) => word.replace(bare, "ID"),
            _ if is_time(bare) => word.replace(bare, "TIME"),
            _ if bare.parse::<f64>().is_ok() && matches!(unit, Some("ms" | "s")) => word.replace(bare, "N"),
            _ => (*word).to_owned(),
        }
    });
    stable.collect()
}

#[test]
fn messages_and_exit_codes_are_those_of_their_snapshot() {
    let dir = tempfile::tempdir().unwrap();
    let mut nodes =
        [(1, "berlin"), (2, "paris")].map(|(id, name)| Node::new(id, dir.path(), &["--name", name]));
    nodes.iter_mut().for_each(Node::start_serving);
    let shell = Shell { directory: dir.path(), nodes: &nodes };
    let mut transcript = String::new();
    for line in fs::read_to_string(Path::new(ROOT).join(TRANSCRIPT)).unwrap().lines() {
        if let Some(command) = line.strip_prefix("$ ") {
            transcript += &format!("{line}\n{}", with_placeholders(&shell.answer(command)));
        } else if line.starts_with("## ") {
            transcript += &format!("\n{line}\n");
        }
    }
    let named = (nodes.iter().zip(["OWN", "OTHER"]))
        .fold(transcript, |text, (node, name)| text.replace(&node.http().to_string(), name));
    assert_current(TRANSCRIPT, named.replace(dir.path().to_str().unwrap(), "DIR").trim_start());
}
