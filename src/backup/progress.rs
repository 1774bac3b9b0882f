//! Progress bars and notes for long operations.

use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};

/// A callback that receives warnings and remarks for the operator.
pub type Notes<'n> = &'n mut dyn FnMut(&str);

/// Returns a progress bar that counts keys. The caller sets the total once it is known.
pub fn key_bar(what: &'static str) -> ProgressBar {
    styled(ProgressBar::new(0), what, "{prefix:8} {bar:40} {pos} of {len} keys, {eta} left")
}

/// Returns a progress bar that counts up to `bytes`.
pub(crate) fn byte_bar(what: &'static str, bytes: u64) -> ProgressBar {
    styled(ProgressBar::new(bytes), what, "{prefix:8} {bar:40} {bytes} of {total_bytes}, {eta} left")
}

/// Returns a progress display that counts the keys read, for use when their total is unknown.
pub(crate) fn key_counter(what: &'static str) -> ProgressBar {
    styled(ProgressBar::no_length(), what, "{prefix:8} {pos} keys read in {elapsed}")
}

/// Shows `bar` on the standard error, if that is a terminal. It disappears when it is dropped.
pub(crate) fn styled(bar: ProgressBar, what: &'static str, template: &str) -> ProgressBar {
    let style = ProgressStyle::with_template(template).expect("the template is valid");
    bar.with_style(style).with_prefix(what).with_finish(ProgressFinish::AndClear)
}
