//! Finds the likely cause of a failure in the command's circumstances, such as its token file. The first
//! explanation that fits is the only one.

use aspen_client::token::{HttpToken, HttpTokenError};
use aspen_client::{BuildError, ClientError, ContextError};
use aspen_model::code;
use aspen_transport::ticket::is_ticket;

use super::readiness;
use super::sources::{Setting, Source};
use super::token_file::{find_pending, refuses_credentials};
use crate::connection::Target;
use crate::connection::local_node::error::LocalNodeError;
use crate::failure::{Failure, Unanswered};
use crate::words::quoted;

/// The advice for a client's token that the cluster does not know. The node's own advice is a command that
/// would be sent with that token.
const STALE_TOKEN_ADVICE: &str = "the token was replaced or revoked, or is another cluster's. To get a new one, run `sudo aspen client rotate NAME --out DIRECTORY` on a member, or ask an administrator";

/// The advice if nothing listens at the default address, and the command runs under `sudo`.
const SUDO_ADVICE: &str = "sudo passes on neither your variables nor your contexts. To reach another machine, run the command without sudo, or pass --addr. If this machine has a node, check it with `systemctl status aspen`";

/// The advice if a job's own settings do not lead to the cluster of its parent.
const JOB_ADVICE: &str = "pass --context or --addr in the job, to name the cluster that you mean. A job uses its parent's addresses only if it names no credential of its own";

impl Target {
    pub(crate) async fn explain(&self, failure: Failure) -> Failure {
        let failure = readiness::explain(failure).await;
        self.explain_sources(self.explain_local_files(self.explain_token_file(failure)))
    }

    /// If the token was refused, checks whether an interrupted rotation has left its successor, and whether
    /// the file holds a ticket instead.
    fn explain_token_file(&self, failure: Failure) -> Failure {
        // With `--user`, the file is ignored and its token is not sent.
        let path = self.token_file.as_deref().filter(|_| self.user.is_none());
        let error = failure.cause::<ClientError>().filter(|error| refuses_credentials(error));
        let (Some(path), Some(error)) = (path, error) else { return failure };
        if let Some((pending, name)) = find_pending(path).filter(|_| !error.is_outcome_unknown()) {
            return failure
                .explained(|cause| {
                    format!(
                        "{cause}. A rotation of this token is unfinished, and has left the new one in {}",
                        pending.display()
                    )
                })
                .with_advice(format!("finish it with `aspen client rotate {}`", quoted(name)));
        }
        // Only a regular file is checked, because a pipe cannot be read a second time.
        if error.code() != code::NOT_ADMITTED
            && path.is_file()
            && std::fs::read_to_string(path).is_ok_and(|text| is_ticket(&text))
        {
            return failure
                .explained(|_| format!("the token file {} holds a ticket, which is not a token", path.display()))
                .with_advice("get a token from `aspen client add NAME --token` on a member. A client ticket opens a tunnel instead, with `aspen connect --ticket-file FILE`");
        }
        failure
    }

    /// If an unusable file of the local node can have caused the failure, names that file.
    fn explain_local_files(&self, failure: Failure) -> Failure {
        let Some(problem) = self.local_problem() else { return failure };
        let lacks_address = matches!(problem, LocalNodeError::Settings { .. });
        let is_cause = match failure.cause::<ClientError>() {
            Some(error) if error.is_outcome_unknown() => false,
            Some(ClientError::Unreachable { cause, .. }) => lacks_address || cause.is_certificate(),
            Some(error) if matches!(error.code(), code::UNAUTHORIZED | code::UNAUTHENTICATED) => {
                self.token_file.is_none() && self.login.is_none()
            }
            Some(error) => error.code() == code::TLS_REQUIRED,
            None => lacks_address && failure.cause::<Unanswered>().is_some(),
        };
        if !is_cause {
            return failure;
        }
        failure
            .explained(|cause| format!("{problem}. Without that file: {cause}"))
            .with_advice(problem.action("what the node requires with --addr, --ca-cert and --token-file"))
    }

    /// If an address or a credential can have caused the failure, says where it came from.
    fn explain_sources(&self, failure: Failure) -> Failure {
        let Some((origin, advice)) = self.suspect(&failure).filter(|(origin, _)| !origin.is_empty()) else {
            return failure;
        };
        let advice = advice.map_or_else(|| failure.body.action.clone(), str::to_owned);
        failure.explained(|cause| format!("{cause} ({origin})")).with_advice(advice)
    }

    /// Returns the settings that can have caused `failure`, and advice if the usual one does not fit them.
    fn suspect(&self, failure: &Failure) -> Option<(String, Option<&'static str>)> {
        let listed =
            |settings: Vec<Setting>| Vec::from_iter(settings.iter().map(Setting::to_string)).join(", ");
        let parent = self.parent.as_ref().filter(|parent| parent.cluster_id.is_some());
        let of_parent =
            parent.map(|it| (format!("this command's parent is {}", it.description), Some(JOB_ADVICE)));
        if let Some(ContextError::Unknown { name, .. }) = failure.cause() {
            return of_parent.filter(|_| parent.is_some_and(|parent| parent.context.as_ref() == Some(name)));
        }
        if failure.cause::<HttpTokenError>().is_some() {
            // A command may read other token files too. A pipe cannot be read a second time.
            let path = self.token_file.as_deref()?;
            return (!path.is_file() || HttpToken::read(path).is_err())
                .then(|| (listed(self.login_settings()), None));
        }
        if let Some(BuildError::Tls(_)) = failure.cause() {
            return Some((listed(self.tls_settings()), None));
        }
        match failure.cause::<ClientError>()? {
            ClientError::OtherCluster { outcome_unknown: None, .. } => of_parent,
            ClientError::Unreachable { cause, .. } if cause.is_handshake_failure() => {
                Some((listed(self.tls_settings()), None))
            }
            ClientError::Unreachable { outcome_unknown, .. } => match self.address_source() {
                Source::Default if outcome_unknown.is_none() && std::env::var_os("SUDO_USER").is_some() => {
                    Some(("the default address".to_owned(), Some(SUDO_ADVICE)))
                }
                source @ (Source::Variable(_) | Source::Context(_)) => {
                    Some((format!("address from {source}"), None))
                }
                _ => None,
            },
            error
                if refuses_credentials(error)
                    || matches!(error.code(), code::PERMISSION_DENIED | code::NOT_OPERATOR) =>
            {
                let is_stale = error.code() == code::NOT_ADMITTED
                    && self.token_file.is_some()
                    && !error.is_outcome_unknown();
                Some((listed(self.login_settings()), is_stale.then_some(STALE_TOKEN_ADVICE)))
            }
            _ => None,
        }
    }
}
