//! `aspen token`.

use serde_json::json;

use super::local_secret::SecretArgs;
use crate::commands::prelude::*;
use crate::connection::local_node::{LocalNode, read_secret};

const HELP: &str = "\
With auto_tls and no token file, the token follows from the first line of the cluster secret. It signs you in to
the console, and is root's password for etcdctl and in a backup of etcd's format. Give each program a token of
its own instead, with `aspen client add`.";

/// Print the local node's token, which permits everything; no node has to run
#[derive(Debug, Args)]
#[command(after_help = HELP)]
pub(crate) struct TokenArgs {
    #[command(flatten)]
    secret: SecretArgs,
}

impl Run for TokenArgs {
    fn row(&self) -> Row {
        Row::new(Contact::None, Effect::Ordinary, Output::Secret, Writing::Once)
    }

    async fn run(self, session: &Session, terminal: &mut Terminal<'_>) -> Result<Exit, Failure> {
        self.secret.rule_out_context("aspen token", &session.target, terminal)?;
        let token = match &self.secret.cluster_secret_file {
            Some(path) => read_secret(path)?.token(),
            None => LocalNode::find()?.token()?.expose().to_owned(),
        };
        terminal.result(&json!({ "token": token }), &token)?;
        Ok(Exit::Done)
    }
}
