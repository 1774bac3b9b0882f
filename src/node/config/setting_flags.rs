//! Generates clap arguments for the flags that are declared in `KEYS`, the table of all settings.

use clap::{Arg, ArgAction, ArgMatches, Args, Command, FromArgMatches};

use super::key::{Flag, Key, Kind};
use super::keys::KEYS;

/// The command-line values for the node's settings, plus the value of `--join`.
#[derive(Clone, Debug, Default)]
pub struct SettingFlags {
    /// Each setting with the values that were given for its flags. Only a setting that is a list can have
    /// more than one value.
    pub(super) values: Vec<(&'static Key, Vec<String>)>,
    /// The join ticket given with `--join`. It is kept apart from the settings because it is a secret.
    pub(super) join: Option<String>,
}

impl Args for SettingFlags {
    fn augment_args(mut command: Command) -> Command {
        // Separate the logging flags, so that `--help` lists them last.
        let (logging, others): (Vec<_>, Vec<_>) = KEYS.iter().partition(|key| key.name.starts_with("log_"));
        for key in others.into_iter().chain(logging) {
            if key.name == "join_ticket_file" {
                command = command.arg(join());
            }
            command = command.args(key.flags.iter().flatten().map(|flag| argument(key, flag)));
        }
        command
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

impl FromArgMatches for SettingFlags {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let given = |flag: &Flag| matches.get_many::<String>(flag.long()).unwrap_or_default().cloned();
        let values =
            KEYS.iter().map(|key| (key, key.flags.iter().flatten().flat_map(given).collect())).collect();
        Ok(Self { values, join: matches.get_one("join").cloned() })
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        Self::from_arg_matches(matches).map(|flags| *self = flags)
    }
}

fn argument(key: &Key, flag: &Flag) -> Arg {
    let argument = Arg::new(flag.long()).long(flag.long()).help(key.fill(flag.help));
    let Some((_, value)) = flag.usage.split_once(' ') else {
        return argument.action(ArgAction::Set).num_args(0).default_missing_value("true");
    };
    argument
        .action(if key.kind == Kind::List { ArgAction::Append } else { ArgAction::Set })
        .value_name(value)
        .value_delimiter(value.ends_with(",...").then_some(','))
        .allow_negative_numbers(matches!(key.kind, Kind::Number(_)))
}

fn join() -> Arg {
    Arg::new("join").long("join").value_name("TICKET").value_parser(not_blank).help(
        "Join a cluster with a ticket from `aspen ticket new`; the cluster assigns the node ID. The ticket \
         is a secret, so services should use --join-ticket-file",
    )
}

/// Refuses a blank value for `--join`. `--join "$(aspen ticket new)"` passes a blank value if that command
/// fails. The node would then have no join ticket, and would bootstrap a cluster of its own.
fn not_blank(ticket: &str) -> Result<String, &'static str> {
    if ticket.trim().is_empty() {
        return Err(
            "the ticket is empty. Run `aspen ticket new` on a member, and pass the word that it prints",
        );
    }
    Ok(ticket.to_owned())
}
