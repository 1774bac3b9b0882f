//! Translates each command of `etcdctl` to the command that the user should run instead, with a message that
//! explains the difference.

use std::ffi::OsString;

use super::call::Call;
use super::connection::only_etcdctl;
use crate::words::Words;

/// The backup file name in a suggested command, if the user's command named no file.
const BACKUP_FILE: &str = "backup.aspen";

const BACKUPS: &str = "Snapshots are called backups: `aspen backup` saves or verifies one, and `aspen restore` loads one into a running cluster.";

/// What the user should run to get the effect of the typed command: an `aspen` command, or `etcdctl`.
pub(super) enum Equivalent {
    Aspen(Words),
    /// `aspen` has no equivalent, so the user should run the typed command with `etcdctl`.
    Etcdctl,
}

type Translation = Option<(String, Equivalent)>;

/// Translates an `etcdctl` command to a message about the difference and the command to run instead. Returns
/// `None` if the command is the same in `aspen` and `etcdctl`, or is invalid in both.
pub(super) fn translate(call: &Call) -> Translation {
    if let Some(flag) = call.unsupported {
        return etcdctl(&only_etcdctl(flag));
    }
    keys(call).or_else(|| administration(call))
}

/// Returns a warning if `call` takes a member ID, because `aspen` reads that ID as decimal and `etcdctl` as
/// hexadecimal.
pub(super) fn caution(call: &Call) -> Option<&'static str> {
    matches!(call.name, "member remove" | "member promote" | "move-leader")
        .then_some("Check the member ID: it is decimal in aspen, and hexadecimal in etcdctl.")
}

fn aspen(note: &str, words: Words) -> Translation {
    Some((note.to_owned(), Equivalent::Aspen(words)))
}

fn etcdctl(note: &str) -> Translation {
    Some((note.to_owned(), Equivalent::Etcdctl))
}

fn keys(call: &Call) -> Translation {
    let operands = &call.operands[..];
    let has_prefix = call.has("--prefix");
    match (call.name, operands) {
        ("get", _) => get(call),
        ("ls" | "list" | "keys", [] | [_]) => aspen(
            "Keys are listed with `aspen range`.",
            range("--prefix", operands.first()).then(&["--keys-only"]),
        ),
        ("range", [prefix]) => list("Pass a prefix with --prefix.", range("--prefix", Some(prefix)), call),
        ("export", [prefix]) => {
            aspen("Pass a prefix with --prefix.", Words::of(&["export"]).flag("--prefix", Some(prefix)))
        }
        ("history", [_]) if has_prefix => aspen(
            "Write --prefix without an equals sign.",
            Words::of(&["history", "--prefix"]).operands(operands),
        ),
        ("du" | "top", [_]) => {
            aspen("Pass the prefix without --prefix.", Words::of(&[call.name]).operands(operands))
        }
        ("range", [from, to]) if !has_prefix => list(
            "Pass the bounds with --from and --to.",
            range("--from", Some(from)).flag("--to", Some(to)),
            call,
        ),
        ("put", [key]) => aspen(
            "Pass the value after the key, a file with --file, or - to read it from standard input.",
            Words::of(&["put"]).flag("--lease", call.value("--lease")).operands(&[key.clone(), "-".into()]),
        ),
        ("set", [_, _]) => aspen("Keys are set with `aspen put`.", Words::of(&["put"]).operands(operands)),
        ("del", [_, _]) if !has_prefix => etcdctl(
            "`aspen del` takes one key or prefix. Given two keys, etcdctl deletes every key from the first up to the second.",
        ),
        ("del" | "rm" | "delete", [_]) => aspen(
            "`aspen del` deletes one key, or with --prefix all keys that begin with it.",
            Words::of(&["del"]).switch("--prefix", has_prefix).operands(operands),
        ),
        // The words after the key could be a range end or a program to run. Treat them as a program if
        // `--prefix` is set or there are several words, because a range end is then impossible. Do the same
        // if the first word begins with `./`, which is probably a program's path.
        ("watch", [key, program @ ..])
            if call.program.is_empty()
                && program.first().is_some_and(|name| {
                    has_prefix || program.len() > 1 || name.as_encoded_bytes().starts_with(b"./")
                }) =>
        {
            let watch =
                Words::of(&["watch"]).switch("--prefix", has_prefix).flag("--from", nonzero(call, "--rev"));
            aspen("Put -- between the key and the command.", watch.then(&[key]).then(&["--"]).then(program))
        }
        ("watch", [_, _]) => etcdctl(
            &(only_etcdctl("watches on a range of keys") + " To run a command instead, put -- before it."),
        ),
        ("watch", [] | [_]) => {
            let watch = Words::of(&["watch"]).switch("--prefix", has_prefix && !operands.is_empty());
            let watch = watch.flag("--from", nonzero(call, "--rev")).then(operands);
            aspen(
                "`aspen watch` takes a key or a prefix, and its start revision with --from.",
                watch.switch("--", !call.program.is_empty()).then(&call.program),
            )
        }
        ("lock", [name, program @ ..]) if !program.is_empty() && call.program.is_empty() => aspen(
            "Put -- between the name of the lock and the command.",
            Words::of(&["lock"]).flag("--ttl", call.value("--ttl")).then(&[name]).then(&["--"]).then(program),
        ),
        ("compaction", _) => aspen(
            "The history is compacted with `aspen compact`.",
            Words::of(&["compact"]).operands(operands),
        ),
        ("lease timetolive", _) => aspen(
            "`aspen lease show` prints a lease's remaining time and its keys.",
            Words::of(&["lease", "show"]).operands(operands),
        ),
        _ => None,
    }
}

