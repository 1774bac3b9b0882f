//! The shell's history file. Only its owner can read it. A line is not saved if a join ticket, a client's
//! token or a password argument is detected in it.

use std::path::{Path, PathBuf};

use aspen_access::CLIENT_TOKEN_PREFIX;
use aspen_transport::ticket::join::JoinTicket;
use rustyline::history::{FileHistory, History};

use crate::terminal::Terminal;

/// Maximum number of lines in the shell's history. That covers weeks of use, and keeps the file quick to read
/// at startup.
pub(super) const LINES_MAX_COUNT: usize = 1_000;

/// The path of the shell's history file. It is `None` if there is no home directory or a file access has
/// failed, and the history is then kept only in memory.
pub(super) struct HistoryFile(Option<PathBuf>);

impl HistoryFile {
    pub(super) fn load(history: &mut FileHistory, terminal: &mut Terminal<'_>) -> Self {
        let mut file = Self(aspen_client::state_home().map(|dir| dir.join("history")));
        file.access(terminal, |path| {
            let dir = path.parent().expect("the file is in a directory");
            aspen_client::home::create_private_dir(dir)?;
            if path.exists() { history.load(path) } else { Ok(()) }
        });
        file
    }

    /// Adds `text` to the history, unless it may contain a secret or a line of it begins with whitespace. The
    /// file is appended to at once, so that closing the terminal loses nothing. The line editor locks the
    /// file and sets its mode to 0600.
    pub(super) fn add(&mut self, history: &mut FileHistory, text: &str, terminal: &mut Terminal<'_>) {
        if !is_private(text) && history.add(text.trim_end_matches('\n')).unwrap_or(false) {
            self.access(terminal, |path| history.append(path));
        }
    }

    fn access(&mut self, terminal: &mut Terminal<'_>, access: impl FnOnce(&Path) -> rustyline::Result<()>) {
        if let Some(path) = &self.0
            && let Err(error) = access(path)
        {
            terminal.note(&format!("cannot save the history in {}: {error}", path.display()));
            self.0 = None;
        }
    }
}

fn is_private(text: &str) -> bool {
    text.lines().any(|line| line.starts_with(char::is_whitespace))
        || JoinTicket::hide_in(text) != text
        || text.contains(CLIENT_TOKEN_PREFIX)
        || text.lines().any(has_password)
}

/// Whether a typed line contains a password as an argument. `aspen` refuses such a command, but the line must
/// still stay out of the history.
fn has_password(line: &str) -> bool {
    let words: Vec<_> = line.split([' ', '=']).filter(|word| !word.is_empty()).collect();
    (0..words.len()).any(|at| match &words[at..] {
        ["--password" | "--new-user-password", ..] => true,
        ["user", "add" | "passwd", _, next, ..] if !next.starts_with("--") => true,
        ["--user", name, ..] | ["user", "add" | "passwd", name, ..] => name.contains(':'),
        _ => false,
    })
}
