//! `aspen ca`.

use serde_json::json;

use super::local_secret::SecretArgs;
use crate::commands::prelude::*;
use crate::connection::local_node::{LocalNode, read_secret};

const HELP: &str = "\
The certificate is the same on all members, and is no secret. While the cluster secret has two lines, there are
two certificates.

Examples:
  aspen ca > ca.pem
  aspen ca --cluster-secret-file cluster-secret > ca.pem";

/// Print the certificate of the CA that auto_tls derives from the cluster secret; no node has to run
#[derive(Debug, Args)]
#[command(after_help = HELP)]
pub(crate) struct CaArgs {
    #[command(flatten)]
    secret: SecretArgs,
}

impl Run for CaArgs {
    fn row(&self) -> Row {
        Row::new(Contact::None, Effect::Ordinary, Output::Data, Writing::Once)
    }

    async fn run(self, session: &Session, terminal: &mut Terminal<'_>) -> Result<Exit, Failure> {
        self.secret.rule_out_context("aspen ca", &session.target, terminal)?;
        let secrets = match &self.secret.cluster_secret_file {
            Some(path) => read_secret(path)?,
            None => {
                let node = LocalNode::find()?;
                let secrets = node.secrets()?;
                if !node.auto_tls && !terminal.is_json() {
                    terminal.note("the node uses this CA only once its settings have auto_tls = true");
                }
                secrets
            }
        };
        let ca = secrets.ca_pem();
        terminal.json_or(&json!({ "ca": ca }), |terminal| terminal.bare(ca.as_bytes()))?;
        Ok(Exit::Done)
    }
}
