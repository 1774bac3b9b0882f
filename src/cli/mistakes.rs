//! Finds arguments that are valid, but probably not what the user meant. They stop the command, unless it has
//! `--literal`.

use std::env;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use crate::args::{ClientCommand, Command, PutArgs, RangeArgs, RoleCommand};
use crate::error::danger::Danger;

pub(super) fn find(command: &Command) -> Option<Danger> {
    match command {
        Command::Put(args) => of_put(args),
        Command::Range(args) => of_range(args),
        Command::Del(args) if args.prefix => of_prefix(args.key.as_ref()?),
        Command::Watch(args) if args.prefix => of_prefix(args.key.as_ref()?),
        Command::Watch(args) => of_key(args.key.as_ref()?),
        Command::History(args) if args.prefix => of_prefix(args.key.as_ref()?),
        Command::History(args) => of_key(args.key.as_ref().or(args.named_key.as_ref())?),
        Command::Export(args) => of_prefix(&args.prefix),
        Command::Import(args) => of_prefix(args.prefix.as_ref()?),
        Command::Locks { prefix } => of_prefix(prefix.as_ref()?),
        Command::Restore(args) => args.keys.prefix.iter().find_map(of_prefix),
        Command::Undo(args) => args.keys.prefix.iter().find_map(of_prefix),
        Command::Top(args) => of_prefix(args.prefix.as_ref()?),
        Command::Du(args) => of_prefix(args.prefix.as_ref()?),
        Command::Lock(args) if args.name.is_empty() => Some(Danger::EmptyName),
        Command::Elect(args) if args.name.is_empty() => Some(Danger::EmptyName),
        Command::Client(ClientCommand::Add(args)) => {
            args.prefix.iter().chain(&args.read_prefix).find_map(of_prefix)
        }
        Command::Client(ClientCommand::Change(args)) => {
            args.add_prefix.iter().chain(&args.add_read_prefix).find_map(of_prefix)
        }
        Command::Role(RoleCommand::GrantPermission { keys, .. }) if keys.prefix => of_prefix(&keys.key),
        Command::Role(RoleCommand::GrantPermission { keys, .. }) if keys.end.is_none() && !keys.from_key => {
            of_key(&keys.key)
        }
        _ => None,
    }
}

fn of_put(args: &PutArgs) -> Option<Danger> {
    if args.lease == Some(0) {
        return Some(Danger::NoLease);
    }
    // A value after `--` is meant literally, so it is no mistake. The raw arguments are searched, because
    // clap does not report whether it has seen `--`.
    if env::args_os().any(|word| word == "--") {
        return None;
    }
    match args.value.as_ref()?.as_bytes() {
        [b'-', b'-', letter, ..] | [b'-', letter, ..] if letter.is_ascii_alphabetic() => {
            Some(Danger::FlagAsValue)
        }
        [b'@', path @ ..] if Path::new(OsStr::from_bytes(path)).is_file() => Some(Danger::FileNameAsValue),
        _ => None,
    }
}

fn of_range(args: &RangeArgs) -> Option<Danger> {
    match (&args.from, &args.to) {
        (Some(from), Some(to)) if to <= from => Some(Danger::EmptyRange),
        _ => of_prefix(args.prefix.as_ref()?),
    }
}

fn of_prefix(prefix: impl AsRef<OsStr>) -> Option<Danger> {
    needs_literal(prefix).then_some(Danger::StarInPrefix)
}

/// Whether a command with this prefix runs only with `--literal`.
pub(super) fn needs_literal(prefix: impl AsRef<OsStr>) -> bool {
    prefix.as_ref().as_bytes().contains(&b'*')
}

fn of_key(key: &OsStr) -> Option<Danger> {
    matches!(key.as_bytes(), [.., b'/' | b'*']).then_some(Danger::PrefixAsKey)
}
