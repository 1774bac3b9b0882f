//! `aspen completion`.

use clap::CommandFactory;

use crate::commands::Cli;
use crate::commands::prelude::*;

const HELP: &str = "\
Examples:
  aspen completion bash > ~/.local/share/bash-completion/completions/aspen
  aspen completion fish > ~/.config/fish/completions/aspen.fish";

/// Print a script that completes commands and flags in your shell
#[derive(Debug, Args)]
#[command(after_help = HELP)]
pub(crate) struct CompletionArgs {
    /// The shell
    shell: clap_complete::Shell,
}

impl Run for CompletionArgs {
    fn row(&self) -> Row {
        Row::new(Contact::None, Effect::Ordinary, Output::Data, Writing::Once)
    }

    async fn run(self, _: &Session, terminal: &mut Terminal<'_>) -> Result<Exit, Failure> {
        // Generate the completion script into memory, because the generator panics if a write fails.
        let mut script = Vec::new();
        clap_complete::generate(self.shell, &mut Cli::command(), "aspen", &mut script);
        terminal.stdout.write_all(&script)?;
        Ok(Exit::Done)
    }
}
