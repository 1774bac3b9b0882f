//! `aspen client rotate`, which replaces a client's token in the cluster and in its file.
//!
//! It saves the new token beside the file, sends it, and then moves it into place. Sending the same token
//! again changes nothing, so after any interruption the same command finishes the work.
//!
//! # Invariants
//!
//! - Whichever token the cluster accepts is in a file, at every moment. There is one exception: a saved token
//!   that may not be sent again is replaced, and an administrator's delayed request can still make it valid.
//! - A saved token is sent again only if it is valid, or the token that it is to replace still is. Otherwise
//!   another rotation may have ended it, and sending it would make it valid again.
//! - A token file is replaced only if it held the token of this client.
//! - A context's token is not checked at addresses that the context does not list, because that sends it.

use std::path::{Path, PathBuf};

use aspen_access::generate_client_token;
use aspen_client::token::HttpToken;
use aspen_client::{ClientError, KvClient, Login};
use aspen_model::code;
use aspen_model::json::RightsForm;

use super::files::{TOKEN_FILE, save_ca};
use crate::arguments::mistakes::needs_literal;
use crate::commands::Reach;
use crate::connection::Target;
use crate::connection::token_file::{TokenFile, refuses_credentials};
use crate::failure::{Exit, Failure};
use crate::host;
use crate::terminal::Terminal;
use crate::terminal::signals::Signals;
use crate::words::Words;

const REPEAT_ADVICE: &str = "repeat the same command, which finishes the rotation with that token";

pub(super) struct Rotation<'a> {
    pub client: &'a KvClient,
    pub target: &'a Target,
    pub name: String,
    pub out: Option<PathBuf>,
}

