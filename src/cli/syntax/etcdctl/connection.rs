//! The global flags of `aspen` and `etcdctl`, such as `--addr` and `--endpoints`. Reads them from a rejected
//! command line in either program's spelling. Then writes them into the `aspen` or `etcdctl` command that is
//! suggested to the user instead.

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};

use aspen_client::printable::may_be_secret;

use super::call::{split_flag, without_password};
use crate::arguments::{Globals, duration};
use crate::commands::{Cli, Reach};
use crate::connection::Target;
use crate::words::{Words, quoted};

/// The global flags of `aspen` that take a value, except `--user`, whose value may contain a password and is
/// handled separately.
const OWN: [&str; 9] = [
    "--context",
    "--addr",
    "--cluster-id",
    "--token-file",
    "--password-file",
    "--ca-cert",
    "--cert",
    "--cert-key",
    "--timeout",
];

/// The global flags of a command line.
#[derive(Default)]
pub(super) struct Connection {
    /// The value of each given flag, keyed by `aspen`'s name for that flag.
    values: BTreeMap<&'static str, OsString>,
    json: bool,
    /// Whether the addresses were given as `--endpoints`.
    has_endpoints: bool,
    /// The global flags on the command line that only `etcdctl` supports, such as `--hex`. If there are any,
    /// the user is advised to run an `etcdctl` command that includes them.
    foreign: Words,
    /// Messages to print for the user: one for each global flag on the command line that `aspen` does not
    /// have.
    pub(super) notes: Vec<String>,
}

impl Connection {
    /// Separates the global flags from the other arguments.
    pub(super) fn split_off(arguments: &[OsString]) -> (Self, Vec<OsString>) {
        let mut connection = Self::default();
        let mut rest = Vec::new();
        let mut words = arguments.iter().map(OsString::as_os_str);
        while let Some(word) = words.next() {
            if word == "--" {
                rest.extend([word].into_iter().chain(words.by_ref()).map(OsStr::to_owned));
                break;
            }
            let (flag, inline) = split_flag(word);
            let mut value = || inline.or_else(|| words.next()).unwrap_or_default();
            match flag {
                "--json" => connection.json = true,
                "--cacert" => connection.set("--ca-cert", value()),
                "--endpoints" | "--endpoint" | "--address" => {
                    connection.has_endpoints = flag == "--endpoints";
                    connection.rename(flag, "--addr", value());
                }
                "--key" => connection.rename(flag, "--cert-key", value()),
                "--command-timeout" => connection.rename(flag, "--timeout", &seconds(value())),
                "--write-out" | "-w" => connection.set_format(value()),
                "--dial-timeout" | "--keepalive-time" | "--keepalive-timeout" => {
                    value();
                    connection.ignore(flag);
                }
                "--debug" | "--insecure-transport" => connection.ignore(flag),
                "--user" => connection.set("--user", &without_password(value())),
                "--password" => {
                    value();
                    connection.notes.push("There is no --password: aspen asks for it, or reads --password-file or ASPEN_PASSWORD.".to_owned());
                }
                "--hex" | "--insecure-skip-tls-verify" => connection.require_etcdctl(flag, &[word]),
                _ => match OWN.into_iter().find(|own| *own == flag) {
                    Some(own) => connection.set(own, value()),
                    None => rest.push(word.to_owned()),
                },
            }
        }
        (connection, rest)
    }

    fn set(&mut self, own: &'static str, value: &OsStr) {
        self.values.insert(own, value.to_owned());
    }

    fn rename(&mut self, flag: &str, own: &'static str, value: &OsStr) {
        self.notes.push(format!("Use {own} instead of {flag}."));
        self.set(own, value);
    }

    fn ignore(&mut self, flag: &str) {
        self.notes.push(format!("Leave out {flag}, which aspen does not have."));
    }

    fn set_format(&mut self, format: &OsStr) {
        if format == "fields" || format == "protobuf" {
            self.require_etcdctl("that output format", &[OsStr::new("--write-out"), format]);
        } else {
            self.json |= format == "json";
            self.notes.push(
                "There is no --write-out: the output is text or a table, or JSON with --json.".to_owned(),
            );
        }
    }

