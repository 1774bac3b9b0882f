//! The argument and the checks of `aspen ca` and `aspen token`, which print what follows from the cluster
//! secret on this machine.

use std::io::{self, IsTerminal};
use std::path::PathBuf;

use aspen_client::environment::context::NONE;
use clap::Args;

use crate::arguments::home_path;
use crate::connection::Target;
use crate::connection::local_node::error::LocalNodeError;
use crate::failure::Failure;
use crate::terminal::Terminal;

/// Where the cluster secret is.
#[derive(Debug, Args)]
pub(super) struct SecretArgs {
    /// Derive it from the cluster secret in this file [default: use the files of the node on this machine]
    #[arg(long, value_name = "FILE", value_parser = home_path())]
    pub cluster_secret_file: Option<PathBuf>,
}

impl SecretArgs {
    /// Refuses a context on the command line, and says that the current one does not apply. `command` is the
    /// command, such as `aspen token`.
    pub(super) fn rule_out_context(
        &self,
        command: &str,
        target: &Target,
        terminal: &mut Terminal<'_>,
    ) -> Result<(), Failure> {
        if let Some(name) = target.typed_context.as_ref().filter(|name| *name != NONE) {
            return Err(Failure::usage(
                "bad_context",
                format!(
                    "`{command}` reads the cluster secret on this machine, which need not be that of the context {name}"
                ),
                "leave out --context, and run the command on a member of that cluster, or pass its secret with --cluster-secret-file. `aspen whoami` shows the files of the context",
            ));
        }
        let is_attended = !terminal.is_json() && io::stderr().is_terminal();
        if let Some(name) =
            target.context_name().filter(|_| is_attended && self.cluster_secret_file.is_none())
        {
            terminal.note(&format!("using this machine's node, and not the context {name}"));
        }
        Ok(())
    }
}

impl From<LocalNodeError> for Failure {
    fn from(error: LocalNodeError) -> Self {
        Self::bad_input(
            &error,
            &error.action("another copy of the cluster secret with --cluster-secret-file"),
        )
    }
}
