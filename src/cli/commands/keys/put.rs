//! `aspen put`.

use std::env;
use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use aspen_client::txn::{self, Txn};
use aspen_model::json::{Encoding, WriteReplyForm};
use aspen_model::limits;

use crate::arguments::duration::lock_ttl_s;
use crate::arguments::lease_id::{explain_id, hexadecimal};
use crate::arguments::{bytes, home_path};
use crate::commands::prelude::*;
use crate::terminal::{Leased, readable};

/// Set the value of a key
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  aspen put greeting hello\n  aspen put cert --file cert.pem\n  aspen put owner ann --if-absent --ttl 10m"
)]
pub(crate) struct PutArgs {
    /// The key
    key: OsString,
    /// The value, or - to read it from standard input
    #[arg(allow_hyphen_values = true, required_unless_present = "file")]
    value: Option<OsString>,
    /// Store the bytes of this file as the value
    #[arg(long, value_name = "FILE", conflicts_with = "value", value_parser = home_path())]
    file: Option<PathBuf>,
    /// Store the input even if it is empty
    #[arg(long)]
    allow_empty: bool,
    /// Delete the key after this time, by attaching it to a new lease
    #[arg(long, value_name = "TIME", conflicts_with = "lease", value_parser = lock_ttl_s)]
    ttl: Option<u64>,
    /// Only create the key; if it exists, change nothing and exit with 1
    #[arg(long)]
    if_absent: bool,
    /// Attach the key to this lease (hexadecimal ID); the key is deleted when the lease expires
    #[arg(long, value_name = "ID", value_parser = hexadecimal)]
    lease: Option<u64>,
}

impl Run for PutArgs {
    fn row(&self) -> Row {
        let stdin = self.value.as_ref().filter(|value| *value == "-").map(Path::new);
        let row = Row::new(Contact::LogsIn, Effect::Ordinary, Output::Data, Writing::Once);
        row.reading(self.file.as_deref().or(stdin))
            .with_shell_hint(stdin.map(|_| "type the value, then Ctrl-D"))
    }

    fn refuse_mistakes(&self) -> Result<(), Failure> {
        if self.lease == Some(0) {
            return Err(Failure::bad_input(
                "--lease 0 means no lease, so the key would never expire; nothing was changed",
                "use --ttl to make the key expire, or leave out --lease",
            ));
        }
        // A value after `--` is meant literally, so it is no mistake. The raw arguments are searched, because
        // clap does not report whether it has seen `--`.
        let Some(value) = self.value.as_ref().filter(|_| env::args_os().all(|word| word != "--")) else {
            return Ok(());
        };
        match value.as_bytes() {
            [b'-', b'-', letter, ..] | [b'-', letter, ..] if letter.is_ascii_alphabetic() => {
                Err(Failure::bad_input(
                    "the value looks like a flag, but put has no such flag; nothing was changed",
                    "to store it as text, write -- before it",
                ))
            }
            [b'@', path @ ..] if Path::new(OsStr::from_bytes(path)).is_file() => Err(Failure::bad_input(
                "the value is the name of a file with an @, and not its content; nothing was changed",
                "use --file for the content. To store the name, write -- before it",
            )),
            _ => Ok(()),
        }
    }

    async fn run(self, session: &Session, terminal: &mut Terminal<'_>) -> Result<Exit, Failure> {
        let client = &session.client;
        let key = bytes(self.key);
        let value = match self.value {
            Some(value) if value != "-" => value.into_encoded_bytes(),
            _ => {
                let path = self.file.as_deref().unwrap_or(Path::new("-"));
                let value = terminal.read_input(path, limits::REQUEST_CEILING_BYTES)?;
                if value.is_empty() && !self.allow_empty {
                    return Err(Failure::bad_input(
                        "the input is empty, as after a failed command; nothing was changed",
                        "to store an empty value, add --allow-empty",
                    ));
                }
                value
            }
        };
        let compare = Vec::from_iter(self.if_absent.then(|| txn::is_absent(&key)));
        let given = self.lease.unwrap_or(0);
        let (reply, granted) = if let Some(ttl_s) = self.ttl {
            let (reply, granted) = client.put_with_ttl_if(compare, &key, value, ttl_s).await?;
            (reply, Some(granted))
        } else {
            let txn = Txn::new().when(compare).then([txn::put_with_lease(&key, value, given)]);
            (client.txn(txn).await.map_err(|error| explain_id(error, given))?, None)
        };
        if !reply.succeeded() {
            return Err(Failure::negative(
                "key_exists",
                format!("the key {} already exists; nothing was changed", readable(&key)),
                "to overwrite it, leave out --if-absent",
            ));
        }
        let lease = granted.map_or(given, |granted| granted.lease);
        let expiry = granted
            .map_or_default(|granted| format!("; it expires in {} s with lease {lease:x}", granted.ttl_s));
        let json = Leased::new(WriteReplyForm::new(&reply, Encoding::Utf8)?, lease);
        terminal.result(&json, &format!("set at revision {}{expiry}", reply.revision))?;
        Ok(Exit::Done)
    }
}
