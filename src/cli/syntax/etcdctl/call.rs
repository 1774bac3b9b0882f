//! Parses a command line in `etcdctl`'s syntax. The global flags must already have been removed.

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt;

use crate::words::{Words, looks_like_flag};

/// The commands of `etcdctl`. Each row has:
///
/// - the command's name
/// - the flags that `aspen` can translate or ignore
/// - the flags for which `aspen` has no equivalent
///
/// A flag that takes a value ends in `=`.
const COMMANDS: &[(&str, &str, &str)] = &[
    (
        "get",
        "--prefix --from-key --keys-only --print-value-only --limit= --rev= --consistency= --stale",
        "--count-only --order= --sort-by= --min-mod-rev= --max-mod-rev= --min-create-rev= --max-create-rev=",
    ),
    ("put", "--lease=", "--prev-kv --ignore-value --ignore-lease"),
    ("del", "--prefix", "--from-key --prev-kv --range"),
    ("txn", "", "--interactive -i"),
    ("watch", "--prefix --rev=", "--prev-kv --progress-notify --interactive -i"),
    ("compaction", "", "--physical"),
    ("lock", "--ttl=", ""),
    ("elect", "", "--listen -l"),
    ("lease grant", "", ""),
    ("lease revoke", "", ""),
    ("lease list", "", ""),
    ("lease timetolive", "--keys", ""),
    ("lease keep-alive", "", "--once"),
    ("member list", "--consistency=", ""),
    ("member add", "--peer-urls= --learner", ""),
    ("member update", "--peer-urls=", ""),
    ("member remove", "", ""),
    ("member promote", "", ""),
    ("move-leader", "", ""),
    ("endpoint status", "--cluster", ""),
    ("endpoint health", "--cluster", ""),
    ("endpoint hashkv", "--cluster --rev=", ""),
    ("alarm list", "", ""),
    ("alarm disarm", "", ""),
    ("defrag", "--cluster", ""),
    ("snapshot save", "", ""),
    ("snapshot status", "", ""),
    (
        "snapshot restore",
        "--data-dir= --wal-dir= --name= --initial-cluster= --initial-cluster-token= \
         --initial-advertise-peer-urls= --skip-hash-check --bump-revision= --mark-compacted",
        "",
    ),
    ("auth status", "", ""),
    ("auth enable", "", ""),
    ("auth disable", "", ""),
    ("user list", "", ""),
    ("user add", "--no-password --interactive --new-user-password=", ""),
    ("user get", "--detail", ""),
    ("user delete", "", ""),
    ("user passwd", "--interactive", ""),
    ("user grant-role", "", ""),
    ("user revoke-role", "", ""),
    ("role list", "", ""),
    ("role add", "", ""),
    ("role get", "", ""),
    ("role delete", "", ""),
    ("role grant-permission", "--prefix --from-key", ""),
    ("role revoke-permission", "--prefix --from-key", ""),
    (
        "make-mirror",
        "--prefix= --rev= --dest-prefix= --no-dest-prefix --dest-cacert= --dest-cert= --dest-key=",
        "",
    ),
    ("check perf", "--load= --prefix= --auto-compact --auto-defrag", ""),
    ("check datascale", "--load= --prefix= --auto-compact --auto-defrag", ""),
    ("version", "", ""),
];

/// Commands that users may type although the current `etcdctl` does not have them: commands of its API v2,
/// and likely guesses. The rows have the same format as in `COMMANDS`.
const OTHER_COMMANDS: &[(&str, &str, &str)] = &[
    ("ls", "--prefix --recursive -r", ""),
    ("list", "--prefix", ""),
    ("keys", "--prefix", ""),
    ("history", "--prefix", ""),
    ("export", "--prefix", ""),
    ("du", "--prefix", ""),
    ("top", "--prefix", ""),
    ("range", "--prefix --keys-only --limit= --rev= --stale", ""),
    ("set", "", ""),
    ("rm", "--prefix", ""),
    ("delete", "--prefix", ""),
    ("health", "", ""),
    ("cluster-health", "", ""),
];

/// Command groups of `etcdctl` that `aspen` lacks. If one is typed without a known subcommand, the group's
/// first subcommand is assumed.
const GROUPS: [&str; 4] = ["alarm", "check", "endpoint", "snapshot"];

