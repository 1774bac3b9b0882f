//! `aspen elect`: campaigns in an election, and stays leader until the command is interrupted or loses the
//! leadership.

use std::ffi::OsString;

use super::claim::{Claim, lost, refuse_empty_name, release};
use crate::arguments::bytes;
use crate::arguments::duration::lock_ttl_s;
use crate::commands::prelude::*;
use crate::terminal::readable;
use crate::terminal::signals::Signals;

/// Campaign in an election, print the leader key once elected, and stay leader until interrupted
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  aspen elect scheduler berlin:8080")]
pub(crate) struct ElectArgs {
    /// The name of the election
    name: OsString,
    /// The value to publish as leader, such as this machine's address
    value: OsString,
    /// TTL of the campaign's lease: leadership expires after this time if this machine fails
    #[arg(long, value_name = "TIME", default_value_t = 10, value_parser = lock_ttl_s)]
    ttl: u64,
}

impl Run for ElectArgs {
    fn row(&self) -> Row {
        Row::new(Contact::LogsIn, Effect::Ordinary, Output::NewId, Writing::Incidental)
    }

    fn refuse_mistakes(&self) -> Result<(), Failure> {
        refuse_empty_name(&self.name)
    }

    async fn run(self, session: &Session, terminal: &mut Terminal<'_>) -> Result<Exit, Failure> {
        let client = &session.client;
        let name = bytes(self.name);
        let mut signals = Signals::catch()?;
        let claim = Claim {
            name: name.clone(),
            value: bytes(self.value),
            ttl_s: self.ttl,
            wait: None,
            conflict_exit_code: 1,
        };
        let mut guard = match claim.acquire(client, terminal, &mut signals).await? {
            Ok(guard) => guard,
            Err(signalled) => return Ok(signalled),
        };
        terminal.result(
            &serde_json::json!({ "key": readable(&guard.key), "revision": guard.created }),
            &readable(&guard.key),
        )?;
        terminal.flush()?;
        tokio::select! {
            source = guard.lost() => return Err(lost(&name, &source)),
            _ = signals.next() => {}
        }
        if release(client, guard, &mut signals).await.transpose()?.is_none() {
            terminal.note(&format!("could not resign; the leadership expires within {} s", self.ttl));
            return Ok(Exit::Unavailable);
        }
        Ok(Exit::Done)
    }
}
