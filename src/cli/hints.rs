//! Commands in the advice of errors, completed with the flags that the user needed to reach the cluster.

use std::borrow::Cow;

use super::args::Globals;

/// Ends of the commands that are completed: they ask the cluster that the failed command has asked. Others are meant for
/// another node, or for none.
const COMPLETED: [&str; 7] =
    ["client list", "status", "range", "del --all", "lease list", "member list", "ticket list"];

/// The flags with which the user reaches the cluster.
pub(super) struct Reach(Vec<(&'static str, String)>);

impl Reach {
    pub(super) fn of(globals: &Globals) -> Self {
        let addresses: Vec<_> = globals.addr.iter().map(ToString::to_string).collect();
        let addresses = (!addresses.is_empty()).then(|| addresses.join(","));
        let cluster_id = globals.cluster_id.map(|id| id.to_string());
        let file =
            |path: &Option<std::path::PathBuf>| path.as_ref().map(|path| path.to_string_lossy().into_owned());
        let flags = [
            ("--addr", addresses),
            ("--cluster-id", cluster_id),
            ("--token-file", file(&globals.token_file)),
            ("--ca-cert", file(&globals.ca_cert)),
            ("--cert", file(&globals.cert)),
            ("--cert-key", file(&globals.cert_key)),
        ];
        Self(flags.into_iter().filter_map(|(flag, value)| Some((flag, value?))).collect())
    }

    /// Completes the commands in a sentence, which stand between backquotes.
    pub(super) fn complete(&self, advice: &str) -> String {
        let parts = advice.split('`').enumerate().map(|(number, part)| match part.strip_prefix("aspen ") {
            Some(rest) if number % 2 == 1 && COMPLETED.iter().any(|end| rest.ends_with(end)) => {
                format!("aspen {}{rest}", self.flags_beside(rest)).into()
            }
            _ => Cow::from(part),
        });
        parts.collect::<Vec<_>>().join("`")
    }

    /// The flags that a command does not have itself.
    fn flags_beside(&self, command: &str) -> String {
        let missing = self.0.iter().filter(|(flag, _)| !command.contains(flag));
        missing.map(|(flag, value)| format!("{flag} {} ", quoted(value).unwrap_or_default())).collect()
    }
}

/// A word as a shell takes it. None can hold a zero byte.
pub(super) fn quoted(word: &str) -> Option<Cow<'_, str>> {
    shlex::try_quote(word).ok()
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[test]
    fn commands_that_ask_the_same_cluster_get_the_flags_that_reached_it() {
        let words = ["aspen", "--addr", "10.0.0.1:1,10.0.0.2:2", "--token-file", "/my files/token"];
        let reach = Reach::of(&Globals::try_parse_from(words).unwrap());
        let flags = "--addr 'http://10.0.0.1:1,http://10.0.0.2:2' --token-file '/my files/token'";
        for (advice, completed) in [
            ("see `aspen status`, or not", format!("see `aspen {flags} status`, or not")),
            (
                "`aspen --addr http://a:1 --cluster-id 7 status`",
                "`aspen --token-file '/my files/token' --addr http://a:1 --cluster-id 7 status`".to_owned(),
            ),
            ("`aspen ticket new` there, aspen status", "`aspen ticket new` there, aspen status".to_owned()),
        ] {
            assert_eq!(reach.complete(advice), completed);
        }
    }
}
