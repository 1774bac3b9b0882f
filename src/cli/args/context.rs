//! Arguments of the commands about contexts.

use aspen_client::environment::context::NONE;
use clap::parser::ValueSource;
use clap::{ArgMatches, Args, FromArgMatches, Subcommand};

/// Longest name of a context. The name is part of the shell's prompt and of suggested commands.
const NAME_MAX_BYTES: usize = 64;

/// A command about contexts.
#[derive(Debug, Subcommand)]
pub enum ContextCommand {
    /// Save --addr and the other flags of a connection under a name
    #[command(after_help = ADD_HELP)]
    Add {
        /// The context's name
        #[arg(value_parser = new_name)]
        name: String,
        /// Replace a context that has this name
        #[arg(long)]
        replace: bool,
    },
    /// Change the settings that you pass, such as --addr, and keep the context's others
    #[command(
        after_help = "Examples:\n  aspen context change home --addr https://berlin,https://paris,https://oslo"
    )]
    Change {
        /// The context's name
        #[arg(value_parser = name)]
        name: String,
    },
    /// Make a context the current one, which commands use by default
    Use {
        /// The context's name, or none to use no context
        #[arg(value_parser = name)]
        name: String,
    },
    /// List the contexts, and mark the current one
    List,
    /// Forget a context; its files stay, and its token stays valid
    #[command(aliases = ["delete", "del"])]
    Remove {
        /// The context's name
        #[arg(value_parser = name)]
        name: String,
    },
}

pub(super) const HELP: &str = "\
A context names a cluster's addresses, and the files with which you connect to it. Contexts are stored in
aspen/contexts.json under XDG_CONFIG_HOME or ~/.config.

Flags win over variables, and variables over the current context. So --context ignores variables such as ASPEN_ADDR.
An address that the context does not list gets none of its credentials.

Examples:
  aspen context add home --addr https://berlin,https://paris --ca-cert ca.pem --token-file token
  aspen context use home
  aspen --context work status";

const ADD_HELP: &str = "\
It saves --addr, --cluster-id, --token-file, --user, --password-file, --ca-cert, --cert and --cert-key, and ignores
their variables. It checks the files and stores their paths, so they must stay where they are. It contacts no node.

Examples:
  aspen context add home --addr https://berlin --ca-cert ca.pem --token-file token";

pub(super) fn name(text: &str) -> Result<String, String> {
    let is_name = text.len() <= NAME_MAX_BYTES
        && text.starts_with(|first: char| first.is_ascii_alphanumeric())
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.@".contains(&byte));
    if !is_name {
        return Err(format!(
            "a context's name starts with a letter or a digit, and has at most {NAME_MAX_BYTES} letters, digits and '-_.@'"
        ));
    }
    Ok(text.to_owned())
}

fn new_name(text: &str) -> Result<String, String> {
    if text == NONE { Err(format!("the name {NONE} stands for no context")) } else { name(text) }
}

/// The IDs of the arguments that were on the command line, and did not come from variables. It adds no
/// argument of its own.
#[derive(Clone, Debug)]
pub(crate) struct TypedFlags(Vec<clap::Id>);

impl TypedFlags {
    pub(crate) fn has(&self, id: &str) -> bool {
        self.0.iter().any(|typed| typed.as_str() == id)
    }
}

impl FromArgMatches for TypedFlags {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let is_typed = |id: &&clap::Id| matches.value_source(id.as_str()) == Some(ValueSource::CommandLine);
        Ok(Self(matches.ids().filter(is_typed).cloned().collect()))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        Self::from_arg_matches(matches).map(|typed| *self = typed)
    }
}

impl Args for TypedFlags {
    fn augment_args(command: clap::Command) -> clap::Command {
        command
    }

    fn augment_args_for_update(command: clap::Command) -> clap::Command {
        command
    }
}
