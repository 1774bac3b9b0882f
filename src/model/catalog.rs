//! Validates and splits a backup's catalog. The catalog is what a backup holds besides keys: leases, users,
//! roles, clients, and options for the restore.

use prost::Message;

use super::messages::authpb::permission::Type;
use super::messages::authpb::{Permission, Role, User};
use super::{AuthNoun, BackupCatalog, BackupLease, Client, limits};
use crate::auth::{self, SECRET_MAX_BYTES};

/// A large backup catalog is split into parts, and a new part begins once the current one has reached this
/// size. That is about the size of one chunk of keys in a backup.
const PART_MAX_BYTES: usize = 256 * 1024;

impl BackupCatalog {
    /// Whether the catalog holds any user, role or client, or enables authentication.
    pub fn has_auth(&self) -> bool {
        self.auth_enabled || !(self.users.is_empty() && self.roles.is_empty() && self.clients.is_empty())
    }

    /// Checks that every lease, user, role and client in this backup catalog is valid, and that the number of
    /// leases is within the limit.
    ///
    /// # Errors
    ///
    /// A message that there are too many leases, or one that names the first invalid entry.
    pub fn validate(&self) -> Result<(), String> {
        let (count, max_count) = (self.leases.len() as u64, limits::LEASES_MAX_COUNT);
        if count > max_count {
            return Err(format!("there are {count} leases, and the limit is {max_count}"));
        }
        self.leases.iter().try_for_each(check_lease)?;
        self.users.iter().try_for_each(check_user)?;
        self.roles.iter().try_for_each(check_role)?;
        self.clients.iter().try_for_each(check_client)
    }

    /// Splits the catalog into parts that each fit into one request. Returns at least one part.
    pub fn parts(&self) -> Vec<Self> {
        let &Self { keeps_revisions, auth_enabled, .. } = self;
        let mut parts =
            Parts { all: vec![Self { keeps_revisions, auth_enabled, ..Self::default() }], bytes: 0 };
        parts.add(&self.leases, |part| &mut part.leases);
        parts.add(&self.users, |part| &mut part.users);
        parts.add(&self.roles, |part| &mut part.roles);
        parts.add(&self.clients, |part| &mut part.clients);
        parts.all
    }
}

/// The state of splitting a catalog: the parts built so far, and the encoded size in bytes of the last one.
struct Parts {
    all: Vec<BackupCatalog>,
    bytes: usize,
}

impl Parts {
    fn add<M: Message + Clone>(&mut self, entries: &[M], list: impl Fn(&mut BackupCatalog) -> &mut Vec<M>) {
        for entry in entries {
            if self.bytes >= PART_MAX_BYTES {
                self.all.push(BackupCatalog::default());
                self.bytes = 0;
            }
            self.bytes += entry.encoded_len();
            list(self.all.last_mut().expect("there is always a part")).push(entry.clone());
        }
    }
}

fn check_lease(&BackupLease { id, ttl_s }: &BackupLease) -> Result<(), String> {
    if id != 0 && (1..=limits::LEASE_TTL_MAX_S.cast_unsigned()).contains(&ttl_s) {
        return Ok(());
    }
    Err(format!("the lease {id:x} lasts for {ttl_s} s"))
}

fn check_name(what: AuthNoun, name: &[u8]) -> Result<(), String> {
    let shown = name[..name.len().min(64)].escape_ascii();
    let name = std::str::from_utf8(name).map_err(|_| format!("the {what} name '{shown}' is not UTF-8"))?;
    auth::name(what, name).map_err(|error| format!("the {what} '{shown}' is invalid: {error}"))
}

fn check_user(user: &User) -> Result<(), String> {
    check_name(AuthNoun::User, &user.name)?;
    if user.password.len() > SECRET_MAX_BYTES {
        return Err(format!("the password hash of the user '{}' is too long", user.name.escape_ascii()));
    }
    user.roles.iter().try_for_each(|role| check_name(AuthNoun::Role, role.as_bytes()))
}

fn check_role(role: &Role) -> Result<(), String> {
    check_name(AuthNoun::Role, &role.name)?;
    if role.key_permission.iter().all(is_known) {
        return Ok(());
    }
    Err(format!("the role '{}' has a permission of an unknown type", role.name.escape_ascii()))
}

fn check_client(client: &Client) -> Result<(), String> {
    // A client that has redeemed its ticket has both the ticket's hash and a key. `validate` is meant for new
    // clients, and refuses that combination. So a copy without the ticket is validated.
    let is_redeemed = client.ticket_hash.len() == 32 && !client.public_key.is_empty();
    let ticket_hash = if is_redeemed { Default::default() } else { client.ticket_hash.clone() };
    let checked = Client { ticket_hash, ..client.clone() }.validate();
    checked.map_err(|error| format!("the client '{}' is invalid: {error}", client.name.escape_debug()))
}

fn is_known(permission: &Permission) -> bool {
    Type::try_from(permission.perm_type).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_parts_of_a_catalog_are_small_and_add_up_to_it() {
        let catalog = BackupCatalog {
            auth_enabled: true,
            leases: (1..100_000).map(|id| BackupLease { id: -id, ttl_s: 60 }).collect(),
            users: vec![User { name: "ann".into(), ..User::default() }],
            ..BackupCatalog::default()
        };
        let mut merged = BackupCatalog::default();
        for part in catalog.parts() {
            assert!(part.encoded_len() < 2 * PART_MAX_BYTES);
            merged.merge(&part.encode_to_vec()[..]).unwrap();
        }
        assert_eq!(merged, catalog);
    }

    #[test]
    fn entries_that_no_store_can_hold_are_named() {
        let of_lease =
            |id, ttl_s| BackupCatalog { leases: vec![BackupLease { id, ttl_s }], ..Default::default() };
        assert_eq!(of_lease(-1, 1).validate(), Ok(()));
        assert!(of_lease(0, 1).validate().is_err() && of_lease(1, 0).validate().is_err());
        let user = User { name: (&b"a\xff"[..]).into(), ..User::default() };
        let refused = BackupCatalog { users: vec![user], ..Default::default() }.validate();
        assert_eq!(refused.unwrap_err(), r"the user name 'a\xff' is not UTF-8");
    }
}
