//! Builds the commands that messages suggest to the user, so that they work when pasted. They are quoted for
//! the shell, and repeat the user's connection flags, such as `--addr`, if those apply.

use std::borrow::Cow;
use std::ffi::{OsStr, OsString};
use std::iter;
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;

use aspen_client::printable::{may_be_secret, needs_escape};
use aspen_store::suggest;
use clap::Parser;
use clap::error::ErrorKind;

use super::args::Cli;
use super::target::Target;
use crate::host;

/// Commands that are suggested without the user's connection flags, such as `--addr`, because each is meant
/// for another node or another user. They do get `--context`: without it, they would change the cluster of
/// the current context.
const FOR_ELSEWHERE: [&str; 5] =
    ["client add", "member add-learner", "member remove", "member replace", "ticket new"];

/// Commands that use no connection flags.
const UNCONNECTED: [&str; 5] = ["backup --check", "ca", "connect", "context", "token"];

/// Commands that show one node's view. A node's report suggests them to get the view of another node.
const VIEWS: [&str; 3] = ["doctor", "member list", "status"];

/// A command's argument list. `Display` prints it with shell quoting.
#[derive(Clone, Default, derive_more::Display)]
#[display("{}", self.0.iter().map(quoted).collect::<Vec<_>>().join(" "))]
pub(super) struct Words(Vec<OsString>);

impl Words {
    pub(super) fn of(words: &[impl AsRef<OsStr>]) -> Self {
        Self::default().then(words)
    }

    /// Appends words as they are.
    pub(super) fn then(mut self, words: &[impl AsRef<OsStr>]) -> Self {
        self.0.extend(words.iter().map(|word| word.as_ref().to_owned()));
        self
    }

    /// Appends the flag `name`, which takes no value, if `is_set` is true.
    pub(super) fn switch(self, name: &str, is_set: bool) -> Self {
        if is_set { self.then(&[name]) } else { self }
    }

    /// Appends the flag `name` and its `value`. Appends nothing if `value` is `None`.
    pub(super) fn flag(self, name: &str, value: Option<impl AsRef<OsStr>>) -> Self {
        let Some(value) = value else { return self };
        let flag = [OsStr::new(name), value.as_ref()];
        if looks_like_flag(flag[1]) { self.then(&[flag.join(OsStr::new("="))]) } else { self.then(&flag) }
    }

    /// Appends positional arguments, with `--` before them if any of them looks like a flag. The caller must
    /// therefore append no flags afterwards.
    pub(super) fn operands(self, operands: &[impl AsRef<OsStr>]) -> Self {
        self.switch("--", operands.iter().any(|operand| looks_like_flag(operand.as_ref()))).then(operands)
    }

    pub(super) fn as_slice(&self) -> &[OsString] {
        &self.0
    }

    /// Parses the words as the arguments of `aspen`.
    pub(super) fn parse<P: Parser>(&self) -> Result<P, clap::Error> {
        P::try_parse_from(iter::once(OsString::from("aspen")).chain(self.0.iter().cloned()))
    }
}

pub(super) fn looks_like_flag(word: &OsStr) -> bool {
    word.len() > 1 && word.as_bytes().starts_with(b"-")
}

