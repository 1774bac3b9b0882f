//! `aspen audit`.

use aspen_backup::moment::time_of;
use aspen_model::json::AuditRecordForm;

use crate::commands::prelude::*;

/// Show the audit log: changes to members, tickets, clients, users and roles, backups and restores
#[derive(Debug, Args)]
pub(crate) struct AuditArgs {
    /// Number of most recent records to show; the cluster keeps 10000
    #[arg(long, value_name = "COUNT", default_value_t = 100)]
    limit: usize,
}

impl Run for AuditArgs {
    fn row(&self) -> Row {
        Row::new(Contact::LogsIn, Effect::Ordinary, Output::Data, Writing::Once)
    }

    async fn run(self, session: &Session, terminal: &mut Terminal<'_>) -> Result<Exit, Failure> {
        let log = session.client.admin().audit(self.limit).await?;
        if terminal.is_json() {
            return terminal.json(&log).map(|()| Exit::Done);
        }
        if !log.is_current {
            terminal.note("the node has no quorum, so the newest records may be missing");
        }
        let row = |AuditRecordForm { at_ms, node_id, user, action, detail, outcome, .. }| {
            vec![time_of(at_ms), node_id.to_string(), user, action, detail, outcome]
        };
        terminal.table(
            &["TIME", "NODE", "USER", "ACTION", "DETAIL", "OUTCOME"],
            log.records.into_iter().map(row),
        )?;
        Ok(Exit::Done)
    }
}
