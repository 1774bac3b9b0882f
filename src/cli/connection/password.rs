//! Reads passwords from a file, an environment variable or a terminal prompt. A password is never accepted as
//! a command-line argument.

use std::env;
use std::fs::File;
use std::io::{self, IsTerminal, Read, Write};
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};

use aspen_client::environment::USER;
use aspen_client::{printable, text};
use nix::sys::termios::{LocalFlags, SetArg, SpecialCharacterIndices, tcgetattr, tcsetattr};

use crate::connection::Target;
use crate::failure::Failure;
use crate::host;

/// The environment variable through which the interactive `aspen` shell passes the user's password to the
/// commands that it runs. Those commands remove it from the environment of any program that they start.
pub(crate) const SHELL_VARIABLE: &str = "ASPEN_SHELL_PASSWORD";

/// Longest line that a Linux terminal delivers.
pub(crate) const TYPED_LINE_BYTES: usize = 4096;

const SUPPLY_ADVICE: &str = "pass --password-file FILE, or set ASPEN_PASSWORD";
pub(crate) const REPEAT_ADVICE: &str = "repeat the command with a password of one line";

/// Returns the user name and password to log in with, or `None` if no user was named. The password comes from
/// a file, an environment variable or a prompt, in that order.
pub(crate) fn of_user(target: &Target) -> Result<Option<(String, String)>, Failure> {
    let environment = host::environment();
    let user = match target.user.clone() {
        Some(user) if user.contains(':') && !is_supplied(target) => {
            return Err(in_argument());
        }
        Some(user) => user,
        None if target.password_file.is_some() => return Err(without_user()),
        None => return Ok(None),
    };
    // Skip a password file that is not a regular file if `SHELL_VARIABLE` is set. Such a file is a pipe that
    // the interactive shell has already read, and the shell passes the password in that variable.
    let is_readable = |path: &PathBuf| path.is_file() || variable(SHELL_VARIABLE).is_none();
    let file = file_of(target).filter(is_readable);
    let supplied = match variable(SHELL_VARIABLE) {
        Some(password) if file.is_none() => Some(password),
        _ => environment.password(file.as_deref())?,
    };
    let password = if let Some(password) = supplied {
        password
    } else {
        let tty = open_terminal().ok_or_else(|| {
            Failure::bad_input(
                format!("the password of user '{user}' is needed, and there is no terminal to ask for it"),
                SUPPLY_ADVICE,
            )
        })?;
        ask(&tty, &format!("Password of {user}: "))?
    };
    Ok(Some((user, password)))
}

/// Returns a warning if `ASPEN_USER` is ignored because a token file is given. The user should know, because
/// the token may have more permissions than `ASPEN_USER` has.
pub(crate) fn ignored_user_warning(target: &Target) -> Option<&'static str> {
    let is_ignored = target.user.is_none()
        && !target.ignored_variables.contains(&USER)
        && target.token_file.is_some()
        && host::environment().text(USER).is_some();
    is_ignored.then_some(
        "ASPEN_USER is ignored, and the command has the permissions of the token in --token-file or ASPEN_TOKEN_FILE. To log in instead, pass --user NAME",
    )
}

/// The file with the password of the user who logs in, if there is one.
fn file_of(target: &Target) -> Option<PathBuf> {
    target.password_file.clone().or_else(|| host::environment().password_file())
}

/// A pipe, by its device and its inode.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Pipe(u64, u64);

impl Pipe {
    /// Returns the pipe at `path`, which is `-` for the standard input, or `None` if there is none.
    pub(crate) fn at(path: &Path) -> Option<Self> {
        let file = std::fs::metadata(if path == "-" { Path::new("/dev/stdin") } else { path }).ok()?;
        file.file_type().is_fifo().then(|| Self(file.dev(), file.ino()))
    }
}

