//! `aspen backup --check` for chains: reads every file, and prints the times that each chain can restore.

use std::collections::BTreeMap;
use std::path::Path;

use aspen_store::backup::Position;
use bytesize::ByteSize;

use super::base::BaseReader;
use super::directory::{Directory, byte_bar};
use super::listing::Chain;
use super::name::stem;
use super::replay::{Replay, Target};
use crate::args::SourceArgs;
use crate::error::chain::{ChainError, Fault, describe, first, time};
use crate::error::{CliError, Exit};
use crate::output::Terminal;

/// Reports on all chains, and then fails with the fault of the newest broken one.
pub(in crate::backup) fn check(
    terminal: &mut Terminal<'_>,
    json: bool,
    path: &Path,
    args: &SourceArgs,
) -> Result<Exit, CliError> {
    let (mut directory, chains) = Directory::list(path, args)?;
    let (mut forms, mut failure, mut restorable) = (Vec::new(), None, BTreeMap::new());
    let mut printed = Ok(());
    for (index, chain) in chains.iter().enumerate() {
        let (last, fault) = match verify(&mut directory, chain) {
            Ok(replay) => (Some(replay.at), replay.passed_over),
            // Retention never deletes the newest chain.
            Err(_) if index + 1 < chains.len() && directory.is_expiring(chain)? => continue,
            Err(CliError::Chain(ChainError::Broken { fault, last })) => (last, Some(fault)),
            Err(error) => return Err(error),
        };
        let report =
            Report { name: directory.path(&stem(chain.id)).display().to_string(), chain, last, fault };
        if json {
            forms.push(report.form());
        } else {
            printed = printed.and_then(|()| terminal.line(&report.line()));
        }
        let of_cluster = restorable.entry(chain.id.cluster_id).or_default();
        *of_cluster = last.max(*of_cluster);
        let fault = report.fault.filter(|_| !chain.is_dispensable(&chains));
        failure = fault.map(|fault| ChainError::Broken { fault, last: *of_cluster }).or(failure);
    }
    if json {
        printed = terminal.json(&serde_json::json!({ "chains": forms }));
    }
    // A closed output must not hide a fault from the exit code.
    let printed = printed.and_then(|()| terminal.flush());
    failure.map_or(printed.map(|()| Exit::Done), |error| Err(error.into()))
}

fn verify(directory: &mut Directory, chain: &Chain) -> Result<Replay, CliError> {
    let bar = byte_bar("check", chain.base.map_or(0, |base| base.bytes));
    BaseReader::open(directory, chain, &bar)?.0.for_each(|_| Ok(()))?;
    drop(bar);
    Replay::run(directory, chain, Target::End, &mut |_, _| Ok(()))
}

struct Report<'c> {
    name: String,
    chain: &'c Chain,
    last: Option<Position>,
    fault: Option<Fault>,
}

impl Report<'_> {
    fn line(&self) -> String {
        let span = match self.last {
            Some(last) => {
                format!("it restores {} to {}", describe(first(self.chain.id.base)), describe(last))
            }
            None => "it cannot be restored".to_owned(),
        };
        match &self.fault {
            None => format!("{} is intact: {span}, {}", self.name, ByteSize(self.chain.bytes())),
            Some(Fault::NoBase { .. }) => format!("{} has no full backup: {span}", self.name),
            Some(fault) => format!("{} is broken: {span}; {fault}", self.name),
        }
    }

    fn form(&self) -> serde_json::Value {
        let id = self.chain.id;
        serde_json::json!({
            "chain": self.name,
            "cluster_id": id.cluster_id.to_string(),
            "first_revision": id.base.revision,
            "first_time": time(first(id.base).time_ms),
            "last_revision": self.last.map(|last| last.revision),
            "last_time": self.last.map(|last| time(last.time_ms)),
            "bytes": self.chain.bytes(),
            "fault": self.fault.as_ref().map(Fault::to_string),
        })
    }
}
