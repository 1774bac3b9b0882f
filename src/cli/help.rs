//! Lays out the help: it groups the commands, and wraps the text for a terminal.
//!
//! clap has no groups of commands. Its own wrapping would break the examples, and leave the paragraphs
//! ragged.

use crate::host;

/// The width of a terminal that has not been resized.
const WIDTH_COLUMNS: usize = 80;

/// A description that would begin right of this column has too little space, and moves below its flag.
const INDENT_MAX_COLUMNS: usize = 44;

/// The indentation of a description below its flag, as in clap's long help.
const BELOW_FLAG_COLUMNS: usize = 10;

/// Every command with a summary. A test compares the list with the parser's.
pub(super) const COMMANDS: &str = "\
Key commands:
  get         Print the value of one key
  range       List keys and their values
  put         Set the value of a key
  edit        Change the value of a key in your editor
  del         Delete a key, all keys with a prefix, or every key
  txn         Compare and change several keys atomically
  watch       Print changes as they happen, or run a command for each

Coordination commands:
  lock        Run a command while holding a lock
  locks       List the locks and their holders
  register    Keep a key while a program runs or passes a check
  elect       Campaign in an election, and stay leader until interrupted
  lease       Grant, renew, show and revoke leases

History and backup commands:
  history     List past changes with their times
  undo        Take back a change, and keep all other writes
  compact     Discard the history before a revision
  backup      Save, verify or list backups
  restore     Bring back keys from a backup or the history
  export      Write the keys of a prefix as files or as JSON
  import      Apply exported files, or copy a running etcd

Monitoring commands:
  status      Show the status of the cluster and its nodes
  doctor      Check whether the cluster survives the loss of a member
  top         Measure the load by client and by prefix
  du          Show which keys take space
  ui          Open the web console
  wait-ready  Wait until the local node serves
  bench       Measure throughput and latency

Access commands:
  context     Save how to reach a cluster, and switch between clusters
  whoami      Show the cluster, your permissions, and your credentials' sources
  client      Add, change and revoke clients, and rotate their tokens
  user        Manage users, with their passwords and roles
  role        Manage roles and their permissions
  auth        Show, enable or disable the authentication of users
  token       Print the local node's token
  ca          Print the certificate of the cluster's CA
  connect     Open a local port that tunnels to the cluster
  audit       Show the audit log

Cluster commands:
  init        Bootstrap a new cluster
  ticket      Manage join tickets, or print a node's ticket
  member      List and change the members, and transfer leadership
  node        Inspect and maintain a single node
  peer        List or remove a node's peers, or update their addresses
  upgrade     Finish an upgrade of the cluster

Other commands:
  completion  Print a completion script for your shell
  help        Show the details and the options of a command";

/// Returns clap's template for `aspen --help`, with this list of commands.
pub(super) fn template(commands: &str) -> String {
    ["{about}", "{usage-heading} {usage}", commands, "Global options:\n{options}{after-help}"].join("\n\n")
}

/// Wraps the help that clap has rendered. Examples continue after a backslash, so that they can be pasted.
pub(super) fn fit(help: &str) -> Vec<String> {
    let is_prose = |line: &str| !line.is_empty() && !line.starts_with(' ');
    let mut fitted = Vec::new();
    let mut lines = help.lines().peekable();
    while let Some(line) = lines.next() {
        let is_example = [host::command_name(), "aspen-node"]
            .iter()
            .any(|program| !is_prose(line) && line.trim_start().starts_with(&format!("{program} ")));
        if line.starts_with("    \"") || width(line) <= WIDTH_COLUMNS {
            fitted.push(line.to_owned());
        } else if is_example {
            fitted.extend(wrap_example(line));
        } else if is_prose(line) {
            let mut paragraph = vec![line];
            while let Some(next) = lines.next_if(|next| is_prose(next)) {
                paragraph.push(next);
            }
            fitted.extend(wrap("", &paragraph.join(" ")));
        } else {
            fitted.extend(wrap_row(line));
        }
    }
    fitted
}

/// Breaks a shell command before its flags.
fn wrap_example(example: &str) -> Vec<String> {
    let mut parts = example.split(" --");
    let mut lines = Vec::new();
    let mut line = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        if width(&format!("{line} --{part} \\")) > WIDTH_COLUMNS {
            lines.push(format!("{line} \\"));
            line = " ".repeat(3);
        }
        line.push_str(" --");
        line.push_str(part);
    }
    lines.push(line);
    lines
}

/// Wraps an indented line. If it has a name and a description, two or more spaces separate them.
fn wrap_row(line: &str) -> Vec<String> {
    let row = line.trim_start();
    let description = row.split_once("  ").map_or(row, |(_, rest)| rest.trim_start());
    let name = &line[..line.len() - description.len()];
    if width(name) <= INDENT_MAX_COLUMNS {
        return wrap(name, description);
    }
    let mut lines = vec![name.trim_end().to_owned()];
    lines.extend(wrap(&" ".repeat(BELOW_FLAG_COLUMNS), description));
    lines
}

/// Wraps `text` after `start`, and indents the further lines by the width of `start`.
fn wrap(start: &str, text: &str) -> Vec<String> {
    let mut words = text.split_whitespace();
    let mut lines = Vec::new();
    let mut line = format!("{start}{}", words.next().unwrap_or_default());
    for word in words {
        if width(&line) + 1 + width(word) > WIDTH_COLUMNS {
            lines.push(line);
            line = " ".repeat(width(start));
        } else {
            line.push(' ');
        }
        line.push_str(word);
    }
    lines.push(line);
    lines
}

fn width(text: &str) -> usize {
    text.chars().count()
}