impl Rotation<'_> {
    pub async fn run(&self, terminal: &mut Terminal<'_>) -> Result<(), Failure> {
        let name = &self.name;
        let path = self.out.as_ref().map(|directory| directory.join(TOKEN_FILE));
        let path = path.or_else(|| self.own_file()).ok_or_else(|| self.needs_out())?;
        let unwritable = |error| {
            Failure::usage(
                "bad_output",
                format!("cannot save a new token for {}: {error}; nothing was changed", path.display()),
                "pass a writable directory with --out",
            )
        };
        if self.client.cluster_id().is_none() {
            self.client.health().await?;
        }
        let file = TokenFile::open(&path, name, self.client.cluster_id()).map_err(unwritable)?;
        if let Some(context) = self.foreign_context(&file.path) {
            return Err(Failure::usage(
                "file_exists",
                format!(
                    "{} is the token file of the context {context}, which has other addresses; nothing was changed",
                    file.path.display()
                ),
                "choose that context with --context, or pass another directory with --out",
            ));
        }
        let is_resumed = self.can_resume(&file).await?;
        if !is_resumed {
            self.ensure_replaceable(&file.path).await?;
            file.save_pending(&generate_client_token().0).map_err(unwritable)?;
        }
        let token = HttpToken::read(&file.pending)?;
        let mut signals = Signals::catch()?;
        let pending = file.pending.display();
        let unfinished = |failure: Failure| {
            failure
                .explained(|cause| {
                    format!("{cause}. The new token may be valid already, and is in {pending}")
                })
                .with_advice(REPEAT_ADVICE)
                .with_exit(Exit::OutcomeUnknown)
        };
        let sent = tokio::select! {
            sent = self.send(&token, is_resumed) => sent,
            _ = signals.next() => return Err(unfinished(aspen_backup::Error::write_interrupted().into())),
        };
        match sent {
            Ok(()) => file.commit().map_err(|error| {
                Failure::unknown_outcome(
                    "bad_output",
                    format!(
                        "the old token has ended, but the new one cannot be moved out of {pending}: {error}"
                    ),
                    REPEAT_ADVICE,
                )
            })?,
            Err(error)
                if !error.is_outcome_unknown() && (!is_resumed || error.code() == code::CLUSTER_VERSION) =>
            {
                // This run has had no effect. An earlier one may have, so its token stays.
                if !is_resumed {
                    std::fs::remove_file(&file.pending).ok();
                }
                return Err(self.explain_refusal(error, &file.path).await);
            }
            Err(error) if error.code() == code::NOT_FOUND => {
                // No token of a revoked client is valid.
                std::fs::remove_file(&file.pending).ok();
                return Err(error.into());
            }
            Err(error) => return Err(unfinished(error.into())),
        }
        self.report(terminal, &file.path).await
    }

    /// The file with the token that this command sends, unless it is a pipe.
    fn own_file(&self) -> Option<PathBuf> {
        self.target
            .token_file
            .as_ref()
            .filter(|path| self.target.login.is_none() && path.is_file())?
            .canonicalize()
            .ok()
    }

    /// Whether an earlier run has left a token that may be sent again. The old token is checked first,
    /// because a delayed request of that run can make the pending token valid between the two checks.
    async fn can_resume(&self, file: &TokenFile) -> Result<bool, Failure> {
        if !file.pending.exists() {
            return Ok(false);
        }
        Ok(file.predates_pending() && self.holds_current_token(&file.path).await?
            || self.holds_current_token(&file.pending).await?)
    }

    async fn ensure_replaceable(&self, path: &Path) -> Result<(), Failure> {
        if path.symlink_metadata().is_err() || self.holds_current_token(path).await? {
            return Ok(());
        }
        Err(match self.out {
            Some(_) => Failure::usage(
                "file_exists",
                format!(
                    "{} does not hold the current token of the client {}; nothing was changed",
                    path.display(),
                    self.name
                ),
                "check the name. Delete that file if nothing uses it, or pass another directory with --out",
            ),
            None => self.needs_out(),
        })
    }

    fn needs_out(&self) -> Failure {
        Failure::bad_input(
            format!(
                "this command does not use a token file of the client {}, so it needs --out; nothing was changed",
                self.name
            ),
            "check the name, and pass the directory for the new token with --out",
        )
    }

    /// Returns a context whose token file is `path`, unless that token may go to this command's addresses.
    fn foreign_context(&self, path: &Path) -> Option<String> {
        if self.own_file().is_some_and(|own| own == path) {
            return None;
        }
        let saved = host::environment().contexts().ok()?;
        let mut owners: Vec<_> =
            saved.contexts.keys().filter_map(|name| Some((name, saved.get(name).ok()?))).collect();
        owners.retain(|(_, context)| {
            context.token_file.as_ref().is_some_and(|file| file.canonicalize().is_ok_and(|file| file == path))
        });
        let addresses = self.target.addresses();
        if owners.iter().any(|(_, context)| addresses.iter().all(|address| context.addr.contains(address))) {
            return None;
        }
        owners.first().map(|(name, _)| (*name).clone())
    }

    /// Asks the cluster whether the token in `path` is this client's. A client's token is also the password
    /// for its name, and such a login returns the token unchanged.
    async fn holds_current_token(&self, path: &Path) -> Result<bool, Failure> {
        let token = HttpToken::read(path)?;
        if !aspen_access::looks_like_client_token(token.expose().as_bytes()) {
            return Ok(false);
        }
        let login = Some(Login::new(&self.name, token.expose()));
        match self.client_as(None, login)?.log_in().await {
            Ok(issued) => Ok(issued == Some(token)),
            Err(error) if refuses_credentials(&error) => Ok(false),
            Err(error) => Err(error.into()),
        }
    }

    fn client_as(&self, token: Option<HttpToken>, login: Option<Login>) -> Result<KvClient, Failure> {
        let mut target = self.target.of_cluster(self.client.cluster_id());
        target.login = login;
        Ok(target.client_with(token, None)?)
    }

    async fn send(&self, token: &HttpToken, is_resumed: bool) -> Result<(), ClientError> {
        let error = match self.client.admin().rotate_client_token(&self.name, token.expose()).await {
            Err(error) if refuses_credentials(&error) && (is_resumed || error.is_outcome_unknown()) => error,
            sent => return sent,
        };
        // An earlier attempt may have ended the token that this command sends. Then the new token is valid,
        // and confirms the rotation itself.
        let Ok(successor) = self.client_as(Some(token.clone()), None) else { return Err(error) };
        successor.admin().rotate_client_token(&self.name, token.expose()).await.map_err(|_| error)
    }

    /// Below cluster version 6, adds the commands that replace the client to the error.
    async fn explain_refusal(&self, error: ClientError, path: &Path) -> Failure {
        if error.code() != code::CLUSTER_VERSION {
            return error.into();
        }
        let listed = self.client.admin().clients().await.map(|all| all.clients).unwrap_or_default();
        let Some(client) = listed.into_iter().find(|client| client.name == self.name) else {
            return error.into();
        };
        let is_own = match self.own_file() {
            Some(own) => self.holds_current_token(&own).await.unwrap_or(true),
            None => false,
        };
        let reach = Reach::of(self.target);
        let aspen = |words: Words| if is_own { format!("sudo aspen {words}") } else { reach.aspen(&words) };
        let mut commands = vec![aspen(Words::of(&["client", "revoke", &self.name]))];
        if let Some(add) = add_command(&self.name, &client.rights) {
            let out = self.out.as_ref().filter(|_| !is_own);
            // `client add` never replaces a token file.
            commands.extend(
                (out.is_some() && path.exists()).then(|| Words::of(&["rm"]).then(&[path]).to_string()),
            );
            commands.push(aspen(add.flag("--out", out)));
        }
        let place = if is_own { " on a member, because the first one ends your own token" } else { "" };
        let advice = format!(
            "finish the upgrade to cluster version 6, or replace the client with these commands{place}: `{}`",
            commands.join("`, `")
        );
        Failure::from(error)
            .explained(|cause| format!("{cause}; the token was not replaced"))
            .with_advice(advice)
            .with_detail("commands", commands)
    }

    async fn report(&self, terminal: &mut Terminal<'_>, path: &Path) -> Result<(), Failure> {
        let name = &self.name;
        if let Some(directory) = &self.out
            && let Err(reason) = save_ca(terminal, self.target, directory)
        {
            terminal.note_with_names(&format!("wrote no ca.pem: {reason}"));
        }
        let json = serde_json::json!({ "rotated": name, "token_file": path.to_string_lossy() });
        terminal.result(
            &json,
            &format!("client {name} has a new token in {}, and its old one has ended", path.display()),
        )?;
        if let Some(own) = self.own_file().filter(|own| own != path)
            && self.client.admin().clients().await.is_err_and(|error| refuses_credentials(&error))
        {
            terminal.note_with_names(&format!(
                "warning: the old token is in {}, which you use. Copy the new one there",
                own.display()
            ));
        }
        Ok(())
    }
}