    fn require_etcdctl(&mut self, what: &str, words: &[&OsStr]) {
        self.notes.push(only_etcdctl(what));
        self.foreign = self.foreign.clone().then(words);
    }

    pub(super) fn needs_etcdctl(&self) -> bool {
        !self.foreign.as_slice().is_empty()
    }

    /// Builds the `aspen` command line that runs `command` with these global flags. Returns `None` if `aspen`
    /// would reject that line too.
    pub(super) fn aspen(&self, command: &Words) -> Option<String> {
        let target = self.target()?;
        let flags =
            Words::default().flag("--timeout", self.values.get("--timeout")).switch("--json", self.json);
        let words = flags.then(command.as_slice());
        // clap returns `--version` and `--help` as errors, although they are valid. Unlike real errors, they
        // are printed to the standard output.
        let is_valid = words.parse::<Cli>().err().is_none_or(|error| !error.use_stderr());
        is_valid.then(|| Reach::of(&target).aspen(&words))
    }

    /// Builds the `etcdctl` command line that runs `command` with these global flags. It always includes
    /// `--endpoints`, because the default ports of the two programs differ.
    pub(super) fn etcdctl(&self, command: &Words) -> Option<String> {
        let target = self.target()?;
        let words = Words::of(&["etcdctl", "--endpoints", &target.address_list()])
            .flag("--cacert", target.ca_cert.as_ref())
            .flag("--cert", target.cert.as_ref())
            .flag("--key", target.cert_key.as_ref().or(target.cert.as_ref()))
            .flag("--command-timeout", target.timeout.map(|timeout| format!("{}ms", timeout.as_millis())))
            .flag("--write-out", self.json.then_some("json"))
            .flag("--user", target.user.as_ref().map(|user| without_password(user.as_ref())))
            .then(self.foreign.as_slice())
            .then(command.as_slice());
        // If there is a token file and no `--user`, make `etcdctl` log in as root with the token as the
        // password. Pass the token in an environment variable, because an argument would be visible in the
        // process list.
        let token_file =
            target.token_file.as_ref().filter(|file| target.user.is_none() && !may_be_secret(file));
        let user = token_file.map(|file| format!("ETCDCTL_USER=\"root:$(head -n1 {})\" ", quoted(file)));
        Some(format!("{}{words}", user.unwrap_or_default()))
    }

    /// Parses the collected flag values as `aspen`'s global flags, with defaults from variables and the
    /// context. Returns `None` if they are invalid.
    fn target(&self) -> Option<Target> {
        let mut values = self.values.clone();
        // If a certificate flag is given, `etcdctl` uses TLS even for an endpoint without a scheme. Add
        // `https://` to such endpoints, so that `aspen` does the same.
        let is_etcdctl_tls =
            self.has_endpoints && ["--ca-cert", "--cert"].iter().any(|flag| values.contains_key(flag));
        if let Some(addresses) = values.get_mut("--addr").filter(|_| is_etcdctl_tls) {
            let with_scheme =
                |one: &str| if one.contains("://") { one.to_owned() } else { format!("https://{one}") };
            *addresses = addresses.to_str()?.split(',').map(with_scheme).collect::<Vec<_>>().join(",").into();
        }
        let words =
            values.iter().fold(Words::default(), |words, (flag, value)| words.flag(flag, Some(value)));
        let (target, resolved) = Target::resolve(&words.parse::<Globals>().ok()?);
        resolved.ok().map(|()| target)
    }
}

/// Builds the message that only `etcdctl`, and not `aspen`, has the flag or command `what`.
pub(super) fn only_etcdctl(what: &str) -> String {
    format!("Only etcdctl has {what}, and it works with an Aspen cluster.")
}

/// Converts a duration such as `500ms` or `2m` to seconds. Anything else stays as it is, and is rejected
/// later.
fn seconds(text: &OsStr) -> OsString {
    let duration = text.to_str().and_then(duration::parse);
    duration.map_or_else(|| text.to_owned(), |duration| duration.as_secs_f64().to_string().into())
}
