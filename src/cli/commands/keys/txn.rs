//! `aspen txn`.

use std::path::{Path, PathBuf};

use aspen_model::json::{Encoding, KeyValueForm, OpResultForm, TxnForm, WriteReplyForm};
use aspen_model::response_op::Response;
use aspen_model::{Reply, code, limits};
use serde::Serialize;

use crate::commands::prelude::*;
use crate::terminal::{Encoded, Leased, readable};

const HELP: &str = r#"The transaction is JSON: the "txn" object of POST /write, described in docs/http-api.md.

Example, which creates a key only if it does not exist:
  echo '{
    "compare": [{"key": "id", "target": "version", "op": "equal", "number": 0}],
    "success": [{"put": {"key": "id", "value": "me"}}],
    "failure": [{"get": {"key": "id"}}]
  }' | aspen txn"#;

/// Run a transaction: compare keys, then atomically apply the success or the failure operations
#[derive(Debug, Args)]
#[command(after_help = HELP)]
pub(crate) struct TxnArgs {
    /// File with the transaction as JSON, or - for standard input
    #[arg(default_value = "-")]
    file: PathBuf,
    /// Decode the transaction's keys and values from base64
    #[arg(long)]
    base64: bool,
}

impl Run for TxnArgs {
    fn row(&self) -> Row {
        let hint = (self.file == Path::new("-")).then_some("type the transaction as JSON, then Ctrl-D");
        Row::new(Contact::LogsIn, Effect::Destroys, Output::Data, Writing::Once)
            .reading(Some(&self.file))
            .with_shell_hint(hint)
    }

    async fn run(self, session: &Session, terminal: &mut Terminal<'_>) -> Result<Exit, Failure> {
        let client = &session.client;
        let text = terminal.read_input(&self.file, limits::RequestLimits::CEILING.json_max_bytes())?;
        let form = parse(&text)?;
        let encoding = if self.base64 { Encoding::Base64 } else { Encoding::Utf8 };
        let txn = form.into_txn(encoding)?;
        let reply = client.txn(txn).await?;
        let printed = if terminal.is_json() {
            terminal
                .json(&Encoded::new(|encoding| WriteReplyForm::new(&reply, encoding).map(TxnOutput::from))?)
        } else {
            print_results(terminal, &reply)
        };
        if reply.succeeded() {
            return printed.map(|()| Exit::Done);
        }
        printed.and_then(|()| terminal.flush()).map_err(|failure| {
            failure.with_exit(Exit::NotFound).explained(|cause| {
                format!("the comparison failed, so only the operations under `failure` have run; {cause}")
            })
        })?;
        Ok(Exit::NotFound)
    }
}

fn parse(text: &[u8]) -> Result<TxnForm, Failure> {
    // Input that begins with a word is probably in the text format of `etcdctl txn`.
    let remedy = match text.trim_ascii_start().first() {
        Some(b'a'..=b'z') => "write the transaction as JSON, not in the text format of etcdctl",
        _ => "correct the JSON",
    };
    let advice = format!("{remedy}; `aspen txn --help` has an example");
    let invalid = |error| Failure::usage(code::BAD_JSON, format!("invalid transaction: {error}"), &advice);
    aspen_client::text::from_json(text).map_err(invalid)
}

/// The JSON output of `aspen txn`. It is a [`WriteReplyForm`] in which each leased key of a range result also
/// shows its lease ID in hexadecimal.
#[derive(Serialize)]
struct TxnOutput {
    revision: u64,
    succeeded: bool,
    results: Vec<ResultOutput>,
    replayed: bool,
}

#[derive(Serialize)]
#[serde(rename_all = "snake_case")]
enum ResultOutput {
    Range {
        kvs: Vec<Leased<KeyValueForm>>,
        more: bool,
    },
    #[serde(untagged)]
    Other(OpResultForm),
}

impl From<WriteReplyForm> for TxnOutput {
    fn from(WriteReplyForm { revision, succeeded, results, replayed, .. }: WriteReplyForm) -> Self {
        let leased = |kv @ KeyValueForm { lease, .. }: KeyValueForm| Leased::new(kv, lease);
        let results = results.into_iter().map(|result| match result {
            OpResultForm::Range { kvs, more } => {
                ResultOutput::Range { kvs: kvs.into_iter().map(leased).collect(), more }
            }
            other => ResultOutput::Other(other),
        });
        Self { revision, succeeded, results: results.collect(), replayed }
    }
}

fn print_results(terminal: &mut Terminal<'_>, reply: &Reply) -> Result<(), Failure> {
    let outcome = if reply.succeeded() { "succeeded" } else { "a comparison failed" };
    terminal.line(&format!("{outcome}; revision {}", reply.revision))?;
    for (number, response) in (1..).zip(reply.responses()) {
        match &response.response {
            Some(Response::ResponsePut(_)) => terminal.line(&format!("{number}. set"))?,
            Some(Response::ResponseDeleteRange(response)) => {
                terminal.line(&format!("{number}. deleted {}", response.deleted))?;
            }
            Some(Response::ResponseRange(range)) => {
                let more = if range.more { ", and there are more" } else { "" };
                terminal.line(&format!("{number}. found {}{more}", range.kvs.len()))?;
                for kv in &range.kvs {
                    terminal.line(&format!("   {}  {}", readable(&kv.key), terminal.listed(&kv.value)))?;
                }
            }
            // A nested transaction's result cannot occur here, because the JSON input cannot express a nested
            // transaction.
            Some(Response::ResponseTxn(_)) | None => {}
        }
    }
    Ok(())
}
