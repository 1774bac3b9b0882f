//! The policy of every route of both APIs: who may call it, and how recent the member's permissions must be.
//!
//! # Invariants
//! A route that is not listed is for administrators whom the leader has confirmed, so a new one is never open by mistake.

use aspen_store::mvcc::auth::Access;
use axum::http::Method;

/// The routes of monitors. They take basic authentication, and are served even on connections beyond the limit.
pub(crate) const MONITORING_PATHS: [&str; 4] = ["/health", "/metrics", "/iroh-metrics", "/activity"];

/// What [`super::authorize`] enforces for one route.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Policy(pub(super) Audience, pub(super) Class);

/// Who may call a route. Handlers check what depends on the request, such as its keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Audience {
    /// Anyone may call the route, because it is a login, whose body has the credentials.
    Login,
    /// Every sender that the node admits. On a node without a token, that includes senders who have not logged in.
    Admitted,
    /// Every user and client, and every admitted sender while authentication is off.
    Users,
    /// [`Self::Users`], for a method that shows a user or a role. The handler decides which ones the sender may see.
    Accounts,
    /// [`Self::Users`], but a user needs the role root, and a client needs this access to all keys.
    AllKeys(Access),
    /// [`Self::Users`], but users and clients need the role root.
    Root,
    /// [`Self::Users`], and also [`Self::Operators`], who need the route for a backup.
    UsersOrOperators,
    /// [`Self::Root`], and those of [`Self::Operators`] who may read all keys, and so can write a backup chain.
    RootOrChainWriters,
    /// The bearer of the node's token, and users and clients with the role root. While authentication is off, a node
    /// without a token also accepts its machine's operators.
    Administrators,
    /// [`Self::Administrators`], but the machine's operators are also accepted while authentication is on.
    Operators,
}

impl Audience {
    /// Whether a sender on the Unix socket of a node with a token needs credentials for this audience, though it needs none for keys. A
    /// client certificate suffices, as in etcd. `Administrators` and `Operators` have a stricter check of their own.
    pub(super) fn exceeds_keys(self) -> bool {
        matches!(self, Self::Accounts | Self::AllKeys(Access::Write) | Self::Root | Self::RootOrChainWriters)
    }
}

/// How a member that may lag behind a revocation treats a route.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Class {
    /// The member does not ask the leader for permissions.
    Local,
    /// The member waits briefly for the leader's permissions if it has a leader, and otherwise uses its own, so it needs no quorum. It
    /// checks the sender again before it replies.
    Diagnosis,
    /// The member waits a while for the leader's permissions, even if it has lost contact, and then uses its own. It needs no quorum.
    Repair,
    /// The leader must confirm the permissions. They are checked again before the reply, whose data may be newer.
    Read,
    /// The leader must confirm the permissions.
    Change,
}

impl Policy {
    /// Adds nothing to the admission check that precedes every handler.
    pub(crate) const ADMISSION: Self = Self(Audience::Admitted, Class::Local);

    /// An administrative change through Aspen's own API.
    pub(crate) const OPERATION: Self = Self(Audience::Operators, Class::Change);

    /// Who may see the names and addresses of other clients: those who may list users.
    pub(crate) const IDENTITIES: Self = Self(Audience::Root, Class::Local);

    /// Requests for keys need no round trip of their own: a write is refused when it is applied under other permissions, and
    /// a read is checked again once it is done (see [`super::permissions`]).
    const KEYS: Self = Self::ADMISSION;

    /// The policy of one of Aspen's own routes, such as `/leases/{id}`.
    pub(crate) fn of_route(method: &Method, route: &str) -> Self {
        use Audience::{Admitted, Operators, Users, UsersOrOperators};
        use Class::{Change, Diagnosis, Read, Repair};
        let is_get = *method == Method::GET || *method == Method::HEAD;
        match route {
            // Probes and metrics must answer at once.
            "/health" | "/metrics" | "/iroh-metrics" | "/activity" if is_get => Self::ADMISSION,
            "/health" if *method == Method::OPTIONS => Self::ADMISSION,
            "/leases" | "/leases/{id}" if is_get => Self(Users, Read),
            "/read" | "/write" | "/leases" => Self::KEYS,
            "/leases/{id}" | "/leases/{id}/renew" => Self(Users, Change),
            "/history" | "/du" => Self(Users, Read),
            // These routes reveal no keys, and every reply shows the revision anyway.
            "/revision" | "/revision-times" if is_get => Self(UsersOrOperators, Read),
            "/watch" | "/top" => Self(Users, Diagnosis),
            "/readable-prefixes" if is_get => Self(Users, Diagnosis),
            "/cluster" | "/doctor" | "/nodes/{id}" | "/nodes/{id}/activity" | "/peers" if is_get => {
                Self(Admitted, Diagnosis)
            }
            // The handler already waits a while to catch up with the leader, so the route does not need the longer wait of `Repair`.
            "/audit" => Self(Operators, Diagnosis),
            "/peers"
            | "/nodes/{id}/snapshot"
            | "/nodes/{id}/compact-files"
            | "/nodes/{id}/elect"
            | "/nodes/{id}/transfer-leader"
            | "/nodes/{id}/log-filter"
            | "/nodes/{id}/support-bundle" => Self(Operators, Repair),
            _ if is_get => Self(Operators, Read),
            _ => Self::OPERATION,
        }
    }

    /// The policy of one of etcd's methods, such as `etcdserverpb.KV/Range`, as gRPC and as JSON.
    pub(crate) fn of_method(name: &str) -> Self {
        use Audience::{Accounts, Administrators, Admitted, AllKeys, Login, Root, RootOrChainWriters, Users};
        use Class::{Change, Diagnosis, Read, Repair};
        let (_package, name) = name.rsplit_once('.').expect("the name of a method has a package");
        match name.split_once('/').expect("the name of a method has a service") {
            ("Health", "Check" | "List" | "Watch") => Self::ADMISSION,
            ("KV", "Range" | "RangeStream" | "Put" | "DeleteRange" | "Txn" | "Compact")
            | ("Lease", "LeaseGrant")
            | ("Lock", "Lock" | "Unlock")
            | ("Election", "Campaign" | "Proclaim" | "Leader" | "Resign") => Self::KEYS,
            // etcd's clients expect the refusal of a watch as a message of the stream.
            ("Watch", "Watch") => Self(Admitted, Diagnosis),
            ("Lease", "LeaseKeepAlive" | "LeaseRevoke") => Self(Users, Change),
            ("Lease", "LeaseTimeToLive" | "LeaseLeases") | ("Election", "Observe") => Self(Users, Read),
            ("Auth", "UserGet" | "RoleGet") => Self(Accounts, Read),
            ("Cluster", "MemberList") | ("Maintenance", "Status" | "Alarm") => Self(Users, Diagnosis),
            ("Maintenance", "Hash" | "HashKV") => Self(AllKeys(Access::Read), Diagnosis),
            ("Maintenance", "Defragment") => Self(AllKeys(Access::Write), Repair),
            ("Maintenance", "Snapshot") => Self(Administrators, Read),
            ("Auth", "Authenticate") => Self(Login, Diagnosis),
            ("Auth", "AuthStatus") => Self(RootOrChainWriters, Read),
            ("Auth", "UserList" | "RoleList") => Self(Root, Read),
            _ => Self(Administrators, Change),
        }
    }
}
