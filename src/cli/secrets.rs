//! `aspen ca` and `aspen token`, which print what follows from the cluster secret. They contact no node.

use aspen_client::environment::context::NONE;
use serde_json::json;

use crate::args::SecretArgs;
use crate::error::context::ContextCommandError;
use crate::error::{CliError, Exit};
use crate::local_node::{LocalNode, read_secret};
use crate::output::Terminal;
use crate::target::Target;

pub(super) fn print_ca(
    terminal: &mut Terminal<'_>,
    target: &Target,
    args: &SecretArgs,
) -> Result<Exit, CliError> {
    refuse_context(target, "aspen ca")?;
    let secrets = match &args.cluster_secret_file {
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

pub(super) fn print_token(
    terminal: &mut Terminal<'_>,
    target: &Target,
    args: &SecretArgs,
) -> Result<Exit, CliError> {
    refuse_context(target, "aspen token")?;
    let token = match &args.cluster_secret_file {
        Some(path) => read_secret(path)?.token(),
        None => LocalNode::find()?.token()?.expose().to_owned(),
    };
    terminal.result(&json!({ "token": token }), &token)?;
    Ok(Exit::Done)
}

fn refuse_context(target: &Target, command: &'static str) -> Result<(), ContextCommandError> {
    match target.typed_context.clone().filter(|name| name != NONE) {
        Some(name) => Err(ContextCommandError::LocalOnly { command, name }),
        None => Ok(()),
    }
}
