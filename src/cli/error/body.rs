//! The stable code of each error, and the advice that is printed with it.

use aspen_client::{BuildError, ClientError, Unreached};
use aspen_model::code;
use aspen_model::json::ErrorBody;

use super::CliError;
use crate::hints::quoted;
use crate::host;
use crate::local_node::LocalNode;

/// The advice printed for a missing or wrong token. It replaces the node's advice, which mentions an HTTP
/// header instead of the command's flags.
const TOKEN_ACTION: &str =
    "pass the file that contains the token with --token-file FILE, or set ASPEN_TOKEN_FILE";

/// The advice printed if the token file holds a ticket (the credential for `aspen connect`) instead of a
/// bearer token.
const TICKET_ACTION: &str = "get a token from `aspen client add NAME --token` on a member. A client ticket opens a tunnel instead, with `aspen connect --ticket-file FILE`";

/// The advice that is printed with a rejected login or token if the cluster has user authentication enabled.
const USER_ACTION: &str = "log in with --user NAME and that user's current password, or pass the token of the node or a client with --token-file FILE";

/// The advice printed if `aspen init` finds the client port closed.
const INIT_ACTION: &str = "check the address, and the node with `systemctl status aspen`. Nodes with initial_cluster need no init, and open their client ports only once they have a cluster. Their logs say what they wait for, and how to let them form a new, empty one";

/// The advice printed if the node of a host that lends out the command does not answer.
const HOST_ACTION: &str =
    "check that the program runs with the same data directory, and calls `command_socket` on its builder";

/// The advice printed if a command fails after the cluster has applied its request.
const APPLIED_ACTION: &str = "read the current state instead of repeating the command. If a new token or ticket was lost, revoke it and create another";

