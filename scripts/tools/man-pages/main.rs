//! Writes what packages install beside the programs: completions for shells and pages of the manual.
//!
//! ```text
//! cargo run --package aspen-man-pages -- DIR
//! ```
//!
//! DIR is laid out like `share` below a prefix: `man/man1`, `bash-completion/completions`,
//! `zsh/site-functions` and `fish/vendor_completions.d`.

use std::fs;
use std::path::Path;

use anyhow::{Context, bail};
use aspen_cli::Cli;
use aspen_node::config::Flags;
use clap::{Command, CommandFactory};
use clap_complete::Shell;
use clap_mangen::Man;

fn main() -> anyhow::Result<()> {
    let Some(dir) = std::env::args_os().nth(1) else {
        bail!("name the directory to write to");
    };
    let dir = Path::new(&dir);
    // The daemon last: its page has the name of that for `aspen node`, and replaces it.
    for command in [Cli::command(), daemon()?] {
        pages(&command, &dir.join("man/man1"))?;
        for (shell, place) in [
            (Shell::Bash, "bash-completion/completions"),
            (Shell::Zsh, "zsh/site-functions"),
            (Shell::Fish, "fish/vendor_completions.d"),
        ] {
            completions(command.clone(), shell, &dir.join(place))?;
        }
    }
    Ok(())
}

/// The daemon's command line, with references to the pages below `aspen node`.
fn daemon() -> anyhow::Result<Command> {
    let (client, daemon) = (Cli::command(), Flags::command());
    let node = client.find_subcommand("node").context("aspen has no command `node`")?;
    let pages: Vec<String> =
        visible(node).map(|command| format!("aspen-node-{}(1)", command.get_name())).collect();
    let help =
        daemon.get_after_long_help().or(daemon.get_after_help()).map(ToString::to_string).unwrap_or_default();
    Ok(daemon.after_long_help(format!("{help}\n\nFor the command `aspen node`, see {}.", pages.join(", "))))
}

fn visible(command: &Command) -> impl Iterator<Item = &Command> {
    command.get_subcommands().filter(|command| !command.is_hide_set())
}

/// A page for the program and one for each of its commands.
fn pages(command: &Command, dir: &Path) -> anyhow::Result<()> {
    make(dir)?;
    let mut program = command.clone().disable_help_subcommand(true);
    program.build();
    let footer = format!("{} {}", program.get_name(), program.get_version().unwrap_or_default());
    let mut left = vec![&program];
    while let Some(command) = left.pop() {
        Man::new(command.clone())
            .source(&footer)
            .generate_to(dir)
            .with_context(|| format!("cannot write pages to {}", dir.display()))?;
        left.extend(visible(command));
    }
    Ok(())
}

fn completions(mut command: Command, shell: Shell, dir: &Path) -> anyhow::Result<()> {
    make(dir)?;
    let name = command.get_name().to_owned();
    let written = clap_complete::generate_to(shell, &mut command, &name, dir)
        .with_context(|| format!("cannot write completions to {}", dir.display()))?;
    // bash looks for the program's name alone.
    if shell == Shell::Bash {
        fs::rename(&written, dir.join(&name))
            .with_context(|| format!("cannot rename {}", written.display()))?;
    }
    Ok(())
}

fn make(dir: &Path) -> anyhow::Result<()> {
    fs::create_dir_all(dir).with_context(|| format!("cannot make {}", dir.display()))
}
