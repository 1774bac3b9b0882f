//! Checks that everything in each release's `interface.txt` still exists.
//!
//! `scripts/freeze-interface.py` writes those lists from a release's source and binaries. Each line begins
//! with its kind:
//!
//! ```text
//! command aspen put: 2                          the number of positional arguments
//! flag aspen: --addr VALUE $ASPEN_ADDR
//! setting raft.heartbeat_interval_ms ASPEN_RAFT__HEARTBEAT_INTERVAL_MS
//! route GET /nodes/{id}
//! error compacted 410                           the status, if the release documented one
//! series /metrics aspen_http_requests_total route status
//! metric aspen_tunnels                          it has no series until an event occurs
//! log-target aspen::transport
//! nixos-option services.aspen.enable            checked by nixos/checks/releases.nix
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::fs;
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use aspen_cli::Cli;
use aspen_node::config::{Config, ConfigError, Flags, Loaded, Sources};
use aspen_node::{logging, metrics};
use clap::{Command, CommandFactory};

use super::of_each_release;
use crate::support::PATIENCE;
use crate::support::http::request;
use crate::support::node::Node;

const ROOT: &str = env!("CARGO_MANIFEST_DIR");

const KINDS: [&str; 9] =
    ["command", "flag", "setting", "route", "error", "series", "metric", "log-target", "nixos-option"];

/// Lines of 0.1.0 that 0.1.1 contradicts. The upgrade notes name each of them.
const SUPERSEDED: [&str; 4] = [
    // An error has one code, and 0.1.1 documents `request_too_large` for the same requests.
    "error command_too_large 413",
    // Permissions decide whether a client over iroh may restore, and a refusal is `permission_denied`.
    "error not_over_iroh 403",
    // A compaction takes effect at once and is purged in the background, so `aspen compact` never has to be
    // run again.
    "error unfinished",
    // A command that cannot open its iroh endpoint reports `unreachable`, as `aspen connect` does in 0.1.1.
    "error no_socket",
];

/// The lines of one kind that `exists` does not find. It gets a line without its kind.
fn missing(kind: &str, mut exists: impl FnMut(&str) -> bool) -> Vec<String> {
    let mut missing = Vec::new();
    // The releases share most lines, and some checks are slow.
    let mut checked = BTreeMap::new();
    for (release, list) in of_each_release("interface.txt") {
        let lines = list.lines().filter(|line| !SUPERSEDED.contains(line));
        let items: Vec<_> = lines.filter_map(|line| line.strip_prefix(kind)?.strip_prefix(' ')).collect();
        assert!(!items.is_empty(), "{release} lists no {kind}");
        for item in items {
            if !*checked.entry(item.to_owned()).or_insert_with(|| exists(item)) {
                missing.push(format!("{release}: {kind} {item}"));
            }
        }
    }
    missing
}

#[track_caller]
fn assert_each(kind: &str, exists: impl FnMut(&str) -> bool) {
    let missing = missing(kind, exists);
    assert!(missing.is_empty(), "gone or changed:\n{}", missing.join("\n"));
}

#[test]
fn every_line_is_of_a_kind_that_is_checked() {
    for (release, list) in of_each_release("interface.txt") {
        for line in list.lines().filter(|line| !line.starts_with('#')) {
            assert!(line.split_once(' ').is_some_and(|(kind, _)| KINDS.contains(&kind)), "{release}: {line}");
        }
    }
}

/// Checks lines such as `aspen member list: REST` against clap's definition of that command.
#[track_caller]
fn assert_each_of_commands(kind: &str, exists: impl Fn(&Command, &str) -> bool) {
    let mut programs = [Cli::command(), Flags::command()];
    programs.iter_mut().for_each(Command::build);
    assert_each(kind, |line| {
        let (path, rest) = line.split_once(": ").unwrap();
        let mut words = path.split(' ');
        let name = words.next().unwrap();
        let program = programs.iter().find(|program| program.get_name() == name).unwrap();
        words
            .try_fold(program, |command, word| command.find_subcommand(word))
            .is_some_and(|found| exists(found, rest))
    });
}

