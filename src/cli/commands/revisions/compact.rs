//! `aspen compact`.

use aspen_model::json::{Encoding, WriteReplyForm};
use aspen_model::{Revision, signed};
use serde::Serialize;

use crate::commands::prelude::*;

/// Compact the history: discard all revisions before the given one
#[derive(Debug, Args)]
pub(crate) struct CompactArgs {
    /// The oldest revision to keep
    #[arg(value_name = "REVISION")]
    revision: u64,
}

#[derive(Serialize)]
struct Compacted {
    #[serde(flatten)]
    reply: WriteReplyForm,
    compacted_revision: u64,
}

impl Run for CompactArgs {
    fn row(&self) -> Row {
        Row::new(Contact::LogsIn, Effect::Destroys, Output::Data, Writing::Once)
    }

    async fn run(self, session: &Session, terminal: &mut Terminal<'_>) -> Result<Exit, Failure> {
        let revision = self.revision;
        let reply = session.client.compact(Revision::from(signed(revision))).await?;
        let compacted =
            Compacted { reply: WriteReplyForm::new(&reply, Encoding::Utf8)?, compacted_revision: revision };
        terminal.result(&compacted, &format!("compacted the history before revision {revision}"))?;
        Ok(Exit::Done)
    }
}
