//! A policy says who may call a route, and whether this member must first ask the leader for the current
//! permissions. Each route has one in its [`Row`](crate::row::Row).

use aspen_store::mvcc::auth::Access;

/// The access rule of one route: who may call it, and whether the leader must first confirm the permissions.
/// `auth/authorize.rs` enforces it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Policy(pub(crate) Audience, pub(crate) Class);

/// Who may call a route. Checks that depend on the request's content, such as access to its keys, are left to
/// the handler.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Audience {
    /// Anyone may call the route, and its credentials are ignored.
    Anyone,
    /// Anyone may call the route, because it is a login, whose body has the credentials.
    Login,
    /// Every sender with a valid token, public key or certificate. Senders who have not logged in are
    /// included if the node has no token of its own, or if they use the Unix socket.
    Admitted,
    /// Like [`Self::Admitted`], for monitoring tools. The route accepts basic authentication.
    Monitors,
    /// Like [`Self::Users`], but the handler refuses the others, together with its check of their keys.
    Keys,
    /// Every authenticated user and client. While authentication is off, also anonymous senders to whom the
    /// keys are open.
    Users,
    /// Like [`Self::Users`], for a method that shows a user or a role. The handler decides which users and
    /// roles the sender may see.
    Accounts,
    /// Like [`Self::Users`], but a user needs the role root, and a client needs the given `Access` to all
    /// keys.
    AllKeys(Access),
    /// Like [`Self::Users`], but users and clients need the role root.
    Root,
    /// Senders in [`Self::Users`] or in [`Self::Operators`]. Operators are included because they need these
    /// routes to take a backup.
    UsersOrOperators,
    /// A sender with the node's own token, and users and clients with the role root. While authentication is
    /// off, a node without a token also accepts its machine's operators: the Unix user root, and the Unix
    /// user who runs the node.
    Administrators,
    /// Like [`Self::Administrators`], but a node without a token accepts its machine's operators even while
    /// authentication is on, if they send no credential.
    Operators,
}

impl Audience {
    /// Who may read the audit log, and so may learn the authors of others' changes.
    pub(crate) const AUDITORS: Self = Self::Operators;

    /// Whether this audience's routes need more privilege than reading and writing keys. Returns false for
    /// `Administrators` and `Operators`, which have a stricter check of their own.
    ///
    /// On a node with a token, an anonymous sender on the Unix socket may read and write keys, but needs
    /// credentials for these routes. A sender with a client certificate needs no further credentials, as in
    /// etcd.
    pub(crate) fn exceeds_keys(self) -> bool {
        matches!(self, Self::Accounts | Self::AllKeys(Access::Write) | Self::Root)
    }
}

/// Whether a member asks the leader for the current permissions before it serves a route. Its own copy may
/// not show a recent revocation yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Class {
    /// The member does not ask the leader for permissions.
    Local,
    /// If the member has a leader, it waits briefly for the leader's permissions. If it has no leader or the
    /// wait times out, it uses its own copy, so no quorum is needed. It authorizes the sender again before it
    /// replies.
    Diagnosis,
    /// The member waits a while for the leader's permissions, even if it has lost contact with the leader. If
    /// they do not arrive, it uses its own copy, so no quorum is needed.
    Repair,
    /// The request fails unless the leader confirms the permissions. They are checked again before the reply
    /// is sent, because the reply's data may be newer than the first check.
    Read,
    /// The request fails unless the leader confirms the permissions. Unlike with `Read`, they are not checked
    /// again before the reply.
    Change,
}

impl Policy {
    /// The policy for administrative changes through Aspen's own API: only administrators and operators, with
    /// permissions confirmed by the leader.
    pub(crate) const OPERATION: Self = Self(Audience::Operators, Class::Change);

    /// The policy for seeing other clients' names and addresses. It allows the same senders who may list
    /// users.
    pub(crate) const IDENTITIES: Self = Self(Audience::Root, Class::Local);

    /// Whether the policy needs no check between the admission and the handler.
    pub(crate) fn is_admission(self) -> bool {
        use Audience::{Admitted, Anyone, Keys, Monitors};
        matches!(self, Self(Anyone | Admitted | Monitors | Keys, Class::Local))
    }
}
