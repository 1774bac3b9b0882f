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

mod token_file;

use std::path::{Path, PathBuf};

use aspen_access::generate_client_token;
use aspen_client::token::HttpToken;
use aspen_client::{ClientError, KvClient, Login};
use aspen_model::code;
use aspen_model::json::RightsForm;

use self::token_file::{TokenFile, find_pending};
use crate::client_files::{TOKEN_FILE, save_ca};
use crate::error::CliError;
use crate::error::rotate::RotateError;
use crate::hints::{Reach, Words};
use crate::host;
use crate::mistakes::needs_literal;
use crate::output::Terminal;
use crate::signals::Signals;
use crate::target::Target;

pub(super) struct Rotation<'a> {
    pub client: &'a KvClient,
    pub target: &'a Target,
    pub name: String,
    pub out: Option<PathBuf>,
}

impl Rotation<'_> {
    pub async fn run(&self, terminal: &mut Terminal<'_>) -> Result<(), CliError> {
        let name = &self.name;
        let path = self.out.as_ref().map(|directory| directory.join(TOKEN_FILE));
        let path =
            path.or_else(|| self.own_file()).ok_or_else(|| RotateError::NoFile { name: name.clone() })?;
        let unwritable = |source| RotateError::Unwritable { path: path.clone(), source };
        if self.client.cluster_id().is_none() {
            self.client.health().await?;
        }
        let file = TokenFile::open(&path, name, self.client.cluster_id()).map_err(unwritable)?;
        if let Some(context) = self.foreign_context(&file.path) {
            return Err(RotateError::OfOtherContext { context, path: file.path }.into());
        }
        let is_resumed = self.can_resume(&file).await?;
        if !is_resumed {
            self.ensure_replaceable(&file.path).await?;
            file.save_pending(&generate_client_token().0).map_err(unwritable)?;
        }
        let token = HttpToken::read(&file.pending)?;
        let mut signals = Signals::catch()?;
        let sent = tokio::select! {
            sent = self.send(&token, is_resumed) => sent.map_err(CliError::from),
            _ = signals.next() => Err(CliError::RequestInterrupted),
        };
        match sent {
            Ok(()) => file
                .commit()
                .map_err(|source| RotateError::NotMoved { pending: file.pending.clone(), source })?,
            Err(CliError::Client(error))
                if !error.is_outcome_unknown() && (!is_resumed || error.code() == code::CLUSTER_VERSION) =>
            {
                // This run has had no effect. An earlier one may have, so its token stays.
                if !is_resumed {
                    std::fs::remove_file(&file.pending).ok();
                }
                return Err(self.explain_refusal(error, &file.path).await);
            }
            Err(CliError::Client(error)) if error.code() == code::NOT_FOUND => {
                // No token of a revoked client is valid.
                std::fs::remove_file(&file.pending).ok();
                return Err(error.into());
            }
            Err(source) => {
                return Err(
                    RotateError::Unfinished { pending: file.pending, source: Box::new(source) }.into()
                );
            }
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
    async fn can_resume(&self, file: &TokenFile) -> Result<bool, CliError> {
        if !file.pending.exists() {
            return Ok(false);
        }
        Ok(file.predates_pending() && self.holds_current_token(&file.path).await?
            || self.holds_current_token(&file.pending).await?)
    }

    async fn ensure_replaceable(&self, path: &Path) -> Result<(), CliError> {
        if path.symlink_metadata().is_err() || self.holds_current_token(path).await? {
            return Ok(());
        }
        let name = self.name.clone();
        Err(match self.out {
            Some(_) => RotateError::OtherToken { name, path: path.to_owned() }.into(),
            None => RotateError::NoFile { name }.into(),
        })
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
    async fn holds_current_token(&self, path: &Path) -> Result<bool, CliError> {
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

    fn client_as(&self, token: Option<HttpToken>, login: Option<Login>) -> Result<KvClient, CliError> {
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
    async fn explain_refusal(&self, error: ClientError, path: &Path) -> CliError {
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
        RotateError::Unsupported { commands, is_own, source: Box::new(error.into()) }.into()
    }

    async fn report(&self, terminal: &mut Terminal<'_>, path: &Path) -> Result<(), CliError> {
        let name = &self.name;
        if let Some(directory) = &self.out
            && let Err(reason) = save_ca(terminal, self.target, directory)
        {
            terminal.note(&format!("wrote no ca.pem: {reason}"));
        }
        let json = serde_json::json!({ "rotated": name, "token_file": path.to_string_lossy() });
        terminal.result(
            &json,
            &format!("client {name} has a new token in {}, and its old one has ended", path.display()),
        )?;
        if let Some(own) = self.own_file().filter(|own| own != path)
            && self.client.admin().clients().await.is_err_and(|error| refuses_credentials(&error))
        {
            terminal.note(&format!(
                "warning: the old token is in {}, which you use. Copy the new one there",
                own.display()
            ));
        }
        Ok(())
    }
}

fn refuses_credentials(error: &ClientError) -> bool {
    matches!(error.code(), code::UNAUTHORIZED | code::UNAUTHENTICATED | code::NOT_ADMITTED)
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

impl CliError {
    /// If the token in `token_file` was refused and an interrupted rotation has left its successor, says so.
    pub(crate) fn explain_rotation(self, token_file: Option<&Path>) -> Self {
        let is_refused =
            matches!(&self, Self::Client(error) if refuses_credentials(error) && !error.is_outcome_unknown());
        match token_file.filter(|_| is_refused).and_then(find_pending) {
            Some((pending, name)) => RotateError::Superseded { name, pending, source: Box::new(self) }.into(),
            None => self,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::args::{Cli, ClientCommand, Command};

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
