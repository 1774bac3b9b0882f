//! The host that lends out the commands of this process, if there is one: its name, and its node.
//!
//! A lent command has a process to itself, so these facts are process-wide, as the environment is for
//! `aspen`.
//!
//! Nodes write their advice for `aspen` and `aspen-node`, because they do not know who will read it. So the
//! advice is reworded where it is printed. A result that has keys or values is never reworded.

use std::path::PathBuf;
use std::sync::OnceLock;

use aspen_access::cluster_secret::ClusterSecrets;
use aspen_client::Address;
use aspen_client::environment::Environment;

pub(crate) static NAME: OnceLock<String> = OnceLock::new();
pub(crate) static NODE: OnceLock<HostNode> = OnceLock::new();

/// What precedes the name of a program in a suggested command or an example, but never in prose.
const BEFORE_COMMAND: [&str; 5] = ["`", "  ", "| ", "$(", "sudo "];

/// Advice about flags, variables and a systemd unit that a host does not have, with what replaces it.
const REPLACED: [(&str, &str); 10] = [
    ("`aspen-node --join TICKET`", "the setting `join_ticket_file`"),
    ("`--join TICKET`", "the setting `join_ticket_file`"),
    (" (`systemctl reload aspen`)", ""),
    (" (`systemctl restart aspen`)", ""),
    (" (`journalctl -u aspen`)", ""),
    (", or set ASPEN_TOKEN_FILE", ""),
    (", or set ASPEN_PASSWORD", ""),
    (" or with ASPEN_PASSWORD", ""),
    (" or ASPEN_PASSWORD", ""),
    (" and unset ASPEN_CLUSTER_ID", ""),
];

/// The advice if the host's node does not answer.
pub(crate) const NO_ANSWER_ADVICE: &str =
    "check that the program runs with the same data directory, and calls `command_socket` on its builder";

/// What the commands need of the settings of the host's node.
pub struct HostNode {
    /// The node's private socket.
    pub socket: Address,
    /// The socket on which the node says what it waits for, until it opens `socket`.
    pub waiting_socket: PathBuf,
    /// The setting of this name.
    pub http_token_file: Option<PathBuf>,
    /// The setting of this name.
    pub cluster_secret_file: Option<PathBuf>,
    /// The setting of this name.
    pub auto_tls: bool,
    /// Reads the cluster secret as the node does. Few commands need it.
    pub read_secrets: Box<dyn Fn() -> Option<ClusterSecrets> + Send + Sync>,
}

pub(crate) fn is_lending() -> bool {
    NAME.get().is_some()
}

pub(crate) fn node() -> Option<&'static HostNode> {
    NODE.get()
}

/// Returns the words with which the user's command line begins.
pub(crate) fn command_name() -> &'static str {
    NAME.get().map_or("aspen", String::as_str)
}

/// Returns the variables that apply to the command. Those of the process are meant for another cluster than a
/// host's.
pub(crate) fn environment() -> Environment {
    if is_lending() { Environment::without_settings() } else { Environment::of_process() }
}

/// Makes the advice in `text` fit the host, if there is one.
pub fn reword(text: &str) -> String {
    NAME.get().map_or_else(|| text.to_owned(), |name| reword_for(name, text))
}

/// Like [`reword`], for the strings in a JSON document.
pub(crate) fn reword_json(json: &str) -> String {
    let Some(name) = NAME.get() else { return json.to_owned() };
    let quoted = serde_json::Value::from(name.as_str()).to_string();
    reword_for(&quoted[1..quoted.len() - 1], json)
}

fn reword_for(name: &str, text: &str) -> String {
    let text = REPLACED.iter().fold(text.to_owned(), |text, (old, new)| replace_unquoted(&text, old, new));
    let (mut reworded, mut rest) = (String::new(), text.as_str());
    while let Some(start) = rest.find("aspen") {
        reworded.push_str(&rest[..start]);
        rest = &rest[start..];
        let program = if rest.starts_with("aspen-node") { "aspen-node" } else { "aspen" };
        let arguments = &rest[program.len()..];
        let is_command = BEFORE_COMMAND.iter().any(|before| reworded.ends_with(before))
            && arguments.starts_with([' ', '\n']);
        // The host's own name may begin with `aspen`.
        let is_reworded = rest.strip_prefix(name).is_some_and(|after| after.starts_with(' '));
        reworded.push_str(if is_command && !is_reworded && !ends_in_quotes(&reworded) {
            name
        } else {
            program
        });
        rest = arguments;
    }
    reworded + rest
}

fn replace_unquoted(text: &str, old: &str, new: &str) -> String {
    let mut parts = text.split(old);
    let first = parts.next().unwrap_or_default().to_owned();
    parts.fold(first, |done, part| format!("{done}{}{part}", if ends_in_quotes(&done) { old } else { new }))
}

/// Whether `text` ends inside a quoted argument of a command in backticks. Such an argument is the user's
/// text.
fn ends_in_quotes(text: &str) -> bool {
    // An escaped backslash goes first, because it does not escape the quote after it.
    let text = text.replace(r"'\\'", "").replace(r"\`", "").replace(r"\'", "");
    let command = text.rsplit('`').next().unwrap_or_default();
    text.matches('`').count() % 2 == 1 && command.matches('\'').count() % 2 == 1
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn suggested_commands_name_the_host_and_prose_stays() {
        for (advice, reworded) in [
            ("see `aspen status` or `aspen-node recover`", "see `app store status` or `app store recover`"),
            ("run:\n  aspen-node recover --yes", "run:\n  app store recover --yes"),
            ("  }' | aspen txn", "  }' | app store txn"),
            (
                "with `aspen ticket new` and `aspen-node --join TICKET`",
                "with `app store ticket new` and the setting `join_ticket_file`",
            ),
            ("reload them (`systemctl reload aspen`). Then", "reload them. Then"),
        ] {
            assert_eq!(reword_for("app store", advice), reworded);
        }
        let quoted = r"undo it with `aspen undo 7 --key 'a | aspen b'\`'aspen c'`, or see `aspen history`";
        let reworded = r"undo it with `app undo 7 --key 'a | aspen b'\`'aspen c'`, or see `app history`";
        assert_eq!(reword_for("app", quoted), reworded);
        let prose = "aspen was suspended, an upgraded `aspen` wrote /var/lib/aspen and monday.aspen there";
        assert_eq!(reword_for("app store", prose), prose);
    }

    #[test]
    fn a_quoted_argument_is_never_reworded() {
        for argument in [r"a\ | aspen b", r"it's\`aspen b", "a or ASPEN_PASSWORD"] {
            let argument = crate::words::quoted(argument);
            let advice = format!("run `aspen client rotate {argument}`, or set ASPEN_PASSWORD");
            assert_eq!(reword_for("app", &advice), format!("run `app client rotate {argument}`"));
        }
    }

    #[test]
    fn a_name_that_begins_with_aspen_is_put_in_once() {
        let once = reword_for("aspen store", "`aspen status`");
        assert_eq!([&once, &reword_for("aspen store", &once)], ["`aspen store status`"; 2]);
    }
}