/// The connection flags that the user passed, such as `--addr` and `--user`, with their values. Suggested
/// commands repeat them to reach the same cluster.
pub(super) struct Reach(Vec<(&'static str, OsString)>);

impl Reach {
    pub(super) fn of(target: &Target) -> Self {
        let context = target.typed_context.as_deref().or(target.context_name());
        let given = target.given();
        let secret_file =
            |path: PathBuf| if may_be_secret(&path) { "FILE".into() } else { path.into_os_string() };
        let addresses: Vec<_> = given.addr.iter().map(ToString::to_string).collect();
        // A user name with a colon may be `NAME:PASSWORD`, so a placeholder is shown instead.
        let user = given.user.as_deref().map(|user| if user.contains(':') { "NAME" } else { user });
        let flags = [
            ("--context", context.map(Into::into)),
            ("--addr", (!addresses.is_empty()).then(|| OsString::from(addresses.join(",")))),
            ("--cluster-id", given.cluster_id.map(|id| id.to_string().into())),
            ("--token-file", given.token_file.map(secret_file)),
            ("--user", user.map(Into::into)),
            ("--password-file", given.password_file.map(secret_file)),
            ("--ca-cert", given.ca_cert.map(Into::into)),
            ("--cert", given.cert.map(secret_file)),
            ("--cert-key", given.cert_key.map(secret_file)),
        ];
        let given = flags.into_iter().filter_map(|(flag, value)| Some((flag, value?)));
        // Omit flags that name a systemd credential file. Such a file exists only while its unit runs, so a
        // user who copies the command from the unit's journal could not use it.
        Self(given.filter(|(_, value)| !value.as_bytes().starts_with(b"/run/credentials/")).collect())
    }

    /// Builds the shell command line that runs `aspen` with the user's connection flags and then `command`.
    pub(super) fn aspen(&self, command: &Words) -> String {
        let line = self.program_except(&[]).then(command.as_slice()).to_string();
        line.replacen("aspen", host::command_name(), 1)
    }

    /// Adds the user's connection flags, such as `--addr`, to the `aspen` commands that `message` suggests in
    /// backticks.
    pub(super) fn complete(&self, message: &str) -> String {
        self.complete_except(message, &[])
    }

    /// Like [`Self::complete`], for a node's status or finding. The commands in `VIEWS` are left as they are.
    pub(super) fn complete_report(&self, report: &str) -> String {
        self.complete_except(report, &VIEWS)
    }

    fn complete_except(&self, message: &str, skipped: &[&str]) -> String {
        let parts = message.split('`').enumerate().map(|(number, part)| match part.strip_prefix("aspen ") {
            Some(command)
                if number % 2 == 1 && !skipped.contains(&command) && is_for_same_cluster(command) =>
            {
                self.complete_command(command).into()
            }
            _ => Cow::from(part),
        });
        parts.collect::<Vec<_>>().join("`")
    }

    fn complete_command(&self, command: &str) -> String {
        if FOR_ELSEWHERE.iter().any(|start| command.starts_with(start)) {
            let context = self.0.iter().find(|(flag, _)| *flag == "--context").map(|(_, name)| name);
            return format!("{} {command}", Words::of(&["aspen"]).flag("--context", context));
        }
        let addresses =
            self.0.iter().find(|(flag, _)| *flag == "--addr").map(|(_, list)| list.to_string_lossy());
        let several: Vec<&str> =
            addresses.iter().filter(|list| list.contains(',')).flat_map(|list| list.split(',')).collect();
        let words: Vec<&str> = command.split(' ').collect();
        let words = match &words[..] {
            // The user gave several addresses, but `init` takes only one. Show a placeholder, because only
            // the user knows which node to initialize.
            ["init", ..] if !several.is_empty() => [&["--addr", "NODE_ADDRESS"], &words[..]].concat(),
            // The suggested command has the form `--addr ONE --cluster-id ID`, which makes `aspen` remember
            // that cluster ID for one address. Drop that `--addr` so that the user's own address list is
            // used, because the ID must be remembered for all of the cluster's addresses. If the user gave no
            // `--addr`, none is needed: the suggested command reaches the local node, as the user's command
            // did.
            ["--addr", one, rest @ ..]
                if (several.contains(one) || addresses.is_none())
                    && rest.first() == Some(&"--cluster-id") =>
            {
                rest.to_vec()
            }
            _ => words,
        };
        format!("{} {}", self.program_except(&words), words.join(" "))
    }

    /// Returns `aspen` followed by the user's connection flags, except those that are already in `present`.
    fn program_except(&self, present: &[&str]) -> Words {
        let missing = self.0.iter().filter(|(flag, _)| !present.contains(flag));
        missing.fold(Words::of(&["aspen"]), |words, (flag, value)| words.flag(flag, Some(value)))
    }
}

/// Whether the user's connection flags should be added to a suggested command. They are not added in these
/// cases:
///
/// - `command` does not parse, for example because it is only a command's name without its required
///   arguments.
/// - It is `aspen ticket`, which is run on the new node, or is listed in `UNCONNECTED`.
fn is_for_same_cluster(command: &str) -> bool {
    if command == "ticket" || UNCONNECTED.iter().any(|start| command.starts_with(start)) {
        return false;
    }
    // An invalid value is accepted here, because a suggested command may contain a placeholder such as `ID`.
    let parsed = Words::of(&shlex::split(command).unwrap_or_default()).parse::<Cli>();
    parsed.err().is_none_or(|error| error.kind() == ErrorKind::ValueValidation)
}

/// Quotes a word for a shell. Returns a placeholder if a terminal cannot show the word unchanged.
pub(super) fn quoted(word: impl AsRef<OsStr>) -> String {
    suggest::quoted(
        word.as_ref().to_str().filter(|text| !text.contains(needs_escape)).unwrap_or(suggest::PLACEHOLDER),
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::args::Globals;
    use crate::target::Certificates;

    fn reach_of(words: &[&str]) -> Reach {
        Reach::of(&Target::resolve(&Globals::try_parse_from(words).unwrap(), Certificates::ForCluster).0)
    }

    #[test]
    fn commands_that_ask_the_same_cluster_get_the_flags_that_reached_it() {
        let words =
            ["aspen", "--addr", "http://10.0.0.1:1,http://10.0.0.2:2", "--token-file", "/my files/token"];
        let reach = reach_of(&words);
        let flags = "--addr http://10.0.0.1:1,http://10.0.0.2:2 --token-file '/my files/token'";
        for (advice, completed) in [
            ("see `aspen status`, or not", format!("see `aspen {flags} status`, or not")),
            ("`aspen init`", "`aspen --token-file '/my files/token' --addr NODE_ADDRESS init`".to_owned()),
            (
                "`aspen --addr http://10.0.0.2:2 --cluster-id 7 status`",
                format!("`aspen {flags} --cluster-id 7 status`"),
            ),
            ("`aspen compact REVISION`", format!("`aspen {flags} compact REVISION`")),
            (
                "`aspen --addr http://a:1 --cluster-id 7 status`",
                "`aspen --token-file '/my files/token' --addr http://a:1 --cluster-id 7 status`".to_owned(),
            ),
        ] {
            assert_eq!(reach.complete(advice), completed);
        }
        let unchanged = "`aspen ticket new` there, aspen status, `aspen backup`, `aspen txn --help`";
        assert_eq!(reach.complete(unchanged), unchanged);
        let views = "`aspen doctor` on node 2, or there `aspen status`";
        assert_eq!(reach.complete_report(views), views);
        assert_eq!(
            reach.complete_report("`aspen compact 7` on time"),
            format!("`aspen {flags} compact 7` on time")
        );
    }

    #[test]
    fn a_command_for_another_member_keeps_only_the_context() {
        let reach = reach_of(&["aspen", "--context", "b", "--user", "ann"]);
        assert_eq!(
            reach.complete("`aspen member remove 3`, `aspen status`, `aspen context list`"),
            "`aspen --context b member remove 3`, `aspen --context b --user ann status`, `aspen context list`"
        );
    }

    #[test]
    fn a_command_names_no_credential_of_a_systemd_unit() {
        let words = ["aspen", "--token-file", "/run/credentials/aspen-backup.service/http-token"];
        let reach = reach_of(&words);
        assert_eq!(reach.complete("`aspen status`"), "`aspen status`");
    }

    #[test]
    fn a_command_for_the_local_node_gets_no_address() {
        let reach = reach_of(&["aspen", "--ca-cert", "ca.pem"]);
        let completed = reach.complete("`aspen --addr https://127.0.0.1:1 --cluster-id 7 status`");
        assert_eq!(completed, "`aspen --ca-cert ca.pem --cluster-id 7 status`");
    }
}