/// Builds the command that adds a client with these permissions. Returns `None` for a client that may use no
/// key, because one that is added without permissions may use all keys.
fn add_command(name: &str, rights: &RightsForm) -> Option<Words> {
    let RightsForm { roles, prefixes, read_prefixes, ranges, read_only } = rights;
    let mut words = Words::of(&["client", "add", name, "--token"]).switch("--read-only", *read_only);
    if roles.is_empty() && prefixes.iter().any(String::is_empty) {
        return Some(words);
    }
    words = roles.iter().fold(words, |words, role| words.flag("--role", Some(role)));
    words = prefixes.iter().fold(words, |words, prefix| words.flag("--prefix", Some(prefix)));
    words = read_prefixes.iter().fold(words, |words, prefix| words.flag("--read-prefix", Some(prefix)));
    words = words.switch("--literal", prefixes.iter().chain(read_prefixes).any(needs_literal));
    words = ranges.iter().fold(words, |words, range| words.then(&["--range"]).then(range));
    (!rights.lists_nothing()).then_some(words)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::access::client::ClientCommand;
    use crate::commands::{Cli, Command};

    #[test]
    fn the_suggested_command_grants_the_same_permissions() {
        let texts = |texts: &[&str]| texts.iter().map(ToString::to_string).collect::<Vec<_>>();
        let ranges = vec![["a".to_owned(), "c d".to_owned()]];
        for rights in [
            RightsForm { prefixes: texts(&[""]), read_only: true, ..RightsForm::default() },
            RightsForm {
                read_prefixes: texts(&["web/"]),
                roles: texts(&["root", "-x"]),
                prefixes: texts(&["/a b/", "-"]),
                ranges,
                read_only: false,
            },
        ] {
            let cli: Cli = add_command("app", &rights).unwrap().parse().unwrap();
            let Command::Client(ClientCommand::Add(args)) = cli.command else { panic!("{cli:?}") };
            let ranges = args.range.as_chunks().0.to_vec();
            let added = RightsForm {
                roles: args.role,
                prefixes: args.prefix,
                read_prefixes: args.read_prefix,
                ranges,
                read_only: args.read_only,
            };
            assert_eq!(RightsForm::from(&added.for_client(args.name)), rights);
        }
        assert!(add_command("app", &RightsForm::default()).is_none());
    }
}
