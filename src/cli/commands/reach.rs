//! Makes the commands that advice suggests reach the user's cluster, by repeating the connection's flags,
//! such as `--addr`.

use std::borrow::Cow;
use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;

use aspen_client::printable::may_be_secret;
use clap::error::ErrorKind;

use super::Cli;
use super::row::Suggested;
use crate::connection::Target;
use crate::failure::{Exit, Failure};
use crate::host;
use crate::terminal::Terminal;
use crate::words::Words;

/// The connection flags that the user passed, such as `--addr` and `--user`, with their values. Suggested
/// commands repeat them to reach the same cluster.
pub(crate) struct Reach(Vec<(&'static str, OsString)>);

impl Reach {
    pub(crate) fn of(target: &Target) -> Self {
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
    pub(crate) fn aspen(&self, command: &Words) -> String {
        let line = self.program_except(&[]).then(command.as_slice()).to_string();
        line.replacen("aspen", host::command_name(), 1)
    }

    /// Prints `failure`. Its advice gets the connection's flags and the host's name. Its message stays as it
    /// is, except for a node's report in it.
    pub(crate) fn report(&self, terminal: &mut Terminal<'_>, failure: Failure) -> Exit {
        let adapted = |advice: &str| host::reword(&self.complete(advice));
        let mut body = *failure.body;
        body.action = adapted(&body.action);
        if let Some(report) = &failure.report {
            body.message = body.message.replacen(report, &adapted(report), 1);
        }
        terminal.error(body);
        failure.exit
    }

    /// Adds the user's connection flags to the `aspen` commands that `advice` suggests in backticks.
    pub(crate) fn complete(&self, advice: &str) -> String {
        self.complete_except(advice, &[Suggested::AsWritten])
    }

    /// Like [`Self::complete`], for a node's status or finding.
    pub(crate) fn complete_report(&self, report: &str) -> String {
        self.complete_except(report, &[Suggested::AsWritten, Suggested::AsView])
    }

    fn complete_except(&self, advice: &str, skipped: &[Suggested]) -> String {
        // A backtick in a quoted argument is escaped, and does not end its command.
        let mut previous = ' ';
        let parts = advice.split(|next| std::mem::replace(&mut previous, next) != '\\' && next == '`');
        let parts = parts.enumerate().map(|(number, part)| {
            let command = part.strip_prefix("aspen ").filter(|_| number % 2 == 1);
            match command.map(|command| (command, how_suggested(command))) {
                Some((command, how)) if !skipped.contains(&how) => self.complete_command(command, how).into(),
                _ => Cow::from(part),
            }
        });
        parts.collect::<Vec<_>>().join("`")
    }

    fn complete_command(&self, command: &str, how: Suggested) -> String {
        if how == Suggested::ForElsewhere {
            let context = self.0.iter().find(|(flag, _)| *flag == "--context").map(|(_, name)| name);
            return format!("{} {command}", Words::of(&["aspen"]).flag("--context", context));
        }
        let addresses =
            self.0.iter().find(|(flag, _)| *flag == "--addr").map(|(_, list)| list.to_string_lossy());
        let several: Vec<&str> =
            addresses.iter().filter(|list| list.contains(',')).flat_map(|list| list.split(',')).collect();
        let words: Vec<&str> = command.split(' ').collect();
        let words = match &words[..] {
            // Only the user knows which of the nodes is meant.
            _ if how == Suggested::ForOneNode && !several.is_empty() => {
                [&["--addr", "NODE_ADDRESS"], &words[..]].concat()
            }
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

/// Returns what the row of a suggested `command` says about its flags.
fn how_suggested(command: &str) -> Suggested {
    match Words::of(&shlex::split(command).unwrap_or_default()).parse::<Cli>() {
        // Its own flags already say where it goes, so it gets only those that it lacks.
        Ok(_) if command.starts_with('-') => Suggested::WithFlags,
        Ok(cli) => cli.prepare().row.suggested,
        // The value is a placeholder, such as `REVISION`.
        Err(error) if error.kind() == ErrorKind::ValueValidation => Suggested::WithFlags,
        // It may be only a command's name, without its required arguments.
        Err(_) => Suggested::AsWritten,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::arguments::Globals;
    use crate::words::quoted;
    use clap::Parser;

    fn reach_of(words: &[&str]) -> Reach {
        Reach::of(&Target::resolve(&Globals::try_parse_from(words).unwrap()).0)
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
    fn a_command_with_flags_of_its_own_gets_none_twice() {
        for (flags, advice) in [
            (["aspen", "--context", "b"], "`aspen --context b client add app --token`"),
            (["aspen", "--addr", "10.0.0.1:1,10.0.0.2:2"], "`aspen --addr NODE_1_ADDRESS init`"),
        ] {
            assert_eq!(reach_of(&flags).complete(advice), advice);
        }
    }

    #[test]
    fn a_quoted_argument_with_backticks_stays_as_it_is() {
        let key = quoted("a`b`aspen status`c");
        let completed =
            reach_of(&["aspen", "--user", "ann"]).complete(&format!("`aspen get {key}`, `aspen status`"));
        assert_eq!(completed, format!("`aspen --user ann get {key}`, `aspen --user ann status`"));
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
