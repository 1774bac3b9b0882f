//! Why the keys differ from an import's files when it ends. All of these exit with 1.

use aspen_model::key_count;

#[derive(Debug, thiserror::Error)]
pub(crate) enum ImportError {
    #[error("the cluster differs from the file in {}", key_count(*count))]
    Drift { count: u64 },
    #[error("the import has left {} with another value than its file has", key_count(*count))]
    Unapplied { count: u64 },
    #[error(
        "the plan was made for other files, another prefix, other flags or another cluster; nothing was changed"
    )]
    OtherPlan,
    #[error("the key {key} was written after the plan was made, and is kept; {}", if *has_written { "the other changes were made" } else { "nothing was changed" })]
    WrittenSincePlan { key: String, has_written: bool },
    #[error("the key {key} was deleted after the plan was made; nothing was changed")]
    DeletedSincePlan { key: String },
    #[error(
        "a key of the files was deleted after the plan was made, and the history does not show which; nothing was changed"
    )]
    UnknownDeletion,
}

impl ImportError {
    pub(super) fn code_and_action(&self) -> (&'static str, &'static str) {
        match self {
            Self::Drift { .. } => (
                "drift",
                "import the file with --replace, or export the prefix again. An import changes no key that has a lease",
            ),
            Self::Unapplied { .. } => (
                "drift",
                "add --overwrite to write those values, or --missing-only to keep them. An import changes no key that has a lease",
            ),
            Self::OtherPlan => (
                "other_plan",
                "run the same command with --dry-run in place of --plan, and review the new plan",
            ),
            Self::WrittenSincePlan { .. } | Self::DeletedSincePlan { .. } | Self::UnknownDeletion => (
                "changed_since",
                "to keep that change, make it in the files too. Then run the command with --dry-run in place of --plan, and review the new plan",
            ),
        }
    }
}