/// A command of `etcdctl` with its arguments.
pub(super) struct Call {
    /// The command, with its subcommand.
    pub(super) name: &'static str,
    pub(super) operands: Vec<OsString>,
    /// The words after `--` in a `watch` or `lock` command: a program to run, and its arguments.
    pub(super) program: Vec<OsString>,
    /// The first flag on the command line that `aspen` can neither translate nor ignore. If there is one,
    /// only `etcdctl` can run the command.
    pub(super) unsupported: Option<&'static str>,
    flags: Vec<(&'static str, Option<OsString>)>,
}

impl Call {
    /// Parses `words` as an `etcdctl` command with its flags and operands. Returns `None` if the command or a
    /// flag is unknown, for example because of a typo.
    pub(super) fn parse(words: &[OsString]) -> Option<Self> {
        let words = if words.first()? == "help" { &words[1..] } else { words };
        let is_typed = |name: &str| {
            name.split(' ').enumerate().all(|(at, part)| words.get(at).is_some_and(|word| word == part))
        };
        let Some(&(name, supported, unsupported)) =
            COMMANDS.iter().chain(OTHER_COMMANDS).find(|(name, ..)| is_typed(name))
        else {
            let group = GROUPS.into_iter().find(|group| is_typed(group))?;
            return COMMANDS
                .iter()
                .find(|(name, ..)| name.starts_with(group))
                .map(|(name, ..)| Self::new(name));
        };
        let mut call = Self::new(name);
        let mut words = words[name.split(' ').count()..].iter();
        while let Some(word) = words.next() {
            let (flag, inline) = split_flag(word);
            if word == "--" {
                let runs_program = matches!(name, "watch" | "lock");
                let rest = if runs_program { &mut call.program } else { &mut call.operands };
                rest.extend(words.by_ref().cloned());
            } else if let Some((flag, takes_value)) =
                find_flag(supported, flag).or(find_flag(unsupported, flag))
            {
                let value =
                    if takes_value && inline.is_none() { Some(words.next()?.as_os_str()) } else { inline };
                call.unsupported = call.unsupported.or(find_flag(unsupported, flag).map(|_| flag));
                call.add_flag(flag, value);
            } else if !looks_like_flag(word) {
                call.operands.push(word.clone());
            } else if !matches!(flag, "--help" | "-h") {
                return None;
            }
        }
        if matches!(name, "user add" | "user passwd") {
            // An operand after the user's name can only be meant as the password. Drop it, so that the
            // password is not printed in a suggested command.
            call.operands.truncate(1);
            call.operands.iter_mut().for_each(|user| *user = without_password(user));
        }
        Some(call)
    }

    fn new(name: &'static str) -> Self {
        Self { name, operands: Vec::new(), program: Vec::new(), unsupported: None, flags: Vec::new() }
    }

    fn add_flag(&mut self, flag: &'static str, value: Option<&OsStr>) {
        match (flag, value) {
            ("--new-user-password", _) => {}
            ("--stale", _) => self.flags.push(("--consistency", Some("s".into()))),
            // `--prefix=app/` mixes the syntaxes of `aspen` and `etcdctl`. Read it as the key `app/` with the
            // Boolean flag `--prefix`.
            ("--prefix", Some(key)) if self.takes_key() && key != "true" && key != "false" => {
                self.operands.push(key.to_owned());
                self.flags.push((flag, None));
            }
            _ => self.flags.push((flag, value.map(OsStr::to_owned))),
        }
    }

    fn takes_key(&self) -> bool {
        !matches!(self.name, "make-mirror" | "check perf" | "check datascale")
    }

    /// Whether a Boolean flag is set.
    pub(super) fn has(&self, name: &str) -> bool {
        self.flags
            .iter()
            .any(|(flag, value)| *flag == name && value.as_ref().is_none_or(|value| value != "false"))
    }

    pub(super) fn value(&self, name: &str) -> Option<&OsStr> {
        self.flags.iter().rfind(|(flag, _)| *flag == name)?.1.as_deref()
    }

    /// Rebuilds this command as arguments for `etcdctl`. Returns `None` if `etcdctl` has no such command.
    pub(super) fn words(&self) -> Option<Words> {
        COMMANDS.iter().find(|(name, ..)| *name == self.name)?;
        let mut words = Words::of(&self.name.split(' ').collect::<Vec<_>>());
        for (flag, value) in &self.flags {
            words = match value {
                // `etcdctl` accepts the value of a Boolean flag only as `--flag=value`, and not as a separate
                // word.
                Some(value) if value == "true" || value == "false" => {
                    words.then(&[format!("{flag}={}", value.display())])
                }
                Some(value) => words.flag(flag, Some(value)),
                None => words.then(&[flag]),
            };
        }
        // For `put KEY -`, drop the `-`. To `aspen` it means "read the value from standard input", but
        // `etcdctl` would store a literal hyphen. `etcdctl` reads standard input when no value is given.
        let operands = match &self.operands[..] {
            [key, value] if self.name == "put" && value == "-" => std::slice::from_ref(key),
            all => all,
        };
        Some(words.operands(operands).switch("--", !self.program.is_empty()).then(&self.program))
    }
}

/// Looks up the flag `name` in `list`, a space-separated flag list from a row of [`COMMANDS`]. Returns the
/// flag's name and whether it takes a value.
fn find_flag(list: &'static str, name: &str) -> Option<(&'static str, bool)> {
    let mut flags = list.split_whitespace().map(|flag| (flag.trim_end_matches('='), flag.ends_with('=')));
    flags.find(|(flag, _)| *flag == name)
}

/// Splits `--name=value` at the first `=` into `--name` and the value, if there is one. A name that is not
/// UTF-8 is returned as an empty string.
pub(super) fn split_flag(word: &OsStr) -> (&str, Option<&OsStr>) {
    let mut parts = word.as_bytes().splitn(2, |byte| *byte == b'=');
    let name = str::from_utf8(parts.next().unwrap_or_default()).unwrap_or_default();
    (name, parts.next().map(OsStr::from_bytes))
}

/// Returns `user` unchanged, or a placeholder if it contains a colon, as in `NAME:PASSWORD`. The text after
/// the colon may be a password. The text before it is dropped too, because on its own it may name a different
/// user.
pub(super) fn without_password(user: &OsStr) -> OsString {
    if user.as_bytes().contains(&b':') { "NAME".into() } else { user.to_owned() }
}
