//! `aspen get`.

use std::ffi::OsString;

use aspen_backup::rows::Reading;
use aspen_model::KeyRange;

use crate::arguments::bytes;
use crate::arguments::source::StateArgs;
use crate::commands::prelude::*;
use crate::commands::reading::{no_such_key, of_same_state, open};
use crate::terminal::{encoded_kv, readable};
use crate::words::Words;

/// Print the value of one key; use range to list several
#[derive(Debug, Args)]
#[command(
    alias = "show",
    after_help = "Examples:\n  aspen get greeting\n  aspen get greeting --at 10m\n  aspen get greeting --backup monday.aspen"
)]
pub(crate) struct GetArgs {
    /// The key
    key: OsString,
    /// Which state is read.
    #[command(flatten)]
    state: StateArgs,
}

impl Run for GetArgs {
    fn row(&self) -> Row {
        let contact = Contact::unless_offline(self.state.offline.backup.is_some());
        Row::new(contact, Effect::Ordinary, Output::Data, Writing::Once)
    }

    async fn run(self, session: &Session, terminal: &mut Terminal<'_>) -> Result<Exit, Failure> {
        let client = &session.client;
        let key = bytes(self.key);
        let state = &self.state;
        let (mut rows, backup) =
            open(client, terminal, state, KeyRange::key(&key), Reading::default()).await?;
        let Some(kv) = rows.pop().await? else {
            let revision = rows.revision();
            if state.rev.is_none() && state.at.is_none() && backup.is_none() {
                return Err(no_such_key(&key));
            }
            let range = of_same_state(Words::of(&["aspen", "range"]), state, revision, backup);
            return Err(Failure::negative(
                "no_such_key",
                format!("there is no key {} at revision {revision}", readable(&key)),
                &format!("list the keys of that revision with `{range}`"),
            ));
        };
        if terminal.is_json() {
            terminal.json(&encoded_kv(&kv)?)?;
        } else {
            terminal.bare(&kv.value)?;
        }
        Ok(Exit::Done)
    }
}
