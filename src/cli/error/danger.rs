//! The dangers at which a command stops before it acts. The advice for each names the choice that the user
//! has.

/// A wrong result, a loss or a leak that would probably follow if the command went on.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Danger {
    #[error("the input is empty, as after a failed command; nothing was changed")]
    EmptyInput,
    #[error("the prefix also matches longer names, such as {key}; nothing was changed")]
    LongerNames { key: String },
    #[error("no key has this prefix; nothing was exported")]
    EmptyExport,
    #[error("the export would overwrite or delete files, such as {}; nothing was changed", path.display())]
    FilesReplaced { path: std::path::PathBuf },
    #[error("the period ends before it starts")]
    ReversedPeriod,
    #[error("the output is secret, and goes to a file that other users can read; the command was not run")]
    ExposedOutput,
    #[error("the output of an encrypted backup would not be encrypted; nothing was written")]
    UnencryptedOutput,
    #[error(
        "the backup has authentication enabled, and this cluster has not, so any client could read the restored keys; nothing was changed"
    )]
    UnprotectedKeys,
    #[error("the value looks like a flag, but put has no such flag; nothing was changed")]
    FlagAsValue,
    #[error("the value is the name of a file with an @, and not its content; nothing was changed")]
    FileNameAsValue,
    #[error("--lease 0 means no lease, so the key would never expire; nothing was changed")]
    NoLease,
    #[error("a * in a prefix is no wildcard, and matches only itself; the command was not run")]
    StarInPrefix,
    #[error("a key that ends with / or * names exactly one key; the command was not run")]
    PrefixAsKey,
    #[error("the range holds no key, because --to is exclusive and does not sort after --from")]
    EmptyRange,
    #[error(
        "the name is empty, so this would wait for every key that begins with /; the command was not run"
    )]
    EmptyName,
}

impl Danger {
    pub(super) fn action(&self) -> &'static str {
        match self {
            Self::EmptyInput => "to store an empty value, add --allow-empty",
            Self::LongerNames { .. } => {
                "end the prefix with its separator, such as /. To change those keys too, add --include-longer-names"
            }
            Self::EmptyExport => "check the prefix. To export no keys, add --allow-empty",
            Self::FilesReplaced { .. } => {
                "check that the directory holds only these keys, and that git has its changes. Then add --replace"
            }
            Self::ReversedPeriod => "swap its start and its end",
            Self::ExposedOutput => {
                "redirect the output to a file of your own. To write this file anyway, pipe the output through `cat`"
            }
            Self::UnencryptedOutput => "encrypt it with --recipient, or add --unprotected",
            Self::UnprotectedKeys => "run `aspen auth enable` first, or add --unprotected",
            Self::FlagAsValue => "to store it as text, write -- before it",
            Self::FileNameAsValue => "use --file for the content. To store the name, write -- before it",
            Self::NoLease => "use --ttl to make the key expire, or leave out --lease",
            Self::StarInPrefix => "end the prefix before the *. If the keys contain a *, add --literal",
            Self::PrefixAsKey => {
                "for all keys below it, use --prefix without a *. If you mean this one key, add --literal"
            }
            Self::EmptyRange => "swap --from and --to. If you mean an empty range, add --literal",
            Self::EmptyName => "pass a name. If you mean the empty one, add --literal",
        }
    }
}