/// Refuses a command whose `input` comes from the same pipe as the password. Reading the password has emptied
/// that pipe.
pub(crate) fn refuse_shared_pipe(target: &Target, input: Option<Pipe>) -> Result<(), Failure> {
    if target.login.is_some() && input.is_some() && input == file_of(target).as_deref().and_then(Pipe::at) {
        let message = "the password and the value cannot come from the same pipe; nothing was changed";
        return Err(Failure::bad_input(message, SUPPLY_ADVICE));
    }
    Ok(())
}

/// Whether the password is supplied by a file or an environment variable. If it is not, the caller treats a
/// colon in the user's name as etcdctl's `NAME:PASSWORD`.
fn is_supplied(target: &Target) -> bool {
    let is_in_variable = matches!(host::environment().password(None), Ok(Some(_)));
    file_of(target).is_some() || is_in_variable || variable(SHELL_VARIABLE).is_some()
}

fn variable(name: &str) -> Option<String> {
    env::var(name).ok().filter(|value| !value.is_empty() && !host::is_lending())
}

/// Returns the password in a line that was typed or piped.
pub(crate) fn line_of(bytes: &[u8]) -> Result<String, Failure> {
    match text::decode(bytes).map_err(unreadable)?.trim_end_matches(['\r', '\n']) {
        "" => Err(Failure::bad_input("no password was entered; nothing was changed", REPEAT_ADVICE)),
        line => Ok(line.to_owned()),
    }
}

fn unreadable(error: impl std::fmt::Display) -> Failure {
    Failure::bad_input(format!("cannot read the password: {error}"), REPEAT_ADVICE)
}

/// The failure if a password seems to be on the command line. It does not repeat the argument.
pub(crate) fn in_argument() -> Failure {
    Failure::bad_input(
        "a password does not belong beside the user's name, where the process list and the shell's history show it",
        "pass only the name, and type the password when asked. Scripts log in with --password-file or ASPEN_PASSWORD, and set a password with --new-password-file. With these, a name may contain a colon",
    )
}

pub(crate) fn without_user() -> Failure {
    Failure::bad_input(
        "--password-file is the password of --user, but no user was given",
        "add --user NAME to log in, or use --new-password-file to set a password",
    )
}

/// Opens `/dev/tty` for a password prompt. The prompt cannot use the standard input, which may carry the
/// command's data. Returns `None` if neither the standard input nor the standard error is a terminal.
pub(crate) fn open_terminal() -> Option<File> {
    let is_attended = io::stdin().is_terminal() || io::stderr().is_terminal();
    is_attended.then(|| File::options().read(true).write(true).open("/dev/tty").ok())?
}

pub(crate) fn ask(tty: &File, prompt: &str) -> Result<String, Failure> {
    line_of(&read_without_echo(tty, &printable::line(prompt)).map_err(unreadable)?)
}

/// Reads a line without echo. The result is empty after Ctrl-C or Ctrl-D.
fn read_without_echo(mut tty: &File, prompt: &str) -> io::Result<Vec<u8>> {
    let usual = tcgetattr(tty)?;
    let mut without_echo = usual.clone();
    // Turn off the echo, and make Ctrl-C end the line instead of killing the process. A killed process would
    // leave the terminal's echo off.
    without_echo.local_flags.remove(LocalFlags::ECHO | LocalFlags::ISIG);
    without_echo.local_flags.insert(LocalFlags::ICANON);
    without_echo.control_chars[SpecialCharacterIndices::VEOL as usize] =
        usual.control_chars[SpecialCharacterIndices::VINTR as usize];
    tcsetattr(tty, SetArg::TCSANOW, &without_echo)?;
    let mut line = vec![0; TYPED_LINE_BYTES];
    let length = tty.write_all(prompt.as_bytes()).and_then(|()| tty.read(&mut line));
    tcsetattr(tty, SetArg::TCSANOW, &usual)?;
    tty.write_all(b"\n")?;
    line.truncate(length?);
    Ok(if line.ends_with(b"\n") { line } else { Vec::new() })
}
