//! Shows what an import is doing: on a terminal as a bar, and in a log as an occasional line.

use std::cell::{Cell, RefCell};
use std::time::{Duration, Instant};

use bytesize::ByteSize;
use indicatif::ProgressBar;

use crate::progress::styled;

/// Minimum interval between progress lines while the import reads all of the source's keys, which can take
/// minutes. Such lines are printed only if there is no terminal for a progress bar.
const PASS_LINE_INTERVAL: Duration = Duration::from_secs(10);

/// Minimum interval between progress lines while the source's changes are mirrored, which may go on for days.
const MIRROR_LINE_INTERVAL: Duration = Duration::from_secs(60);

pub(super) struct Progress<'t> {
    print: &'t dyn Fn(&str),
    bar: RefCell<Option<ProgressBar>>,
    printed_at: Cell<Instant>,
}

impl<'t> Progress<'t> {
    pub(super) fn new(print: &'t dyn Fn(&str)) -> Self {
        Self { print, bar: RefCell::default(), printed_at: Cell::new(Instant::now()) }
    }

    /// Prints `text` as a line of its own, above the progress bar if one is shown.
    pub(super) fn note(&self, text: &str) {
        self.printed_at.set(Instant::now());
        match &*self.bar.borrow() {
            Some(bar) => bar.suspend(|| (self.print)(text)),
            None => (self.print)(text),
        }
    }

    /// Shows the progress of a pass that reads all of the source's keys: `keys` of `total_keys`, and `bytes`
    /// so far. `what` names the pass, such as "check" or "import".
    pub(super) fn pass(&self, what: &str, keys: u64, total_keys: u64, bytes: u64) {
        let text = format!("{what}: {keys} of {total_keys} keys, {}", ByteSize(bytes));
        let bar = self.show("{bar:24} {msg}, {eta} left", text, PASS_LINE_INTERVAL);
        bar.set_length(total_keys);
        bar.set_position(keys);
    }

    pub(super) fn mirrored(&self, revision: u64) {
        self.show("{msg}", format!("mirrored up to revision {revision}"), MIRROR_LINE_INTERVAL);
    }

    /// Removes the bar at the end of a phase.
    pub(super) fn clear(&self) {
        self.bar.take();
    }

    fn show(&self, template: &str, text: String, line_interval: Duration) -> ProgressBar {
        let new = || styled(ProgressBar::no_length(), "", template);
        let bar = self.bar.borrow_mut().get_or_insert_with(new).clone();
        if bar.is_hidden() && self.printed_at.get().elapsed() >= line_interval {
            self.note(&text);
        }
        bar.set_message(text);
        bar
    }
}
