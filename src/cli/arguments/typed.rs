//! Tells the flags on the command line from their variables, which clap merges.

use clap::parser::ValueSource;
use clap::{ArgMatches, Args, FromArgMatches};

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
