//! What long work shows while it runs.

use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};

/// Takes warnings and remarks for the operator.
pub type Notes<'n> = &'n mut dyn FnMut(&str);

/// A bar of keys on the standard error, if a person looks at it. It goes when this is dropped.
pub struct KeyBar(ProgressBar);

impl KeyBar {
    pub fn new(what: &'static str) -> Self {
        let style = ProgressStyle::with_template("{prefix:8} {bar:40} {pos} of {len} keys, {eta} left");
        let bar = ProgressBar::new(0).with_style(style.expect("the template is valid")).with_prefix(what);
        Self(bar)
    }

    pub fn begin(&self, keys: u64) {
        self.0.set_length(keys);
    }

    pub fn advance(&self, keys: u64) {
        self.0.inc(keys);
    }
}

impl Drop for KeyBar {
    fn drop(&mut self) {
        self.0.finish_and_clear();
    }
}

/// A bar of bytes on the standard error, if that is a terminal. It disappears when it is dropped.
pub(crate) fn byte_bar(what: &'static str, bytes: u64) -> ProgressBar {
    let style = ProgressStyle::with_template("{prefix:8} {bar:40} {bytes} of {total_bytes}, {eta} left");
    let bar = ProgressBar::new(bytes).with_style(style.expect("the template is valid"));
    bar.with_prefix(what).with_finish(ProgressFinish::AndClear)
}

/// The same for an unknown number of keys.
pub(crate) fn key_counter(what: &'static str) -> ProgressBar {
    let style = ProgressStyle::with_template("{prefix:8} {pos} keys read in {elapsed}");
    let bar = ProgressBar::no_length().with_style(style.expect("the template is valid"));
    bar.with_prefix(what).with_finish(ProgressFinish::AndClear)
}
