//! Makes the file private to which the standard output is redirected, before a secret is written to it.

use std::fs::{File, Permissions};
use std::io;
use std::os::fd::AsFd;
use std::os::unix::fs::{MetadataExt, PermissionsExt};

use crate::failure::Failure;

/// The bits of a mode that let the group or all other users read.
const READ_BY_OTHERS: u32 = 0o044;

/// Makes the standard output private if it is a file. Fails if other users can still read it.
pub(crate) fn protect() -> Result<(), Failure> {
    let file = io::stdout().as_fd().try_clone_to_owned().map(File::from).ok();
    let Some(file) = file.filter(|file| file.metadata().is_ok_and(|found| found.is_file())) else {
        return Ok(());
    };
    // The file may be another user's, or its file system may have no modes. The check below covers both.
    file.set_permissions(Permissions::from_mode(0o600)).ok();
    if file.metadata().is_ok_and(|found| found.mode() & READ_BY_OTHERS != 0) {
        return Err(Failure::bad_input(
            "the output is secret, and goes to a file that other users can read; the command was not run",
            "redirect the output to a file of your own. To write this file anyway, pipe the output through `cat`",
        ));
    }
    Ok(())
}
