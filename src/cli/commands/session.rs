//! A command's connection to its cluster.

use std::io::{self, IsTerminal};

use aspen_client::environment::DEFAULT_ADDR;
use aspen_client::token::HttpToken;
use aspen_client::{ClientError, KnownClusters, KvClient, Login};
use aspen_model::code;

use super::reach::Reach;
use super::row::{Contact, Effect, Row};
use crate::connection::sources::Source;
use crate::connection::{Target, password};
use crate::failure::Failure;
use crate::terminal::Terminal;

/// What a command runs with.
pub(crate) struct Session {
    pub client: KvClient,
    pub target: Target,
    pub known: Option<KnownClusters>,
    pub reach: Reach,
}

impl Session {
    /// Builds the client of a command with this `row`, and logs it in if a user was named. `target` gets that
    /// login.
    pub(crate) async fn open(
        row: Row,
        target: &mut Target,
        known: Option<KnownClusters>,
        terminal: &mut Terminal<'_>,
    ) -> Result<Self, Failure> {
        // A command that contacts no node never uses its client. It may be about to write a file of the
        // connection, as in `aspen ca > ca.pem`.
        let client = match row.contact {
            Contact::None => KvClient::builder().address(DEFAULT_ADDR.into()).build()?,
            _ => connect(row, target, known.clone(), terminal).await?,
        };
        Ok(Self { client, target: target.clone(), known, reach: Reach::of(target) })
    }

    /// If `error` proves that the cluster was rebuilt from a backup, returns a client for the new one, and a
    /// note that says so. It suits commands that only follow or announce the present state, and so need
    /// nothing of the old cluster's history.
    ///
    /// The proof is that a new cluster answers at all addresses, and admits the command's client token. Such
    /// a token is random, and reaches another cluster only in a backup. A command that was given a cluster ID
    /// never changes its cluster.
    pub(super) fn successor(&self, error: &ClientError) -> Option<(KvClient, String)> {
        // A node names its cluster only to a sender that it has admitted.
        let ClientError::OtherCluster { asked, found, elsewhere: None, .. } = error else { return None };
        // After a recovery, the old members may still serve other clients, so a person must choose.
        if found.is_related_to(*asked) || self.target.pinned_cluster().is_some() {
            return None;
        }
        let token = self.target.token().ok()??;
        if !aspen_access::looks_like_client_token(token.expose().as_bytes()) {
            return None;
        }
        let client =
            self.target.of_cluster(Some(*found)).client_with(Some(token), self.known.clone()).ok()?;
        Some((
            client,
            format!("cluster {found} was restored in place of cluster {asked}, so the command goes on there"),
        ))
    }
}

async fn connect(
    row: Row,
    target: &mut Target,
    known: Option<KnownClusters>,
    terminal: &mut Terminal<'_>,
) -> Result<KvClient, Failure> {
    if row.logs_in() {
        target.login = password::of_user(target)?.map(|(user, password)| Login::new(user, password));
        password::refuse_shared_pipe(target, row.input)?;
    }
    let token = target.token()?;
    if !terminal.is_json() && token.as_ref().is_some_and(HttpToken::is_quoted) {
        terminal.note("the token in the token file is in quotes, which are sent as part of it");
    }
    let mut client = target.client_with(token, known.clone())?;
    if target.login.is_none() || row.contact == Contact::LogsInLater {
        return Ok(client);
    }
    let is_diagnostic = row.contact == Contact::LogsInIfAble;
    let warning = match client.log_in().await {
        Ok(Some(_)) => return Ok(client),
        Ok(None) => "warning: authentication is disabled, so the user's password and roles are not checked",
        // The login can fail for lack of a quorum even if authentication is disabled, because a node needs a
        // quorum to confirm that it is disabled.
        Err(error) if is_diagnostic && matches!(error.code(), code::NO_QUORUM | code::TIMEOUT) => {
            target.login = None;
            client = target.client_with(None, known)?;
            "warning: the cluster cannot check the login now, so the command runs without it"
        }
        Err(error) => return Err(error.into()),
    };
    terminal.remark(warning);
    Ok(client)
}

/// Returns the note with which a command says which cluster it uses, unless its flags show that. Scripts and
/// their logs get a note only if data is destroyed.
pub(crate) fn cluster_note(effect: Effect, target: &Target, is_json: bool) -> Option<String> {
    let is_due = effect != Effect::Ordinary && !is_json && io::stderr().is_terminal();
    match (target.context_name(), is_due.then(|| target.address_source())) {
        (Some(name), _) if is_due || effect == Effect::Destroys => Some(format!("using the context {name}")),
        (None, Some(Source::Variable(variable))) => {
            Some(format!("using {} from {variable}", target.address_list()))
        }
        _ => None,
    }
}