fn get(call: &Call) -> Translation {
    let bounds = match (&call.operands[..], call.has("--prefix"), call.has("--from-key")) {
        ([] | [_], true, false) => range("--prefix", call.operands.first()),
        ([] | [_], false, true) => range("--from", call.operands.first()),
        ([from, to], false, false) => range("--from", Some(from)).flag("--to", Some(to)),
        ([_], false, false) if call.has("--keys-only") => {
            return etcdctl(&only_etcdctl("--keys-only for one key"));
        }
        ([_], false, false) => {
            let get = with_read_flags(Words::of(&["get"]), call).operands(&call.operands);
            return aspen("`aspen get` prints only the value, and --stale makes the read serializable.", get);
        }
        _ => return None,
    };
    if call.has("--print-value-only") {
        return etcdctl(&only_etcdctl("--print-value-only for several keys"));
    }
    list("`aspen get` reads one key, and `aspen range` lists several.", bounds, call)
}

/// Builds the command `aspen range FLAG KEY`, where `flag` is `--prefix` or `--from`. If `key` is missing or
/// empty, the flag is omitted.
fn range(flag: &str, key: Option<&OsString>) -> Words {
    Words::of(&["range"]).flag(flag, key.filter(|key| !key.is_empty()))
}

fn list(note: &str, range: Words, call: &Call) -> Translation {
    let range =
        range.flag("--limit", nonzero(call, "--limit")).switch("--keys-only", call.has("--keys-only"));
    aspen(note, with_read_flags(range, call))
}

fn with_read_flags(words: Words, call: &Call) -> Words {
    let is_stale = call.value("--consistency").is_some_and(|level| level == "s");
    words.flag("--rev", nonzero(call, "--rev")).switch("--stale", is_stale)
}

/// Returns the value of `flag`, or `None` if the flag is missing or 0. Use this for flags such as `--rev`,
/// where 0 means "not set" to `etcdctl`.
fn nonzero(call: &Call, flag: &str) -> Option<OsString> {
    call.value(flag).filter(|value| *value != "0").map(ToOwned::to_owned)
}

fn administration(call: &Call) -> Translation {
    let operands = &call.operands[..];
    let file = [operands.first().cloned().unwrap_or_else(|| BACKUP_FILE.into())];
    let status = Words::of(&["status"]);
    let named = Words::of(&call.name.split(' ').collect::<Vec<_>>());
    match call.name {
        "snapshot save" => aspen(BACKUPS, Words::of(&["backup"]).operands(&file)),
        "snapshot status" => aspen(BACKUPS, Words::of(&["backup", "--check"]).operands(&file)),
        "snapshot restore" => aspen(
            &format!(
                "{BACKUPS}\n`aspen restore` also reads a snapshot that was taken from etcd, and `aspen import` copies a running etcd."
            ),
            Words::of(&["restore"])
                .switch("--skip-hash-check", call.has("--skip-hash-check"))
                .operands(&file),
        ),
        "endpoint status" | "endpoint health" | "health" | "cluster-health" => {
            aspen("`aspen status` shows the health of every member.", status)
        }
        "alarm list" | "alarm disarm" => aspen(
            "The only alarm is a full disk, which `aspen status` shows. It clears by itself when space is freed.",
            status,
        ),
        "member list" => aspen("`aspen member list` takes no arguments.", Words::of(&["member", "list"])),
        "member add" => aspen(
            "List the new machine with the others in `initial_cluster` or `peers` on all of them, reload the members, and start the new node. Then check the member list.\nWithout a list, use `aspen ticket new` and `aspen-node --join TICKET`. Such a member usually needs a new ticket if it loses its data.",
            Words::of(&["member", "list"]),
        ),
        "member update" => aspen(
            "Members announce their own addresses: restart the node at its new address, then check the member list.",
            Words::of(&["member", "list"]),
        ),
        "move-leader" => aspen(
            "Leadership is transferred with `aspen member transfer-leader`.",
            Words::of(&["member", "transfer-leader"]).operands(operands),
        ),
        "defrag" => etcdctl(
            "Nodes defragment by themselves. To do it now, use `aspen node compact-files ID` for one node, or etcdctl.",
        ),
        "make-mirror" => {
            etcdctl("`aspen import` copies from etcd into Aspen. To mirror from this cluster, use etcdctl.")
        }
        "check perf" => aspen("`aspen bench` measures throughput and latency.", Words::of(&["bench"])),
        "endpoint hashkv" | "check datascale" => etcdctl(&only_etcdctl(call.name)),
        "version" => aspen("The version is printed by --version.", Words::of(&["--version"])),
        "user add" | "user passwd" if !operands.is_empty() => aspen(
            "aspen asks for the new password, or reads --new-password-file, with - for standard input.",
            named.switch("--no-password", call.has("--no-password")).operands(operands),
        ),
        "user get" if call.has("--detail") => aspen(
            "`aspen user get` lists the roles, and `aspen role get` the permissions of each.",
            named.operands(operands),
        ),
        _ => None,
    }
}
