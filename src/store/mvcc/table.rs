//! The names and numbers of the tables.

/// A table of the state. The numbers and names are on disk and in snapshots: they must stay stable.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, derive_more::Display)]
#[repr(u8)]
#[display("{}", self.name())]
pub enum Table {
    /// Live keys: key -> its revisions, version and lease. Rows live until the key is deleted.
    Keys = 0,
    /// Deleted keys: key -> the change that deleted it. Rows live until that change is compacted.
    Tombstones = 1,
    /// Changes of keys: revision and number -> the key, its new metadata and value, and its previous change.
    /// A row lives until a later change of the key is compacted. A deletion's row lives until the deletion
    /// itself is compacted.
    Changes = 2,
    /// Sessions: id -> last sequence and its reply. Rows live until they are evicted.
    Sessions = 3,
    /// Sessions by last use: stamp -> id. One row for each session.
    SessionOrder = 4,
    /// Leases: id -> time to live. Rows live until the lease has ended and all of its keys are deleted.
    Leases = 5,
    /// Miscellaneous single values, such as the current revision and counters: name -> value. Rows live as long as the state.
    /// The audit log and the times of revisions are kept here too.
    Meta = 6,
    /// The rows of a restore in progress that will replace [`Self::Keys`].
    StagedKeys = 7,
    /// The rows of a restore in progress that will replace [`Self::Changes`].
    StagedChanges = 8,
    /// Who may join the cluster. A join ticket has a row until it is forgotten, and an admitted node until it is removed. A
    /// removed node's public key then has a row until it is a member again.
    Admissions = 9,
    /// Keys by lease: id and key -> nothing. One row for each live key that is attached to a lease.
    LeaseKeys = 10,
    /// The rows of a restore in progress that will replace [`Self::Leases`].
    StagedLeases = 11,
    /// The rows of a restore in progress that will replace [`Self::LeaseKeys`].
    StagedLeaseKeys = 12,
    /// Users, roles, clients, and the key for tokens.
    Auth = 13,
}

impl Table {
    /// The number of tables.
    pub(crate) const COUNT: usize = Self::ALL.len();

    /// All tables, each at the index of its number, which is also the order in a snapshot.
    pub const ALL: [Self; 14] = [
        Self::Keys,
        Self::Tombstones,
        Self::Changes,
        Self::Sessions,
        Self::SessionOrder,
        Self::Leases,
        Self::Meta,
        Self::StagedKeys,
        Self::StagedChanges,
        Self::Admissions,
        Self::LeaseKeys,
        Self::StagedLeases,
        Self::StagedLeaseKeys,
        Self::Auth,
    ];

    /// The table whose number goes into the checksums of this table's rows. That is normally this table. A restore's staging
    /// table uses the table that it will replace.
    pub(crate) const fn sealed_for(self) -> Self {
        match self {
            Self::StagedKeys => Self::Keys,
            Self::StagedChanges => Self::Changes,
            Self::StagedLeases => Self::Leases,
            Self::StagedLeaseKeys => Self::LeaseKeys,
            other => other,
        }
    }

    /// The table's number in snapshots and checksums.
    pub const fn id(self) -> u8 {
        self as u8
    }

    /// The table of a number; none if this version does not know it.
    pub fn from_id(id: u8) -> Option<Self> {
        Self::ALL.get(usize::from(id)).copied()
    }

    /// The table's name in the database and in messages.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Keys => "keys",
            Self::Tombstones => "tombstones",
            Self::Changes => "changes",
            Self::Sessions => "sessions",
            Self::SessionOrder => "session_order",
            Self::Leases => "leases",
            Self::Meta => "meta",
            Self::StagedKeys => "staged_keys",
            Self::StagedChanges => "staged_changes",
            Self::Admissions => "admissions",
            Self::LeaseKeys => "lease_keys",
            Self::StagedLeases => "staged_leases",
            Self::StagedLeaseKeys => "staged_lease_keys",
            Self::Auth => "auth",
        }
    }

    pub(crate) const fn index(self) -> usize {
        self as usize
    }
}
