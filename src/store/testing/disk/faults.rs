//! What may go wrong, and when.

/// An operation that changes something.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Operation {
    /// Bytes of a file.
    Write,
    /// The length of a file.
    SetLen,
    /// A file is made durable.
    Sync,
    /// A file is made.
    Create,
    /// A directory is made.
    CreateDir,
    /// A file gets another name.
    Rename,
    /// A file loses its name.
    Remove,
    /// The names in a directory are made durable.
    SyncDir,
}

/// A promise that a disk may break.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lie {
    /// A sync of a file returns without having done anything.
    FilesAreSynced,
    /// A sync of a directory does.
    NamesAreSynced,
}

/// What happens to an operation instead of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Due {
    PowerCut,
    Error,
    /// An error that says that the disk is full.
    Full,
}

/// The operation that a fault comes in.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum When {
    /// After so many others, itself counted.
    Count(u64),
    /// The next of its kind.
    Next(Operation),
}

/// The faults that are set.
#[derive(Clone, Debug, Default)]
pub(super) struct Faults {
    due: Option<(When, Due)>,
    /// Name of the files whose syncs wait.
    pub(super) held: Option<String>,
    /// Syncs that wait.
    pub(super) waiting: usize,
    /// Name of the files whose syncs fail.
    pub(super) failing: Option<String>,
    pub(super) capacity_bytes: Option<u64>,
    /// What all files may take together, though more is reported as free.
    pub(super) quota_bytes: Option<u64>,
    pub(super) holds_removals: bool,
    /// Reads until the system drops from its memory what failed syncs did not write.
    pub(super) reads_until_drop: Option<u64>,
    pub(super) delays: bool,
    /// Bounds of the time that a sync takes, in the time of the simulation.
    #[cfg(madsim)]
    pub(super) sync_time: (std::time::Duration, std::time::Duration),
    pub(super) lie: Option<Lie>,
}

impl Faults {
    pub(super) fn set_due(&mut self, when: When, fault: Due) {
        assert!(when != When::Count(0), "operations are counted from 1");
        self.due = Some((when, fault));
    }

    pub(super) fn release_syncs(&mut self) {
        self.held = None;
        self.holds_removals = false;
        self.failing = None;
    }

    pub(super) fn fail_syncs(&mut self, file_name: &str) {
        self.held = None;
        self.failing = Some(file_name.to_owned());
    }

    /// Ends what was set to come.
    pub(super) fn clear(&mut self) {
        self.clear_due();
        self.release_syncs();
    }

    pub(super) fn is_due(&self) -> bool {
        self.due.is_some()
    }

    pub(super) fn clear_due(&mut self) {
        self.due = None;
    }

    /// Counts an operation, and returns what happens to it instead.
    pub(super) fn next(&mut self, operation: Operation) -> Option<Due> {
        let (when, _) = self.due.as_mut()?;
        let is_now = match when {
            When::Next(awaited) => *awaited == operation,
            When::Count(to_go) => {
                *to_go -= 1;
                *to_go == 0
            }
        };
        self.due.take_if(|_| is_now).map(|(_, fault)| fault)
    }
}