#[test]
fn commands_take_their_arguments() {
    assert_each_of_commands("command", |command, count| {
        let count: usize = count.parse().unwrap();
        let required = command.get_positionals().filter(|argument| argument.is_required_set()).count();
        (required..=command.get_positionals().count()).contains(&count)
    });
}

#[test]
fn commands_take_their_flags() {
    assert_each_of_commands("flag", |command, line| {
        let words: Vec<_> = line.split(' ').collect();
        let variable = words.iter().find_map(|word| word.strip_prefix('$'));
        let is_global = command.get_name() == "aspen" && !["--version", "-V"].contains(&words[0]);
        command.get_arguments().any(|flag| {
            let long = flag.get_long().into_iter().chain(flag.get_all_aliases().unwrap_or_default());
            let mut names =
                long.map(|name| format!("--{name}")).chain(flag.get_short().map(|name| format!("-{name}")));
            let values = flag.get_num_args().unwrap_or_default();
            names.any(|name| name == words[0])
                && if words.contains(&"VALUE") { values.takes_values() } else { values.min_values() == 0 }
                && variable.is_none_or(|variable| flag.get_env().is_some_and(|name| name == variable))
                && (flag.is_global_set() || !is_global)
        })
    });
}

fn load(file: &str, environment: Vec<(OsString, OsString)>) -> Result<Loaded, ConfigError> {
    let config = tempfile::NamedTempFile::new().unwrap();
    fs::write(&config, file).unwrap();
    let flags = Flags { config: Some(config.path().to_owned()), ..Flags::default() };
    Config::load(&Sources { flags: &flags, environment, validate_peer: |_| Ok(()) })
}

#[test]
fn settings_are_read_from_files_and_variables() {
    // The loader refuses a bad value of a setting that it knows, and does not look at that of another.
    assert_each("setting", |line| {
        let (name, variable) = line.split_once(' ').unwrap();
        let in_file = load(&format!("{name} = -0.5"), Vec::new());
        let in_variable = load("", vec![(variable.into(), OsString::from_vec(vec![0xff]))]);
        in_file.is_err_and(|error| {
            !matches!(error, ConfigError::UnknownKey { .. }) && error.to_string().contains(name)
        }) && matches!(in_variable, Err(ConfigError::NotUnicode { .. }))
    });
}

#[test]
fn printed_settings_of_each_release_load() {
    for (release, printed) in of_each_release("settings.toml") {
        load(&printed, Vec::new()).unwrap_or_else(|error| panic!("{release}: {error}"));
    }
}

#[test]
fn routes_take_their_methods() {
    let dir = tempfile::tempdir().unwrap();
    let mut node = Node::new(1, dir.path(), &[]);
    node.start_serving();
    // No route takes TRACE, so nothing is run, and the refusal names the methods of the route.
    assert_each("route", |line| {
        let (method, path) = line.split_once(' ').unwrap();
        let answer = request(node.http(), "TRACE", &path.replace(['{', '}'], ""), "", b"");
        let allowed =
            answer.head.lines().find_map(|header| header.strip_prefix("allow: ")).unwrap_or_default();
        answer.status == 405 && allowed.split(',').any(|allowed| allowed.trim().eq_ignore_ascii_case(method))
    });
}

/// The files of the product, without its tests.
fn source_files() -> Vec<PathBuf> {
    let (mut files, mut pending) = (Vec::new(), vec![Path::new(ROOT).join("src")]);
    while let Some(path) = pending.pop() {
        if path.file_stem().is_some_and(|name| name == "tests") {
            continue;
        }
        if path.is_dir() {
            pending.extend(fs::read_dir(path).unwrap().map(|entry| entry.unwrap().path()));
        } else {
            files.push(path);
        }
    }
    files
}

