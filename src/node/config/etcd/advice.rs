//! Error messages with advice for an operator who passes an unsupported etcd flag or etcd's YAML
//! configuration file.
//!
//! Unsupported flags are refused, never ignored. Most of them configure the cluster or its security, so
//! ignoring one would let the operator believe that it had taken effect.

use std::ffi::OsString;

use clap::CommandFactory;

use crate::config::flags::Flags;

/// Groups of etcd's flags, written without their dashes, each with the advice to print. A trailing `*`
/// matches any suffix. The first group that matches is used.
const ADVICE: &[(&[&str], &str)] = &[
    (&["config-file"], "write the settings as TOML and pass --config, or pass them as flags (docs/etcd.md)"),
    (&["listen-peer-urls"], "use --iroh-addr IP:PORT, which is a UDP port"),
    (&["initial-advertise-peer-urls"], "leave it out, because nodes announce their own addresses"),
    (
        &["initial-cluster-state"],
        "leave it out, because a new node finds out whether its cluster exists; --bootstrap manual only joins",
    ),
    (&["initial-cluster-token"], "give all nodes the same --cluster-secret-file"),
    (
        &["discovery*"],
        "list the hosts in --initial-cluster, and give all of them the same --cluster-secret-file",
    ),
    (
        &["peer-*", "experimental-peer-*"],
        "leave it out, because nodes always encrypt their traffic and authenticate each other by their keys",
    ),
    (&["force-new-cluster"], "stop the node and run `aspen-node recover`"),
    (&["wal-dir"], "leave it out, because the log is always in --data-dir"),
    (
        &["quota-backend-bytes"],
        "leave it out, because the disk is the limit; storage_options.disk_reserve_bytes keeps space free",
    ),
    (&["listen-client-http-urls"], "leave it out, because --listen-client-urls serves both HTTP and gRPC"),
    (&["self-signed-cert-validity"], "leave it out, because the certificate of --auto-tls renews itself"),
    (&["client-cert-file", "client-key-file"], "leave it out, because a node is never its own TLS client"),
    (
        &["client-crl-file", "client-cert-allowed-hostname"],
        "use a CA in --trusted-ca-file that signs only the permitted clients, or restrict them with users and roles",
    ),
    (
        &["cipher-suites", "tls-min-version", "tls-max-version"],
        "leave it out, because TLS 1.2 and 1.3 are fixed",
    ),
    (&["cors"], "put a reverse proxy in front of the node if pages of other origins must call it"),
    (
        &["auth-token", "auth-token-ttl", "bcrypt-cost"],
        "leave it out, because tokens and password hashes are fixed",
    ),
    (
        &["logger", "log-outputs", "log-output", "enable-log-rotation", "log-rotation-config-json"],
        "use --log-format; logs go to the journal or to standard error",
    ),
    (&["debug", "log-package-levels"], "use --log-level or --log-filter"),
    (&["metrics"], "leave it out, because /metrics always has all metrics"),
    (
        &["enable-pprof", "enable-distributed-tracing", "distributed-tracing-*"],
        "leave it out, and use /metrics and `aspen doctor`",
    ),
    (
        &["corrupt-check-time", "compact-hash-check-*"],
        "leave it out, because nodes always verify checksums; storage_options.scrub_interval_s sets how often",
    ),
    (
        &["enable-grpc-gateway", "pre-vote", "strict-reconfig-check"],
        "leave it out, because that feature is always on",
    ),
    (&["enable-v2", "v2-deprecation"], "leave it out, because Aspen serves only the v3 API"),
    (&["proxy", "proxy-*"], "use `aspen connect`, or a TCP load balancer in front of the nodes"),
    (&["unsafe-no-fsync"], "use --storage memory for data that may be lost"),
    (
        &[
            "experimental-*",
            "feature-gates",
            "backend-*",
            "bootstrap-defrag-threshold-megabytes",
            "compaction-*",
            "downgrade-check-time",
            "grpc-keepalive-*",
            "initial-election-tick-advance",
            "max-concurrent-streams",
            "max-learners",
            "max-snapshots",
            "max-wals",
            "memory-mlock",
            "raft-read-timeout",
            "raft-write-timeout",
            "snapshot-catchup-entries",
            "socket-reuse-*",
            "warning-*",
            "watch-progress-notify-interval",
        ],
        "leave it out, because it tunes a part of etcd that has no such setting here",
    ),
];

/// The section names in etcd's YAML configuration file that have no flag of the same name. They help to
/// recognize such a file.
const YAML_TABLES: [&str; 2] = ["client-transport-security", "peer-transport-security"];

fn advice(flag: &str) -> Option<&'static str> {
    let matches =
        |pattern: &&str| pattern.strip_suffix('*').map_or(flag == *pattern, |start| flag.starts_with(start));
    ADVICE.iter().find(|(patterns, _)| patterns.iter().any(matches)).map(|(_, advice)| *advice)
}

/// Whether `aspen-node` has a flag of this name.
pub(super) fn is_accepted(flag: &str) -> bool {
    Flags::command().get_arguments().any(|argument| argument.get_long() == Some(flag))
}

/// Returns an error message with advice for each unsupported etcd flag in `arguments`, and for each supported
/// flag that has only one dash. The messages never include a flag's value.
pub fn refusals(arguments: impl IntoIterator<Item = OsString>) -> Vec<String> {
    let refusal = |argument: OsString| {
        let argument = argument.into_string().ok()?;
        // Match flags with a single dash too, because Go programs such as etcd accept them.
        let flag = argument.strip_prefix('-')?.trim_start_matches('-').split('=').next()?;
        if !argument.starts_with("--") && is_accepted(flag) {
            return Some(format!("the flag -{flag} needs two dashes: --{flag}"));
        }
        advice(flag).map(|advice| format!("etcd's flag --{flag} is not supported: {advice}"))
    };
    arguments.into_iter().filter_map(refusal).collect()
}

/// Whether text that is not valid TOML looks like a configuration file of etcd, in YAML or JSON.
pub(crate) fn is_configuration(text: &str) -> bool {
    let keys = text.lines().filter_map(|line| Some(line.split_once(':')?.0.trim_matches([' ', '{', '"'])));
    keys.filter(|key| !key.contains([' ', '=', '#'])).any(|key| {
        YAML_TABLES.contains(&key)
            || key == "name"
            || advice(key).is_some()
            || (key.contains('-') && is_accepted(key))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_accepted_flag_is_refused() {
        let command = Flags::command();
        for flag in command.get_arguments().filter_map(|argument| argument.get_long()) {
            assert_eq!(advice(flag), None, "--{flag}");
        }
    }

    #[test]
    fn every_unsupported_flag_is_named_without_its_value() {
        let arguments = [
            "--wal-dir",
            "proxy",
            "--data-dir=x",
            "-initial-cluster-token=hidden",
            "--peer",
            "-name=hidden",
            "--peer-key-file",
        ];
        let refusals = refusals(arguments.map(OsString::from));
        let flags: Vec<_> = refusals.iter().map(|refusal| refusal.split(' ').nth(2).unwrap()).collect();
        assert_eq!(flags, ["--wal-dir", "--initial-cluster-token", "-name", "--peer-key-file"]);
        assert!(!refusals.concat().contains("hidden"));
    }
}
