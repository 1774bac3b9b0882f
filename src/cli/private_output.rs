//! Makes the file private to which the standard output is redirected, before a secret is written to it.

use std::fs::{File, Permissions};
use std::io;
use std::os::fd::AsFd;
use std::os::unix::fs::{MetadataExt, PermissionsExt};

use crate::args::{ClientCommand, Command, TicketCommand};
use crate::error::danger::Danger;

/// The bits of a mode that let the group or all other users read.
const READ_BY_OTHERS: u32 = 0o044;

/// Protects the output of `command` if it is secret. Returns the danger if other users can still read it.
pub(crate) fn protect(command: &Command) -> Option<Danger> {
    if !prints_secret(command) {
        return None;
    }
    let file = File::from(io::stdout().as_fd().try_clone_to_owned().ok()?);
    file.metadata().ok().filter(|found| found.is_file())?;
    // The file may be another user's, or its file system may have no modes. The check below covers both.
    file.set_permissions(Permissions::from_mode(0o600)).ok();
    (file.metadata().ok()?.mode() & READ_BY_OTHERS != 0).then_some(Danger::ExposedOutput)
}

/// Whether the standard output gets a credential, or a copy of the cluster's data.
fn prints_secret(command: &Command) -> bool {
    match command {
        Command::Token(_) => true,
        Command::Export(args) => args.dir.is_none(),
        Command::Ticket { command } => matches!(command, Some(TicketCommand::New { .. })),
        Command::Client(ClientCommand::Add(args)) => args.out.is_none(),
        Command::Backup(args) => args.file.as_os_str() == "-" && !(args.check || args.list || args.follow),
        _ => false,
    }
}
