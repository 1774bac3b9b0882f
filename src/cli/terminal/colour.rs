//! Colours for terminal output. Output to a pipe or a file, and JSON output, is never coloured. No
//! information is conveyed by colour alone.

use std::borrow::Cow;
use std::env;
use std::io::{self, IsTerminal};

use anstyle::{AnsiColor, Style};

pub(crate) const STRONG: Style = Style::new().bold();
pub(crate) const FAINT: Style = Style::new().dimmed();
pub(crate) const GOOD: Style = AnsiColor::Green.on_default();
pub(crate) const BAD: Style = AnsiColor::Red.on_default();
const WARNING: Style = AnsiColor::Yellow.on_default();
const LEADER: Style = AnsiColor::Cyan.on_default();

/// Which of the output streams show colours. By default, neither does.
#[derive(Clone, Copy, Debug, Default)]
pub struct Colours {
    stdout: bool,
    stderr: bool,
    /// Whether the streams carry JSON, which has no colours.
    pub(crate) is_json: bool,
}

impl Colours {
    pub(crate) const OF_JSON: Self = Self { stdout: false, stderr: false, is_json: true };

    /// Enables colours for each output stream of this process that is a terminal, unless `NO_COLOR` or `TERM`
    /// disables them.
    pub fn detect() -> Self {
        let wanted = env::var_os("NO_COLOR").is_none_or(|value| value.is_empty())
            && env::var_os("TERM").is_some_and(|term| term != "dumb");
        let (stdout, stderr) = (wanted && io::stdout().is_terminal(), wanted && io::stderr().is_terminal());
        Self { stdout, stderr, is_json: false }
    }

    /// Styles text if the standard output shows colours.
    pub(crate) fn out(self, style: Style, text: &str) -> String {
        paint(if self.stdout { style } else { Style::new() }, text)
    }

    /// Styles text if the standard error shows colours.
    pub(crate) fn err(self, style: Style, text: &str) -> String {
        paint(if self.stderr { style } else { Style::new() }, text)
    }

    /// Colours a cell of a table if its column has roles or states.
    pub(crate) fn cell<'c>(self, column: &str, cell: &'c str) -> Cow<'c, str> {
        match column {
            "ROLE" | "STATE" | "DISK" => self.out(state(cell).0, cell).into(),
            _ => cell.into(),
        }
    }
}

/// Chooses the colour for the name of a role, a node state or a disk state, such as `leader` or `slow`.
/// Returns the colour and the unchanged name.
pub(crate) fn state(state: &str) -> (Style, &str) {
    let style = match state {
        "follower" | "-" => Style::new(),
        "leader" => LEADER,
        "serving" | "healthy" => GOOD,
        "candidate" | "learner" | "waiting_for_init" | "recovering" | "stopping" | "slow" => WARNING,
        _ => BAD,
    };
    (style, state)
}

fn paint(style: Style, text: &str) -> String {
    format!("{style}{text}{style:#}")
}
