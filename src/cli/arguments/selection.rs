//! The flags that select what a restore, an undo or an import changes.

use std::ffi::OsString;

use aspen_backup::restore::Users;
use aspen_backup::selection::Selector;
use clap::Args;
use clap::builder::{PossibleValue, PossibleValuesParser, TypedValueParser};

/// The flags with which `aspen restore` and `aspen undo` select keys.
#[derive(Debug, Args)]
pub(crate) struct SelectorArgs {
    /// Change only the keys with this prefix; may be repeated
    #[arg(long, value_name = "PREFIX")]
    pub prefix: Vec<OsString>,
    /// Like --prefix, for exactly this key
    #[arg(long, value_name = "KEY")]
    pub key: Vec<OsString>,
    /// Like --prefix, for a pattern in which * matches any text, including /. A final / selects all keys
    /// below
    #[arg(long = "match", value_name = "PATTERN")]
    pub pattern: Vec<OsString>,
    /// Let --prefix change longer names too, such as config-test for the prefix config
    #[arg(long)]
    pub include_longer_names: bool,
}

impl SelectorArgs {
    pub(crate) fn selectors(&self) -> Vec<Selector> {
        let bytes = |text: &OsString| text.clone().into_encoded_bytes().into();
        let keys = self.key.iter().map(bytes).map(Selector::Key);
        let prefixes = self.prefix.iter().map(bytes).map(Selector::Prefix);
        keys.chain(prefixes).chain(self.pattern.iter().map(bytes).map(Selector::Pattern)).collect()
    }
}

/// Returns the parser of `--users`.
pub(crate) fn users_choice() -> impl TypedValueParser<Value = Users> {
    let choices = [
        PossibleValue::new("add")
            .help("Add those whose names are free, and enable authentication if the backup has it enabled"),
        PossibleValue::new("skip").help("Restore only keys and leases"),
    ];
    PossibleValuesParser::new(choices).map(|choice| if choice == "add" { Users::Add } else { Users::Skip })
}