impl CliError {
    /// Returns the error in the format of the HTTP API's errors.
    pub(crate) fn body(&self) -> ErrorBody {
        let caused_by =
            |source: &Self, action: String| source.body().with_message(self.to_string()).with_action(action);
        let (code, action) = match self {
            Self::Client(ClientError::Refused { error, outcome_unknown: None, .. }) => {
                let mut body = ErrorBody::clone(error);
                match body.code.as_str() {
                    code::UNAUTHORIZED => {
                        body.action =
                            format!("{TOKEN_ACTION}. If authentication is enabled, --user NAME works too");
                    }
                    code::UNAUTHENTICATED => body.action = USER_ACTION.to_owned(),
                    _ => {}
                }
                return body;
            }
            Self::Client(failure @ ClientError::Refused { error, .. }) if failure.is_applied() => {
                return ErrorBody::clone(error);
            }
            Self::Client(error @ ClientError::PartlyDeleted { deleted, revision, .. }) => {
                let action = match error.code() {
                    code::DISK_FULL => format!("run `aspen compact {revision}`, and repeat the command"),
                    _ => format!("{}. To delete the rest, repeat the command", error.action()),
                };
                let mut body = ErrorBody::new(error.code(), self.to_string(), &action);
                body.details.insert("deleted".to_owned(), (*deleted).into());
                body.details.insert("revision".to_owned(), revision.0.into());
                return body;
            }
            Self::Client(error) if let Some(action) = action_for_host(error) => (error.code(), action),
            Self::Client(error) if is_refused_locally(error) && !host::is_lending() => (
                error.code(),
                "check the address, and run `systemctl status aspen` to see whether the node on this machine is running or still waits for its cluster",
            ),
            Self::NodeWaits { source, .. } => {
                let action = if host::is_lending() {
                    "follow the node in the program's log, or wait for it with `aspen wait-ready`"
                } else {
                    "follow the node with `journalctl -fu aspen`, or wait for it with `aspen wait-ready`"
                };
                return caused_by(source, action.to_owned());
            }
            Self::ConsolePort(_) => ("bad_listen", "check that the loopback interface is up"),
            Self::ConsoleNeedsLinux(_) => (
                "needs_linux",
                "run it on Linux. If the node has no TLS, run `aspen ui` without --serve instead",
            ),
            Self::JobNeedsLinux => (
                "needs_linux",
                "run it on Linux, or write a program with aspen-client, which has locks and watches on every system",
            ),
            Self::NotReady { .. } if host::is_lending() => ("not_ready", HOST_ACTION),
            Self::NotReady { .. } => {
                ("not_ready", "check the node with `systemctl status aspen` and `journalctl -u aspen`")
            }
            Self::Client(error) => (error.code(), error.action()),
            Self::Limit(error) => (error.code(), error.action()),
            Self::Form(error) => (error.code(), error.action()),
            Self::Build(BuildError::NoAddress) => ("no_address", "pass the address of a member with --addr"),
            Self::Build(BuildError::SeveralClusters { .. }) => (
                "several_clusters",
                "pass addresses of only one cluster. If all of them now belong to one cluster, confirm its ID once: `aspen --cluster-id ID status`",
            ),
            Self::Build(BuildError::Tls(_)) => ("bad_tls_file", "check --ca-cert, --cert and --cert-key"),
            Self::Build(_) => ("bad_input", "check the options with which `aspen` connects"),
            Self::Connect(error) => error.code_and_action(),
            Self::Context(error) => error.code_and_action(),
            Self::Rotate(error) => return error.body(),
            Self::Backup(error) => return error.body(),
            Self::NoPassword(error) => ("bad_input", error.action()),
            Self::Danger(danger) => ("bad_input", danger.action()),
            Self::Edit(error) => error.code_and_action(),
            Self::Unsaved { path, source } => {
                let mut cause = source.body();
                cause.details.insert("file".to_owned(), path.display().to_string().into());
                return cause.with_message(self.to_string());
            }
            Self::KeyExists { .. } => ("key_exists", "to overwrite it, leave out --if-absent"),
            Self::Lock(error) => error.code_and_action(),
            Self::UnknownClient { .. } => (code::NOT_FOUND, "pass a name that `aspen client list` shows"),
            Self::Token(_) => ("bad_token", TOKEN_ACTION),
            Self::TicketAsToken { source, .. } => return caused_by(source, TICKET_ACTION.to_owned()),
            Self::LocalNode(error) => {
                return ErrorBody::new(
                    "bad_input",
                    self.to_string(),
                    &error.action("another copy of the cluster secret with --cluster-secret-file"),
                );
            }
            Self::WithoutLocalFile { problem, source } => {
                let action = problem.action("what the node requires with --addr, --ca-cert and --token-file");
                return caused_by(source, action);
            }
            Self::WithOrigin { action, source, .. } => {
                return caused_by(source, action.map_or_else(|| source.body().action, str::to_owned));
            }
            Self::TokenExists { .. } => {
                ("file_exists", "delete that file, or pass another directory with --out")
            }
            Self::ClientDirectory { .. } => ("bad_output", "pass a writable directory with --out"),
            Self::TokenUnsaved { .. } => (
                "bad_output",
                "run `aspen client revoke NAME`, and add the client again with another directory",
            ),
            Self::EmptyPrefix => ("empty_prefix", "to delete every key, run `aspen del --all`"),
            Self::NoSuchKey { .. } => ("no_such_key", "list the existing keys with `aspen range`"),
            Self::NoSuchPastKey { range, .. } => {
                let action = format!("list the keys of that revision with `{range}`");
                return ErrorBody::new("no_such_key", self.to_string(), &action);
            }
            Self::Input { .. } => ("bad_input", "pass a readable file, or - for standard input"),
            Self::InputTooLarge { .. } => ("input_too_large", "split it over several keys or writes"),
            Self::UnknownMember { .. } => {
                ("unknown_node", "pass an ID or a name that `aspen member list` shows")
            }
            Self::AmbiguousName { .. } => {
                ("ambiguous_name", "pass the node ID; `aspen member list` shows each member's addresses")
            }
            Self::VerbAsBackup { .. } => (
                "bad_input",
                "use `aspen backup --list DIRECTORY`, `aspen backup --check FILE` or `aspen backup --follow DIRECTORY`. To write that file, put ./ before its name",
            ),
            Self::BackupToTerminal => ("bad_output", "pipe the output to a program, or pass a file"),
            Self::Txn(_) => (code::BAD_JSON, "correct the JSON; `aspen txn --help` has an example"),
            Self::TxnAsText(_) => (
                code::BAD_JSON,
                "write the transaction as JSON, not in the text format of etcdctl; `aspen txn --help` has an example",
            ),
            Self::OneToInit { .. } => {
                ("too_many_addresses", "pass only the address of the first member with --addr")
            }
            Self::NoNodeToInit(source) => {
                return source.body().with_action(INIT_ACTION);
            }
            Self::NewIdToInit => (
                "cluster_id_to_init",
                "to bootstrap a new cluster, omit --cluster-id and unset ASPEN_CLUSTER_ID",
            ),
            Self::SecondCluster { .. } => (
                "second_cluster",
                "the node has probably lost its data directory. Put the directory back, or run `aspen member remove ID` and `aspen ticket new` on another member, and start this node on an empty directory with `aspen-node --join TICKET`. To bootstrap a new cluster anyway, run `aspen init --force`",
            ),
            Self::WouldReplace { other_cluster: Some(_), .. } => (
                code::NOT_EMPTY,
                "check with `aspen whoami` that you mean this cluster. If so, back it up first, then repeat the command with --replace. To bring back only some keys, add --prefix instead",
            ),
            Self::WouldReplace { .. } => (
                code::NOT_EMPTY,
                "back up the cluster first, then repeat the command with --replace. To bring back only some keys, add --prefix instead. To take back one change, use `aspen undo`",
            ),
            Self::FileChanged { .. } => ("bad_backup", "try again when no process is writing to the file"),
            Self::Program { .. } => {
                ("no_program", "check that the command after -- is installed and executable")
            }
            Self::Lost { .. } => (
                "lost",
                "check with `aspen status` that the cluster is reachable and serving, then try again",
            ),
            Self::SuspendedTooLong { .. } => {
                ("lost", "run the command again; a longer --ttl allows a longer pause")
            }
            Self::OldStore { action, .. } => ("old_store", *action),
            Self::SourceTlsFile(_) => {
                ("bad_tls_file", "check --source-ca-cert, --source-cert and --source-cert-key")
            }
            Self::Uncopyable { source, .. } => (
                source.code(),
                "change or delete that key in the source, and try again with an empty cluster",
            ),
            Self::RevisionNotRaised(_) => {
                (code::OUTCOME_UNKNOWN, "restart every program that moves here, or import into a new cluster")
            }
            Self::ChangedInBoth => (
                "changed_in_both",
                "stop the applications that write to this cluster, empty it, and try again",
            ),
            Self::Behind { url, revision, source } if matches!(**source, Self::ChangedInBoth) => {
                let url = quoted(url);
                let from = revision + 1;
                let action = format!(
                    "list the missing changes with `etcdctl --endpoints {url} watch --prefix '' --rev {from}`; ignore keys whose leases expired in the source"
                );
                return caused_by(source, action);
            }
            Self::Behind { .. } => (
                "behind",
                "if the source has changed since that revision, import it again into a new cluster; one that was only emptied may not keep the revisions",
            ),
            Self::NotEmpty => (
                code::NOT_EMPTY,
                "pass an empty cluster with --addr, or delete all keys of this one with `aspen del --all`",
            ),
            Self::SameCluster { .. } => {
                ("same_cluster", "pass the destination with --addr, and the source as the argument of import")
            }
            Self::ReplaceOfEmptyPrefix => (
                "empty_prefix",
                "name a prefix, or omit --replace to bring back only the missing keys. An import also has --overwrite, which deletes no key",
            ),
            Self::NothingToRestore { .. } | Self::NothingDeleted { .. } => (
                "no_such_key",
                "check the prefix, or choose a time, revision or backup from before the deletion",
            ),
            Self::TooLargeToRestore { .. } => {
                (code::REQUEST_TOO_LARGE, "raise kv.max_request_bytes on all members, and repeat the command")
            }
            Self::UndoOfEmptyPrefix => ("empty_prefix", "name a prefix, or omit it to undo all keys"),
            Self::Undo(error) => return error.body(),
            Self::CannotUndo { action, source, .. }
            | Self::UnreadKeys { action, source }
            | Self::NoPeriod { action, source } => {
                return caused_by(source, (*action).to_owned());
            }
            Self::ForeignChain { .. } => (
                "bad_backup",
                "pass a chain of this cluster, or copy keys from that one with `aspen restore DIRECTORY --prefix PREFIX --rev REVISION`",
            ),
            Self::Import(error) => error.code_and_action(),
            Self::PartlyRestored { command, revision, previous, source, .. } => {
                let mut cause = source.body();
                cause.details.insert("source_revision".to_owned(), (*revision).into());
                cause.details.insert("previous_revision".to_owned(), (*previous).into());
                let mut action = format!("{}. To finish it, repeat the command", cause.action);
                if *command == "import" {
                    action += &format!(
                        ". The undo command of that run will not cover this one's writes, which follow revision {previous}"
                    );
                }
                let revision = revision.filter(|_| *command == "restore");
                action
                    .extend(revision.map(|revision| format!(", with --rev {revision} in place of any --at")));
                return cause.with_message(self.to_string()).with_action(action);
            }
            Self::WritesInterrupted => {
                (code::OUTCOME_UNKNOWN, "add --dry-run to see which keys still differ")
            }
            Self::RequestInterrupted => {
                (code::OUTCOME_UNKNOWN, "check whether the change took effect before you repeat the command")
            }
            Self::DeleteInterrupted(_) => (code::OUTCOME_UNKNOWN, "to delete the rest, repeat the command"),
            Self::AfterApplied(source) => {
                let mut cause = source.body();
                cause.details.insert("applied".to_owned(), true.into());
                let action = APPLIED_ACTION.to_owned();
                return cause.with_message(self.to_string()).with_action(action);
            }
            Self::LeaseGone { source, .. } => {
                let action = "if the ID is correct, nothing is left to do: its keys are deleted".to_owned();
                return caused_by(source, action);
            }
            Self::ReversedWindow { .. } => {
                ("bad_input", "pass the start with --at or --rev, and the end with --until or --until-rev")
            }
            Self::Interrupted => ("interrupted", "repeat the command to restart the restore"),
            Self::ImportInterrupted => ("interrupted", "repeat the command to restart the import"),
            Self::WouldAddCredentials => (
                code::NOT_EMPTY,
                "check with `aspen whoami` that you mean this cluster. If so, back it up first, then repeat the command with --replace --users skip. To add the other cluster's users, roles and clients, pass --users add instead. To bring back only some keys, add --prefix",
            ),
            Self::WouldImportUsers => (
                code::NOT_EMPTY,
                "repeat the command with --users add to copy the source's users and roles, or with --users skip to leave them out",
            ),
            Self::RootCannotLogIn => (
                "bad_input",
                "run `aspen user grant-role root root` and `aspen user passwd root`, or add --users skip to leave the keys open",
            ),
            Self::WouldExposeImport => (
                "bad_input",
                "enable authentication here first, or choose --users add or --users skip to leave the keys open until you do",
            ),
            Self::UsersUnreadable(_) => (
                "bad_input",
                "log in to the source with --source-user root, or add --users skip to leave them out",
            ),
            Self::WouldRenumber { .. } => (
                "bad_input",
                "import as the administrator of a cluster with the default backend, or add --plain and restart every program afterwards",
            ),
            Self::WouldExpose => (
                "bad_input",
                "add --users add to bring back its users and authentication, including revoked credentials, or --users skip to leave the keys open",
            ),
            Self::CatalogUnsupported => (
                code::CLUSTER_VERSION,
                "upgrade all members, and run `aspen upgrade finalize`. To restore only the keys, add --users skip",
            ),
            Self::ImportTooLarge { .. } => {
                (code::DISK_FULL, "give that member more disk space, and try again")
            }
            Self::Password(_) => {
                ("bad_input", "pass a file that contains only the password, and that only you can read")
            }
            Self::Bench(_) => {
                ("no_load", "check with `aspen status` that the nodes are serving and accept this client")
            }
            Self::Quoting { .. } => (
                "bad_quoting",
                r"put a backslash before a special character, as in \' or \$, and write other bytes as \x01 to \xff",
            ),
            Self::Editor(_) => {
                ("bad_terminal", "run a single command instead of the shell, such as `aspen status`")
            }
            Self::Output(_) | Self::BackupCutOff(_) | Self::AfterFailedComparison(_) => {
                ("bad_output", "check the file or pipe that receives the output")
            }
        };
        let mut body = ErrorBody::new(code, self.to_string(), action);
        if let Self::Client(ClientError::OtherCluster { address, asked, found, is_remembered, .. }) = self {
            body.details.insert("asked".to_owned(), asked.to_string().into());
            body.details.insert("own".to_owned(), found.to_string().into());
            if *is_remembered {
                let address = quoted(address.to_string());
                body.action += &format!(": `aspen --addr {address} --cluster-id {found} status`");
            }
        }
        body
    }
}

/// Returns the advice for `error` if it says that the private socket of a host's node cannot be reached.
fn action_for_host(error: &ClientError) -> Option<&'static str> {
    let ClientError::Unreachable { tried, cause, outcome_unknown: None, .. } = error else { return None };
    host::node().filter(|node| tried.contains(&node.socket))?;
    Some(if *cause == Unreached::Denied {
        "run the command as the program's user, or as root"
    } else {
        HOST_ACTION
    })
}

/// Whether `error` says that only one address was tried, that it is on this machine, and that it refused the
/// connection.
fn is_refused_locally(error: &ClientError) -> bool {
    let ClientError::Unreachable { tried, cause, outcome_unknown: None, .. } = error else { return false };
    *cause == Unreached::Refused
        && matches!(&tried[..], [only] if only.is_loopback() || *only == LocalNode::find().unwrap_or_default().address())
}
