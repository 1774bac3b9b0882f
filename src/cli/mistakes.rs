//! Warnings about arguments that are valid but probably not what the user intended. The command still runs as
//! it was typed.

use std::env;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use crate::args::{ClientCommand, Command, PutArgs, RangeArgs, RoleCommand};

type Warning = Option<&'static str>;

pub(super) fn find(command: &Command) -> Warning {
    match command {
        Command::Put(args) => of_put(args),
        Command::Range(args) => of_range(args),
        Command::Del(args) if args.prefix => of_prefix(args.key.as_ref()?),
        Command::Watch(args) if args.prefix => of_prefix(args.key.as_ref()?),
        Command::Watch(args) => of_key(args.key.as_ref()?),
        Command::History(args) if args.prefix => of_prefix(args.key.as_ref()?),
        Command::History(args) => of_key(args.key.as_ref().or(args.named_key.as_ref())?),
        Command::Export(args) => of_prefix(&args.prefix),
        Command::Restore(args) => args.keys.prefix.iter().find_map(of_prefix),
        Command::Undo(args) => args.keys.prefix.iter().find_map(of_prefix),
        Command::Top(args) => of_prefix(args.prefix.as_ref()?),
        Command::Du(args) => of_prefix(args.prefix.as_ref()?),
        Command::Lock(args) if args.name.is_empty() => Some(EMPTY_NAME),
        Command::Elect(args) if args.name.is_empty() => Some(EMPTY_NAME),
        Command::Client(ClientCommand::Add(args)) => args.prefix.iter().find_map(of_prefix),
        Command::Role(RoleCommand::GrantPermission { keys, .. }) if keys.prefix => of_prefix(&keys.key),
        Command::Role(RoleCommand::GrantPermission { keys, .. }) if keys.end.is_none() && !keys.from_key => {
            of_key(&keys.key)
        }
        _ => None,
    }
}

const EMPTY_NAME: &str = "the name is empty, so this waits for every key that begins with /; pass a name";

fn of_put(args: &PutArgs) -> Warning {
    if args.lease == Some(0) {
        return Some("--lease 0 means no lease, so the key never expires; use --ttl to make it expire");
    }
    // A value after `--` is meant literally, so it gets no warning. The raw arguments are searched, because
    // clap does not report whether it has seen `--`.
    if env::args_os().any(|word| word == "--") {
        return None;
    }
    match args.value.as_ref()?.as_bytes() {
        [b'-', b'-', letter, ..] | [b'-', letter, ..] if letter.is_ascii_alphabetic() => Some(
            "the value looks like a flag, but put has no such flag and takes it as text. If you meant that, write -- before it; otherwise `aspen history` shows the previous value",
        ),
        [b'@', path @ ..] if Path::new(OsStr::from_bytes(path)).is_file() => Some(
            "the value is the name of a file with an @, and not its content. Use --file for the content, or write -- before the value",
        ),
        _ => None,
    }
}

fn of_range(args: &RangeArgs) -> Warning {
    match (&args.from, &args.to) {
        (Some(from), Some(to)) if to <= from => {
            Some("the range holds no key; --to is exclusive, and must sort after --from")
        }
        _ => of_prefix(args.prefix.as_ref()?),
    }
}

fn of_prefix(prefix: impl AsRef<OsStr>) -> Warning {
    let has_star = prefix.as_ref().as_bytes().contains(&b'*');
    has_star.then_some("a * in a prefix is no wildcard, and matches only itself; end the prefix before it")
}

fn of_key(key: &OsStr) -> Warning {
    matches!(key.as_bytes(), [.., b'/' | b'*'])
        .then_some("this names exactly one key; for all keys below it, use --prefix without a *")
}
