//! The words of a command that a message suggests. They are quoted for the shell, so that they work when
//! pasted.

use std::ffi::{OsStr, OsString};
use std::iter;
use std::os::unix::ffi::OsStrExt;

use aspen_client::printable::needs_escape;
use aspen_store::suggest;
use clap::Parser;

/// A command's argument list. `Display` prints it with shell quoting.
#[derive(Clone, Default, derive_more::Display)]
#[display("{}", self.0.iter().map(quoted).collect::<Vec<_>>().join(" "))]
pub(crate) struct Words(Vec<OsString>);

impl Words {
    pub(crate) fn of(words: &[impl AsRef<OsStr>]) -> Self {
        Self::default().then(words)
    }

    /// Appends words as they are.
    pub(crate) fn then(mut self, words: &[impl AsRef<OsStr>]) -> Self {
        self.0.extend(words.iter().map(|word| word.as_ref().to_owned()));
        self
    }

    /// Appends the flag `name`, which takes no value, if `is_set` is true.
    pub(crate) fn switch(self, name: &str, is_set: bool) -> Self {
        if is_set { self.then(&[name]) } else { self }
    }

    /// Appends the flag `name` and its `value`. Appends nothing if `value` is `None`.
    pub(crate) fn flag(self, name: &str, value: Option<impl AsRef<OsStr>>) -> Self {
        let Some(value) = value else { return self };
        let flag = [OsStr::new(name), value.as_ref()];
        if looks_like_flag(flag[1]) { self.then(&[flag.join(OsStr::new("="))]) } else { self.then(&flag) }
    }

    /// Appends positional arguments, with `--` before them if any of them looks like a flag. The caller must
    /// therefore append no flags afterwards.
    pub(crate) fn operands(self, operands: &[impl AsRef<OsStr>]) -> Self {
        self.switch("--", operands.iter().any(|operand| looks_like_flag(operand.as_ref()))).then(operands)
    }

    pub(crate) fn as_slice(&self) -> &[OsString] {
        &self.0
    }

    /// Parses the words as the arguments of `aspen`.
    pub(crate) fn parse<P: Parser>(&self) -> Result<P, clap::Error> {
        P::try_parse_from(iter::once(OsString::from("aspen")).chain(self.0.iter().cloned()))
    }
}

pub(crate) fn looks_like_flag(word: &OsStr) -> bool {
    word.len() > 1 && word.as_bytes().starts_with(b"-")
}

/// Quotes a word for a shell. Returns a placeholder if a terminal cannot show the word unchanged.
pub(crate) fn quoted(word: impl AsRef<OsStr>) -> String {
    suggest::quoted(
        word.as_ref().to_str().filter(|text| !text.contains(needs_escape)).unwrap_or(suggest::PLACEHOLDER),
    )
}