#[test]
fn error_codes_are_produced_and_keep_their_documented_status() {
    let mut source = String::new();
    for file in source_files().iter().filter(|file| file.extension().is_some_and(|ending| ending == "rs")) {
        let text = fs::read_to_string(file).unwrap();
        source.extend(text.split("#[cfg(test)]\nmod tests {").next().unwrap().split_whitespace());
    }
    // A code is the value of a match arm, of a constant, or of a field in a fixed reply.
    let produced: BTreeSet<&str> = ["=>\"", "=>(\"", "=>{(\"", "&str=\"", "\"code\":\""]
        .into_iter()
        .flat_map(|before| source.match_indices(before))
        .filter_map(|(at, before)| source[at + before.len()..].split('"').next())
        .collect();
    let manual = include_str!("../../../docs/reference/errors.md");
    assert_each("error", |line| {
        let (code, status) = line.split_once(' ').map_or((line, None), |(code, status)| (code, Some(status)));
        let has_status = |status| {
            let mut rows = manual.lines().map(|row| row.split(" | ").collect::<Vec<_>>());
            rows.any(|cells| cells[0].contains(&format!("`{code}`")) && cells.get(1) == Some(&status))
        };
        produced.contains(code) && status.is_none_or(has_status)
    });
}

/// Whether a page has a series with this name and at least these labels.
fn has_series(page: &str, name: &str, labels: &[&str]) -> bool {
    page.lines().filter_map(|line| line.strip_prefix(name)).any(|rest| {
        let has_label =
            |label: &&str| ['{', ','].iter().any(|before| rest.contains(&format!("{before}{label}=\"")));
        rest.starts_with([' ', '{']) && labels.iter().all(has_label)
    })
}

#[test]
fn metrics_keep_their_names_and_labels() {
    let registered: BTreeSet<_> = metrics::catalog::registered().map(|metric| metric.name).collect();
    assert_each("metric", |name| registered.contains(name));

    let dir = tempfile::tempdir().unwrap();
    let mut node = Node::new(1, dir.path(), &[]);
    node.start_serving();
    node.put("a", "1");
    node.value("a");
    // Some gauges are set by tasks that run at intervals.
    let until = Instant::now() + PATIENCE;
    loop {
        let (own, of_iroh) = (node.get("/metrics").body, node.get("/iroh-metrics").body);
        let missing = missing("series", |line| {
            let words: Vec<_> = line.split(' ').collect();
            has_series(if words[0] == "/metrics" { &own } else { &of_iroh }, words[1], &words[2..])
        });
        if missing.is_empty() {
            break;
        }
        assert!(Instant::now() < until, "gone or changed:\n{}", missing.join("\n"));
        std::thread::sleep(Duration::from_millis(100));
    }
}

/// The paths of today's modules, which are the targets of their log lines.
fn modules() -> BTreeSet<String> {
    let (files, mut modules) = (source_files(), BTreeSet::new());
    for manifest in files.iter().filter(|file| file.ends_with("Cargo.toml")) {
        let settings: toml::Table = fs::read_to_string(manifest).unwrap().parse().unwrap();
        let name = settings["package"]["name"].as_str().unwrap().replace('-', "_");
        let lib = settings.get("lib").and_then(|lib| lib.get("path")?.as_str()).unwrap_or("src/lib.rs");
        let lib = manifest.with_file_name(lib);
        for file in files.iter().filter_map(|file| file.strip_prefix(lib.parent()?).ok()?.to_str()) {
            let path = file.strip_suffix(".rs").map(|path| path.trim_end_matches("/mod").replace('/', "::"));
            modules.extend(path.map(|path| format!("{name}::{path}")));
        }
        modules.insert(name);
    }
    // Code that has moved names its earlier target, which also keeps the parents of that target alive.
    for file in files.iter().filter(|file| file.extension().is_some_and(|extension| extension == "rs")) {
        let text = fs::read_to_string(file).unwrap();
        let Some((_, rest)) = text.split_once("const LOG_TARGET: &str = \"") else { continue };
        let target = &rest[..rest.find('"').unwrap()];
        modules.extend(target.match_indices("::").map(|(end, _)| target[..end].to_owned()));
        modules.insert(target.to_owned());
    }
    modules
}

#[test]
fn log_targets_select_modules_that_exist() {
    let modules = modules();
    assert_each("log-target", |target| {
        let filter = logging::parse_filter(&format!("{target}=debug")).unwrap().to_string();
        filter
            .split(',')
            .filter_map(|directive| directive.strip_suffix("=debug"))
            .any(|today| modules.contains(today))
    });
}
