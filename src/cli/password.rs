//! Reads passwords from a file, an environment variable or a terminal prompt. A password is never accepted as
//! a command-line argument.

use std::env;
use std::fs::File;
use std::io::{self, IsTerminal, Read, Write};
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};

use aspen_access::declared::{self, Password};
use aspen_client::environment::{PasswordFileError, USER};
use aspen_client::{printable, text};
use nix::sys::termios::{LocalFlags, SetArg, SpecialCharacterIndices, tcgetattr, tcsetattr};

use crate::args::{AccountArgs, PutArgs};
use crate::error::CliError;
use crate::error::password::PasswordError;
use crate::host;
use crate::kv::read_input;
use crate::output::Terminal;
use crate::target::Target;

/// The environment variable through which the interactive `aspen` shell passes the user's password to the
/// commands that it runs. Those commands remove it from the environment of any program that they start.
pub(super) const SHELL_VARIABLE: &str = "ASPEN_SHELL_PASSWORD";

/// Longest line that a Linux terminal delivers.
const TYPED_LINE_BYTES: usize = 4096;

/// Returns the user name and password to log in with, or `None` if no user was named. The password comes from
/// a file, an environment variable or a prompt, in that order.
pub(super) fn of_user(target: &Target) -> Result<Option<(String, String)>, CliError> {
    let environment = host::environment();
    let user = match target.user.clone() {
        Some(user) if user.contains(':') && !is_supplied(target) => {
            return Err(PasswordError::InArgument.into());
        }
        Some(user) => user,
        None if target.password_file.is_some() => return Err(PasswordError::NoUser.into()),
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
        let tty = open_terminal().ok_or_else(|| PasswordError::Missing { user: user.clone() })?;
        ask(&tty, &format!("Password of {user}: "))?
    };
    Ok(Some((user, password)))
}

/// Returns a warning if `ASPEN_USER` is ignored because a token file is given. The user should know, because
/// the token may have more permissions than `ASPEN_USER` has.
pub(super) fn ignored_user_warning(target: &Target) -> Option<&'static str> {
    let is_ignored = target.user.is_none()
        && !target.ignored_variables.contains(&USER)
        && target.token_file.is_some()
        && host::environment().user(None).is_some();
    is_ignored.then_some(
        "ASPEN_USER is ignored, and the command has the permissions of the token in --token-file or ASPEN_TOKEN_FILE. To log in instead, pass --user NAME",
    )
}

fn file_of(target: &Target) -> Option<PathBuf> {
    target.password_file.clone().or_else(|| host::environment().password_file())
}

/// Refuses a put that would read its value from the same pipe as the password. Reading the password empties
/// the pipe, so the put would store an empty value.
pub(super) fn refuse_shared_pipe(target: &Target, put: &PutArgs) -> Result<(), PasswordError> {
    let pipe_at = |path: &Path| {
        let file = std::fs::metadata(if path == "-" { Path::new("/dev/stdin") } else { path }).ok()?;
        file.file_type().is_fifo().then(|| (file.dev(), file.ino()))
    };
    let source = put.file.as_deref().or(put.value.as_ref().filter(|value| *value == "-").map(Path::new));
    match source.and_then(pipe_at).zip(file_of(target).as_deref().and_then(pipe_at)) {
        Some((value, password)) if value == password && target.login.is_some() => {
            Err(PasswordError::SharedPipe)
        }
        _ => Ok(()),
    }
}

/// Whether the password is supplied by a file or an environment variable. If it is not, the caller treats a
/// colon in the user's name as etcdctl's `NAME:PASSWORD`.
fn is_supplied(target: &Target) -> bool {
    let is_in_variable = matches!(host::environment().password(None), Ok(Some(_)));
    file_of(target).is_some() || is_in_variable || variable(SHELL_VARIABLE).is_some()
}

/// Reads a user's new password from a file, the standard input or the terminal.
pub(super) fn new(terminal: &mut Terminal<'_>, account: &AccountArgs) -> Result<Password, CliError> {
    if (account.name.contains(':') && account.new_password_file.is_none()) || !account.misplaced.is_empty() {
        return Err(PasswordError::InArgument.into());
    }
    let password = match &account.new_password_file {
        Some(path) if path != Path::new("-") => host::environment().read_password(path)?,
        Some(stdin) if !io::stdin().is_terminal() => {
            line_of(&read_input(stdin, terminal, TYPED_LINE_BYTES)?)?
        }
        _ => {
            let tty = open_terminal().ok_or(PasswordError::NewMissing)?;
            let password = ask(&tty, &format!("New password of {}: ", account.name))?;
            if ask(&tty, "Repeat it: ")? != password {
                return Err(PasswordError::Mismatch.into());
            }
            password
        }
    };
    if text::is_quoted(&password) {
        terminal.note("warning: the password is in quotes, which are part of it");
    }
    if password.starts_with('#') {
        terminal.note("warning: the password begins with '#'. In a password file, such a line can be read as a comment, so log in at the prompt or with ASPEN_PASSWORD");
    }
    if text::lines(&password).ne([password.as_str()]) {
        terminal.note("warning: the password begins or ends with white space. A password file is read without that, so log in at the prompt or with ASPEN_PASSWORD");
    }
    Ok(Password::new(&password).map_err(PasswordError::from)?)
}

fn variable(name: &str) -> Option<String> {
    env::var(name).ok().filter(|value| !value.is_empty() && !host::is_lending())
}

impl From<PasswordFileError> for CliError {
    fn from(error: PasswordFileError) -> Self {
        match error {
            PasswordFileError::File(error) => error.into(),
            PasswordFileError::NotOneLine => {
                PasswordError::Invalid(declared::PasswordError::NotOneLine).into()
            }
        }
    }
}

fn line_of(bytes: &[u8]) -> Result<String, PasswordError> {
    match text::decode(bytes).map_err(io::Error::other)?.trim_end_matches(['\r', '\n']) {
        "" => Err(PasswordError::Empty),
        line => Ok(line.to_owned()),
    }
}

/// Opens `/dev/tty` for a password prompt. The prompt cannot use the standard input, which may carry the
/// command's data. Returns `None` if neither the standard input nor the standard error is a terminal.
fn open_terminal() -> Option<File> {
    let is_attended = io::stdin().is_terminal() || io::stderr().is_terminal();
    is_attended.then(|| File::options().read(true).write(true).open("/dev/tty").ok())?
}

fn ask(tty: &File, prompt: &str) -> Result<String, PasswordError> {
    line_of(&read_without_echo(tty, &printable::line(prompt))?)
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
